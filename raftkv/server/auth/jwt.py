"""JSON Web Tokens: signed tokens that contain the user and the expiry time.

    --auth-token jwt,sign-method=RS256,pub-key=jwt.pem,priv-key=jwt.key,ttl=5m

As in etcd, a token has the claims `username`, `revision` and `exp`. A node that has only the public key accepts tokens,
but cannot create them.

Source: RFC 7515, 7518, 7519; etcd server/auth/jwt.go and options.go.
"""

from __future__ import annotations

import binascii
import hashlib
import hmac
import json
import re
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature, encode_dss_signature

from raftkv.errors import Code, ConfigError, RequestError
from raftkv.state.auth import Caller

FLAG: Final = "--auth-token"
VERIFY_ONLY: Final = "auth: token signing attempted with verify-only key"
_ALLOWED: Final = "simple, or jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=5m"
_HASHES: Final[Mapping[str, Callable[[], hashes.HashAlgorithm]]] = {
    "256": hashes.SHA256,
    "384": hashes.SHA384,
    "512": hashes.SHA512,
}
_CURVE_BYTES: Final = {"256": 32, "384": 48, "512": 66}
_DURATION: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)(ms|s|m|h)")
_UNITS_S: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
METHODS: Final = ("EdDSA", *(family + size for family in ("HS", "RS", "PS", "ES") for size in _HASHES))


@dataclass(frozen=True, slots=True)
class _Keys:
    """The keys for signing and verifying tokens. With an HMAC algorithm, the same secret signs and verifies tokens. The
    private key is None if this node cannot sign tokens.
    """

    private: Any
    public: Any


class JsonWebTokens:
    """Creates and verifies signed login tokens.

    Args:
        method: signature algorithm, one of METHODS. Tokens with another algorithm are refused.
        ttl_s: time in seconds for which a token is valid.
    """

    def __init__(self, method: str, keys: _Keys, *, ttl_s: float) -> None:
        self._method = method
        self._keys = keys
        self._ttl_s = ttl_s

    def sign(self, user: str, revision: int) -> str:
        """Return a signed token for a user who has logged in.

        Raises:
            RequestError: this node has no private key, and cannot sign tokens.
        """
        if self._keys.private is None:
            raise RequestError(VERIFY_ONLY, code=Code.UNKNOWN)
        claims = {"username": user, "revision": revision, "exp": int(time.time() + self._ttl_s)}
        signed = f"{_part({'alg': self._method, 'typ': 'JWT'})}.{_part(claims)}"
        return f"{signed}.{_encoded(_sign(self._method, self._keys.private, signed.encode()))}"

    def read(self, token: str) -> tuple[Caller, float] | None:
        """Return the user and the expiry time of a token, in seconds since 1970; None if the token is invalid or
        expired.
        """
        signed, _, signature = token.rpartition(".")
        head, _, claims = signed.partition(".")
        try:
            if json.loads(_decoded(head))["alg"] != self._method:
                return None
            _verify(self._method, self._keys.public, signed.encode(), _decoded(signature))
            found = json.loads(_decoded(claims))
            user, revision, expires = found["username"], found["revision"], found["exp"]
            if not isinstance(user, str) or not user or float(expires) <= time.time():
                return None
            return Caller(user, int(revision)), float(expires)
        except (ValueError, KeyError, TypeError, OverflowError, RecursionError, InvalidSignature):
            return None


def tokens_of(text: str) -> JsonWebTokens:
    """Parse a value of the flag `--auth-token` that asks for signed tokens.

    Raises:
        ConfigError: the flag or a key file is invalid.
    """
    kind, _, rest = text.partition(",")
    options = dict(part.strip().partition("=")[::2] for part in rest.split(",") if part.strip())
    method = options.pop("sign-method", "")
    files = {name: options.pop(name, "") for name in ("pub-key", "priv-key")}
    ttl_s = _seconds(options.pop("ttl", "5m"))
    if kind != "jwt" or options or method not in METHODS or ttl_s <= 0:
        raise ConfigError(f"{FLAG}: {text!r}; allowed: {_ALLOWED}; METHOD is one of {', '.join(METHODS)}")
    contents = {name: _read(name, path) for name, path in files.items() if path}
    return JsonWebTokens(method, _keys_of(method, contents), ttl_s=ttl_s)


def _seconds(text: str) -> float:
    """Convert a duration in Go's format, such as `1h30m`, to seconds; 0 if the text is invalid."""
    parts = _DURATION.findall(text)
    if "".join(number + unit for number, unit in parts) != text:
        return 0.0
    return sum(float(number) * _UNITS_S[unit] for number, unit in parts)


def _read(name: str, path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise ConfigError(f"{FLAG}: {name}: {path}: {error.strerror}") from None


def _keys_of(method: str, contents: Mapping[str, bytes]) -> _Keys:
    private, public = contents.get("priv-key"), contents.get("pub-key")
    if method.startswith("HS"):
        if not private:
            raise ConfigError(f"{FLAG}: {method} needs priv-key, a file with the secret that all members share")
        return _Keys(private, private)
    try:
        signer = None if private is None else serialization.load_pem_private_key(private, password=None)
        if public is not None:
            verifier: Any = serialization.load_pem_public_key(public)
        elif signer is not None:
            verifier = signer.public_key()
        else:
            raise ConfigError(f"{FLAG}: {method} needs pub-key, priv-key, or both")
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise ConfigError(f"{FLAG}: a key cannot be used: {error}") from None
    if not isinstance(verifier, _KINDS[method[:2]]):
        raise ConfigError(f"{FLAG}: the key is of another kind than {method} needs")
    keys = _Keys(signer, verifier)
    if signer is not None:
        try:
            _verify(method, verifier, b"", _sign(method, signer, b""))
        except (InvalidSignature, ValueError, TypeError, AttributeError):
            raise ConfigError(f"{FLAG}: pub-key and priv-key do not belong together, or not to {method}") from None
    return keys


_KINDS: Final[Mapping[str, type]] = {
    "RS": rsa.RSAPublicKey,
    "PS": rsa.RSAPublicKey,
    "ES": ec.EllipticCurvePublicKey,
    "Ed": ed25519.Ed25519PublicKey,
}


def _sign(method: str, key: Any, data: bytes) -> bytes:
    family, size = method[:2], method[2:]
    if family == "HS":
        return hmac.digest(key, data, f"sha{size}")
    if family == "Ed":
        signature: bytes = key.sign(data)
        return signature
    if family == "ES":
        width = _CURVE_BYTES[size]
        r, s = decode_dss_signature(key.sign(data, ec.ECDSA(_HASHES[size]())))
        return r.to_bytes(width, "big") + s.to_bytes(width, "big")
    padded: bytes = key.sign(data, _padding(family, size), _HASHES[size]())
    return padded


def _verify(method: str, key: Any, data: bytes, signature: bytes) -> None:
    """Raises InvalidSignature if the signature is wrong, or ValueError if it is malformed."""
    family, size = method[:2], method[2:]
    if family == "HS":
        if not hmac.compare_digest(hmac.digest(key, data, f"sha{size}"), signature):
            raise InvalidSignature
    elif family == "Ed":
        key.verify(signature, data)
    elif family == "ES":
        width = _CURVE_BYTES[size]
        if len(signature) != 2 * width:
            raise InvalidSignature
        r, s = int.from_bytes(signature[:width], "big"), int.from_bytes(signature[width:], "big")
        key.verify(encode_dss_signature(r, s), data, ec.ECDSA(_HASHES[size]()))
    else:
        key.verify(signature, data, _padding(family, size), _HASHES[size]())


def _padding(family: str, size: str) -> Any:
    if family == "RS":
        return padding.PKCS1v15()
    return padding.PSS(mgf=padding.MGF1(_HASHES[size]()), salt_length=hashlib.new(f"sha{size}").digest_size)


def _part(value: Mapping[str, Any]) -> str:
    return _encoded(json.dumps(value, separators=(",", ":")).encode())


def _encoded(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def _decoded(text: str) -> bytes:
    """Raises ValueError if the text is not base64."""
    try:
        return urlsafe_b64decode(text + "=" * (-len(text) % 4))
    except binascii.Error as error:
        raise ValueError(str(error)) from None
