"""JSON Web Tokens: signed tokens that contain the user and the expiry time.

    --auth-token jwt,sign-method=RS256,pub-key=jwt.pem,priv-key=jwt.key,ttl=5m

As in etcd, a token has the claims `username`, `revision` and `exp`. A node that has only the public key accepts tokens,
but cannot create them.

A restore or `--force-new-cluster` can lower the auth revision, so a token from before would outlive the next password.
The claim `password_mark` therefore ties a token to its user's stored hash. That is salted, so the claim allows no
guessing.

Source: RFC 7515, 7518, 7519; etcd server/auth/jwt.go and options.go.
"""

from __future__ import annotations

import hashlib
import time
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

import jwt
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key, load_pem_public_key

from raftkv.durations import parse_duration
from raftkv.errors import Code, ConfigError, RequestError
from raftkv.net.pem import clean_pem
from raftkv.state.auth import Caller, UserTable

FLAG: Final = "--auth-token"
VERIFY_ONLY: Final = "auth: token signing attempted with verify-only key"
METHODS: Final = ("EdDSA", *(f"{family}{size}" for family in ("HS", "RS", "PS", "ES") for size in (256, 384, 512)))
REVISION_MAX: Final = 2**64 - 1
"""The revision of a login is written to the log as a `uint64`."""
_ALLOWED: Final = "simple, or jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=5m"
_DECODER: Final = jwt.PyJWT({"verify_aud": False, "verify_iat": False, "verify_jti": False, "verify_sub": False})
"""Checks `exp` and `nbf`. Like etcd, it ignores the other claims that an external issuer adds."""


class Claims(NamedTuple):
    """The content of a valid token. Those of other issuers have no `password_mark`."""

    caller: Caller
    expires_s: float
    password_mark: str | None

    def caller_in(self, users: UserTable) -> Caller | None:
        """Return the caller; None if the token was issued for another password."""
        if self.password_mark is None:
            return self.caller
        name, revision, _ = self.caller
        user = users.users.get(name)
        if user is None or _mark_of(user.password) != self.password_mark:
            return None
        # Streams and log entries keep the revision, and the next password must end them.
        return self.caller if revision <= users.revision else Caller(name, users.revision)


@lru_cache(maxsize=10_000)
def _mark_of(password_hash: str) -> str:
    return hashlib.sha256(password_hash.encode()).hexdigest()[:16]


class JsonWebTokens:
    """Creates and verifies signed login tokens.

    Args:
        method: signature algorithm, one of METHODS. Tokens with another algorithm are refused.
        private: key that signs; None if this node cannot sign tokens.
        public: key that verifies. With HMAC, both keys are the same secret.
        ttl_s: time for which a new token is valid.
    """

    def __init__(self, method: str, private: Any, public: Any, *, ttl_s: float) -> None:
        self._method = method
        self._private = private
        self._public = public
        self._ttl_s = ttl_s

    @property
    def can_sign(self) -> bool:
        return self._private is not None

    def sign(self, user: str, revision: int, password_hash: str = "") -> str:
        """Return a signed token for a user who has logged in with the password that has this hash.

        Raises:
            RequestError: this node has no private key.
        """
        if self._private is None:
            raise RequestError(VERIFY_ONLY, code=Code.UNKNOWN)
        claims = {"username": user, "revision": revision, "exp": int(time.time() + self._ttl_s)}
        if password_hash:
            claims["password_mark"] = _mark_of(password_hash)
        return jwt.encode(claims, self._private, self._method)

    def read(self, token: str) -> Claims | None:
        """Return the claims of a token; None if it is not valid now."""
        try:
            claims = _DECODER.decode(token, self._public, [self._method])
            user, revision, expires = claims["username"], claims["revision"], claims["exp"]
            # PyJWT also takes a string of digits for a time.
            if not all(type(number) in (int, float) for number in (revision, expires, claims.get("nbf", 0))):
                return None
            if not isinstance(user, str) or not user or not 0 <= revision <= REVISION_MAX:
                return None
            return Claims(Caller(user, int(revision)), float(expires), claims.get("password_mark"))
        except (jwt.PyJWTError, KeyError, ValueError, TypeError, OverflowError):
            return None


def tokens_of(text: str) -> JsonWebTokens:
    """Parse a value of `--auth-token` that asks for signed tokens.

    Raises:
        ConfigError: the flag or a key file is invalid.
    """
    kind, _, rest = text.partition(",")
    options = dict(part.strip().partition("=")[::2] for part in rest.split(",") if part.strip())
    method = options.pop("sign-method", "")
    private, public = (_read(name, options.pop(name, "")) for name in ("priv-key", "pub-key"))
    try:
        ttl_s = parse_duration(options.pop("ttl", "5m"))
    except ValueError:
        ttl_s = 0.0
    if kind != "jwt" or method not in METHODS or ttl_s <= 0:
        raise ConfigError(f"{FLAG}: {text!r}; allowed: {_ALLOWED}; METHOD is one of {', '.join(METHODS)}")
    if options:  # etcd ignores them, but one such as `aud` asks for a check.
        raise ConfigError(f"{FLAG}: unknown options: {', '.join(options)}; allowed: {_ALLOWED}")
    try:
        keys = (_secret(method, private),) * 2 if method.startswith("HS") else _key_pair(method, private, public)
        _check_keys(method, *keys)
    except jwt.InvalidSignatureError:
        raise ConfigError(f"{FLAG}: pub-key and priv-key do not belong together") from None
    except (jwt.PyJWTError, ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise ConfigError(f"{FLAG}: a key cannot be used for {method}: {error}") from None
    return JsonWebTokens(method, *keys, ttl_s=ttl_s)


def _read(name: str, path: str) -> bytes | None:
    try:
        return Path(path).read_bytes() if path else None
    except OSError as error:
        raise ConfigError(f"{FLAG}: {name}: {path}: {error.strerror}") from None


def _secret(method: str, content: bytes | None) -> bytes:
    """Hash or pad the secret to the hash's block size. HMAC does the same (RFC 2104), so signatures do not change.

    This lets any file be a secret, as in etcd. PyJWT would reject a secret in PEM format, and warn about a short one.
    """
    if not content:
        raise ConfigError(f"{FLAG}: {method} needs priv-key, a file with the secret that all members share")
    hashed = hashlib.new(f"sha{method[2:]}", content)
    return (hashed.digest() if len(content) > hashed.block_size else content).ljust(hashed.block_size, b"\0")


def _key_pair(method: str, private: bytes | None, public: bytes | None) -> tuple[Any, Any]:
    signer = None if private is None else load_pem_private_key(clean_pem(private), password=None)
    if public is None:
        if signer is None:
            raise ConfigError(f"{FLAG}: {method} needs pub-key, priv-key, or both")
        return signer, signer.public_key()
    public = clean_pem(public)
    if b"-----BEGIN CERTIFICATE-----" in public:
        return signer, x509.load_pem_x509_certificate(public).public_key()
    return signer, load_pem_public_key(public)


def _check_keys(method: str, private: Any, public: Any) -> None:
    """Raise PyJWT's error if the kind or the curve of a key does not fit the method, or if the keys are no pair."""
    jwt.get_algorithm_by_name(method).prepare_key(public)
    if private is not None:
        _DECODER.decode(jwt.encode({}, private, method), public, [method])
