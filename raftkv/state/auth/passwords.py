"""Password hashes: scrypt with its parameters and a salt.

    scrypt$16384$8$1$<salt>$<key>        both in base64

A bcrypt hash, from a snapshot of etcd or from a request's `hashedPassword`, is kept until the user gets a new password.

One hash takes about 50 ms of CPU time and 16 MiB of memory. A node computes password hashes on a few separate threads.
"""

from __future__ import annotations

import binascii
import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from typing import Final

from raftkv.errors import InvalidArgument

SALT_BYTES: Final = 16
_COST, _BLOCK, _LANES, _KEY_BYTES = 16384, 8, 1, 32
_MEMORY_BYTES_MAX: Final = 256 << 20
_BCRYPT_BYTES_MAX: Final = 72
"""etcd ignores the bytes of a password beyond this length, whereas the `bcrypt` library rejects a longer password."""

_BCRYPT: Final = re.compile(rb"\$2[aby]\$(0[4-9]|1[0-5])\$[./A-Za-z0-9]{53}")
"""Each step of the cost doubles the time of a login. etcd's default is 10, and 15 takes about two seconds."""
NO_NEW_PASSWORD: Final = (
    "raftkv: the new password is empty; allowed: a password, or as hashedPassword a bcrypt hash in base64, "  # noqa: S105
    "with a cost of 4 to 15"
)

DUMMY_HASH: Final = f"scrypt${_COST}${_BLOCK}${_LANES}${b64encode(bytes(SALT_BYTES)).decode()}$"
"""A hash that no password matches. Logins of unknown users are checked against it, so that response times do not reveal
which users exist.
"""


def hashed(password: str, *, salt: bytes) -> str:
    """Hash a new password. `salt` must contain `SALT_BYTES` random bytes."""
    key = _derived(password, salt, _COST, _BLOCK, _LANES)
    return "$".join(("scrypt", str(_COST), str(_BLOCK), str(_LANES), b64encode(salt).decode(), b64encode(key).decode()))


def is_empty(password: str) -> bool:
    """Return whether a password can match the hash of the empty one. Both kinds of hash pad a password with NULs."""
    return not password[:_BCRYPT_BYTES_MAX].strip("\0")


def given_hash(encoded: str) -> str:
    """Return the hash in the `hashedPassword` of a request without a password. Raises InvalidArgument if there is none."""
    try:
        kept = b64decode(encoded, validate=True)
    except ValueError:
        kept = b""
    if not _BCRYPT.fullmatch(kept):
        raise InvalidArgument(NO_NEW_PASSWORD)
    return kept.decode()


def is_right(password: str, kept: str) -> bool:
    """Return whether a stored hash was computed from this password. An invalid hash matches no password."""
    try:
        if kept.startswith("$2"):
            return _is_right_for_bcrypt(password, kept)
        kind, cost, block, lanes, salt, key = kept.split("$")
        derived = _derived(password, b64decode(salt), int(cost), int(block), int(lanes))
        return hmac.compare_digest(derived, b64decode(key)) and kind == "scrypt"
    except (ValueError, binascii.Error):
        return False


def _is_right_for_bcrypt(password: str, kept: str) -> bool:
    import bcrypt

    return bcrypt.checkpw(password.encode()[:_BCRYPT_BYTES_MAX], kept.encode())


def _derived(password: str, salt: bytes, cost: int, block: int, lanes: int) -> bytes:
    return hashlib.scrypt(
        password.encode(), salt=salt, n=cost, r=block, p=lanes, maxmem=_MEMORY_BYTES_MAX, dklen=_KEY_BYTES
    )
