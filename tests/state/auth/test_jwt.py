"""Signed tokens are valid on every member that has the key, and invalid if they were changed.

A *side* is a server with the tokens of its users, and `by` names the user who makes a call.
"""

from __future__ import annotations

import hmac
import json
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from raftkv.errors import ConfigError, RequestError, Unauthenticated
from raftkv.server.auth.jwt import METHODS, JsonWebTokens, tokens_of
from raftkv.state.auth import Caller
from tests.server.grpc_api import Failed
from tests.server.process import Servers
from tests.state.auth.signing_in import ServerWithUsers
from tests.state.auth.support import change, changes_enabling_auth, user_table_after

FAR = 9_999_999_999
CURVES = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}


def key_files(directory: Path, method: str) -> tuple[Path, Path]:
    """Private and public key for a method; for HMAC both are the same secret."""
    private, public = directory / f"{method}.key", directory / f"{method}.pem"
    if method.startswith("HS"):
        private.write_bytes(b"a secret that all members share")
        return private, private
    key: Any
    if method in CURVES:
        key = ec.generate_private_key(CURVES[method])
    elif method == "EdDSA":
        key = ed25519.Ed25519PrivateKey.generate()
    else:
        key = rsa.generate_private_key(65537, 2048)
    pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    private.write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain))
    public.write_bytes(key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo))
    return private, public


def altered(token: str, **claims: Any) -> str:
    """The same signature with other claims."""
    head, body, signature = token.split(".")
    known = json.loads(urlsafe_b64decode(body + "=="))
    return f"{head}.{urlsafe_b64encode(json.dumps(known | claims).encode()).rstrip(b'=').decode()}.{signature}"


@pytest.mark.long
@pytest.mark.parametrize("method", METHODS)
def test_a_jwt_is_accepted_only_with_a_valid_signature(method: str, tmp_path: Path) -> None:
    private, public = key_files(tmp_path, method)
    signer = tokens_of(f"jwt,sign-method={method},pub-key={public},priv-key={private},ttl=1m")
    reader = tokens_of(f"jwt,sign-method={method},{'priv' if method[:2] == 'HS' else 'pub'}-key={public}")

    token = signer.sign("bob", 7)

    found = reader.read(token)
    assert found is not None
    assert found[0] == Caller("bob", 7)
    assert 50 < found[1] - time.time() <= 60
    assert reader.read(altered(token, username="root")) is None
    assert reader.read(token[:-4] + "AAAA") is None


def test_a_jwt_without_claims_or_signature_is_refused(tmp_path: Path) -> None:
    """etcd#15677: such a token crashed the server."""
    private, _ = key_files(tmp_path, "HS256")
    tokens = tokens_of(f"jwt,sign-method=HS256,priv-key={private}")
    none = urlsafe_b64encode(b'{"alg":"none"}').rstrip(b"=").decode()
    claims = urlsafe_b64encode(b'{"username":"root","revision":9,"exp":9999999999}').rstrip(b"=").decode()

    for text in ("", ".", "..", "a.b.c", f"{none}.{claims}.", f"{none}..", "é.é.é", "e30.e30.e30", "W10.e30.AA"):
        assert tokens.read(text) is None


def test_a_jwt_expires(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    private, _ = key_files(tmp_path, "HS256")
    tokens = tokens_of(f"jwt,sign-method=HS256,priv-key={private},ttl=1h")
    earlier = time.time() - 3601

    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: earlier)
        token = tokens.sign("bob", 1)

    assert tokens.read(token) is None


def test_a_node_with_the_public_key_alone_cannot_sign_tokens(tmp_path: Path) -> None:
    _, public = key_files(tmp_path, "ES256")

    with pytest.raises(RequestError, match="verify-only"):
        tokens_of(f"jwt,sign-method=ES256,pub-key={public}").sign("bob", 1)


@pytest.mark.parametrize(
    "text",
    [
        "jwt",
        "jot,sign-method=HS256",
        "jwt,sign-method=none,priv-key={key}",
        "jwt,sign-method=HS256",
        "jwt,sign-method=HS256,priv-key=/nowhere",
        "jwt,sign-method=RS256,priv-key={key}",
        "jwt,sign-method=HS256,priv-key={key},ttl=-5m",
        "jwt,sign-method=HS256,priv-key={key},ttl=soon",
    ],
)
def test_an_invalid_auth_token_flag_stops_the_start(text: str, tmp_path: Path) -> None:
    private, _ = key_files(tmp_path, "HS256")

    with pytest.raises(ConfigError, match="--auth-token"):
        tokens_of(text.format(key=private))


def issued(secret: bytes, **changes: Any) -> str:
    """An HS256 token of another issuer, made without PyJWT. A claim that is None is left out."""
    claims = {"username": "bob", "revision": 7, "exp": FAR} | changes
    parts = [{"alg": "HS256", "typ": "JWT"}, {name: value for name, value in claims.items() if value is not None}]
    signed = b".".join(
        urlsafe_b64encode(json.dumps(part, separators=(",", ":")).encode()).rstrip(b"=") for part in parts
    )
    return (signed + b"." + urlsafe_b64encode(hmac.digest(secret, signed, "sha256")).rstrip(b"=")).decode()


def with_secret(directory: Path, secret: bytes, options: str = "") -> JsonWebTokens:
    (directory / "secret").write_bytes(secret)
    return tokens_of(f"jwt,sign-method=HS256,priv-key={directory}/secret{options}")


@pytest.mark.parametrize("kind", ["short", "one block", "long", "PEM"])
def test_any_file_is_a_secret_and_gives_the_same_tokens_as_elsewhere(kind: str, tmp_path: Path) -> None:
    pem = key_files(tmp_path, "ES256")[0].read_bytes()
    secret = {"short": b"s\n", "one block": b"s" * 64, "long": b"s" * 65, "PEM": pem}[kind]
    tokens = with_secret(tmp_path, secret)

    token = tokens.sign("bob", 7)

    assert token == issued(secret, exp=int(tokens.read(token)[1]))


@pytest.mark.parametrize(
    "claims",
    [{"nbf": 1}, {"aud": "etcd", "iss": "vault", "sub": 1, "jti": 2, "iat": FAR}, {"revision": 7.0, "exp": float(FAR)}],
)
def test_a_jwt_of_another_issuer_is_accepted(claims: dict[str, Any], tmp_path: Path) -> None:
    assert with_secret(tmp_path, b"secret").read(issued(b"secret", **claims)) == (Caller("bob", 7), FAR, None)


def test_a_token_from_before_a_restore_ends_with_the_next_password(tmp_path: Path) -> None:
    restored = user_table_after([change("user_add", name="bob", hashedPassword="first"), *changes_enabling_auth()])
    changed = user_table_after([change("user_change_password", name="bob", hashedPassword="second")], restored)
    tokens = with_secret(tmp_path, b"secret")
    claims = tokens.read(tokens.sign("bob", restored.revision + 100, "first"))

    caller_of_open_stream = claims.caller_in(restored)

    assert not restored.rights_of(caller_of_open_stream).is_root
    assert claims.caller_in(changed) is None
    with pytest.raises(Unauthenticated):
        changed.rights_of(caller_of_open_stream)


@pytest.mark.parametrize(
    "claims",
    [
        {"nbf": FAR - 1},
        {"nbf": "1"},
        *({"exp": value} for value in (None, str(FAR), float("inf"), float("nan"), 10**400, [])),
        *({"revision": value} for value in (None, 2**64, 1e30, -1, float("nan"), "7", True)),
        *({"username": value} for value in (None, "", 7)),
    ],
)
def test_a_signed_jwt_with_an_invalid_claim_is_refused(claims: dict[str, Any], tmp_path: Path) -> None:
    """A revision that does not fit into the log would stop the node."""
    assert with_secret(tmp_path, b"secret").read(issued(b"secret", **claims)) is None


def test_the_public_key_may_be_a_certificate(tmp_path: Path) -> None:
    private, public = key_files(tmp_path, "ES256")
    key = serialization.load_pem_private_key(private.read_bytes(), None)
    name, now = x509.Name.from_rfc4514_string("CN=issuer"), datetime.now(UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now).sign(key, hashes.SHA256())
    public.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))

    token = tokens_of(f"jwt,sign-method=ES256,priv-key={private}").sign("bob", 7)

    assert tokens_of(f"jwt,sign-method=ES256,pub-key={public}").read(token) is not None


@pytest.mark.parametrize("option", ["priv-key", "pub-key"])
@pytest.mark.parametrize(
    ("method", "key"),
    [("ES256", "ES384"), ("ES384", "ES256"), ("RS256", "ES256"), ("EdDSA", "ES256"), ("ES256", "EdDSA")],
)
def test_a_key_for_another_method_stops_the_start(method: str, key: str, option: str, tmp_path: Path) -> None:
    file = key_files(tmp_path, key)[option == "pub-key"]

    with pytest.raises(ConfigError, match=f"cannot be used for {method}"):
        tokens_of(f"jwt,sign-method={method},{option}={file}")


def test_keys_that_are_no_pair_stop_the_start(tmp_path: Path) -> None:
    other = key_files(tmp_path, "ES256")[1].rename(tmp_path / "other")
    private, _ = key_files(tmp_path, "ES256")

    with pytest.raises(ConfigError, match="do not belong together"):
        tokens_of(f"jwt,sign-method=ES256,pub-key={other},priv-key={private}")


def test_the_flag_takes_every_duration_of_go_and_refuses_unknown_options(tmp_path: Path) -> None:
    before = int(time.time())
    tokens = with_secret(tmp_path, b"secret", ",ttl=.5h")

    assert before + 1800 <= tokens.read(tokens.sign("bob", 7))[1] <= time.time() + 1800
    with pytest.raises(ConfigError, match="unknown options: aud; allowed: "):
        with_secret(tmp_path, b"secret", ",aud=shop")
    with pytest.raises(ConfigError, match="'simple,ttl=1m'; allowed: "):
        tokens_of("simple,ttl=1m")


@pytest.mark.long
def test_a_jwt_is_invalid_after_its_user_changed(servers: Servers, tmp_path: Path) -> None:
    private, public = key_files(tmp_path, "ES256")
    flag = f"jwt,sign-method=ES256,pub-key={public},priv-key={private},ttl=5m"
    side = ServerWithUsers(servers.start("--auth-token", flag).ready().endpoint)
    side.enable_auth()
    side.add_user("bob", "root", by="root")
    side.sign_in("bob")
    assert side.tokens["bob"].count(".") == 2

    assert not isinstance(side.api.put(b"k", b"v", metadata=side.shown("bob")), Failed)
    side.auth("UserChangePassword", "root", name="bob", password="another")

    assert side.api.put(b"k", b"v", metadata=side.shown("bob")).code == "UNAUTHENTICATED"
    assert not isinstance(side.api.put(b"k", b"v", metadata=side.shown("root")), Failed)
    side.close()
