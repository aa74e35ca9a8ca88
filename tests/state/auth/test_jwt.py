"""Signed tokens are valid on every member that has the key, and invalid if they were changed."""

from __future__ import annotations

import json
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from raftkv.errors import ConfigError, RequestError
from raftkv.server.auth.jwt import METHODS, tokens_of
from raftkv.state.auth import Caller
from tests.server.grpc_api import Failed
from tests.server.process import Servers
from tests.state.auth.signing_in import Side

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
    token = tokens.sign("bob", 1)

    now = time.time()
    monkeypatch.setattr("raftkv.server.auth.jwt.time.time", lambda: now + 3601)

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
        "jwt,sign-method=HS256,priv-key={key},color=red",
    ],
)
def test_an_invalid_auth_token_flag_stops_the_start(text: str, tmp_path: Path) -> None:
    private, _ = key_files(tmp_path, "HS256")

    with pytest.raises(ConfigError, match="--auth-token"):
        tokens_of(text.format(key=private))


def test_a_jwt_is_invalid_after_its_user_changed(servers: Servers, tmp_path: Path) -> None:
    private, public = key_files(tmp_path, "ES256")
    flag = f"jwt,sign-method=ES256,pub-key={public},priv-key={private},ttl=5m"
    side = Side(servers.start("--auth-token", flag).ready().endpoint)
    side.switch_on()
    side.add_user("bob", "root", by="root")
    side.sign_in("bob")
    assert side.tokens["bob"].count(".") == 2

    assert not isinstance(side.api.put(b"k", b"v", metadata=side.shown("bob")), Failed)
    side.auth("UserChangePassword", "root", name="bob", password="another")

    assert side.api.put(b"k", b"v", metadata=side.shown("bob")).code == "UNAUTHENTICATED"
    assert not isinstance(side.api.put(b"k", b"v", metadata=side.shown("root")), Failed)
    side.close()
