"""The envelope of every object in an archive: format version, compression, encryption and digest.

    ┌─────────┬────────┬────────┬───────────────────────────────────────┬─────────────────────────────────────┐
    │ RKVARCH │ format │ key ID │ zlib(content), or                     │ SHA-256 of the object's name, a     │
    │ 7 bytes │ 1      │ 8      │ salt of 32 + AES-GCM(zlib(content))   │ zero byte, and all bytes before: 32 │
    └─────────┴────────┴────────┴───────────────────────────────────────┴─────────────────────────────────────┘

The digest needs no key, so damage is never mistaken for a wrong key or a newer format. Each object is encrypted with a
key of its own, derived from the salt, because random nonces would limit the number of objects for one key.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from raftkv.backup.errors import BackupError, Damage, MissingKey
from raftkv.errors import ConfigError
from raftkv.net.credentials import refuse_key_as_path

FORMAT: Final = 1
_MAGIC: Final = b"RKVARCH"
_NO_KEY: Final = bytes(8)
_HEAD_BYTES: Final = 16
_SALT_BYTES: Final = 32
_DIGEST_BYTES: Final = 32
_NONCE: Final = bytes(12)
_SAMPLES: Final = 8
_SAMPLE_BYTES: Final = 8 << 10
_KEY_FILE_BYTES_MAX: Final = 1 << 16


def read_keys(path: Path) -> tuple[bytes, ...]:
    """Return the keys in a file, one per line. Raises ConfigError, which never quotes the file."""
    refuse_key_as_path(path, "the key file")
    try:
        with path.open("rb") as file:
            words = file.read(_KEY_FILE_BYTES_MAX).decode("utf-8-sig", "replace").split()
    except OSError as error:
        raise ConfigError(f"cannot read the key file {path}: {error.strerror}") from None
    if not words or not all(re.fullmatch(r"[0-9a-fA-F]{64}", word) for word in words):
        raise ConfigError(
            f"{path} is not a key file; allowed: lines of 64 hex digits in UTF-8, from openssl rand -hex 32"
        )
    return tuple(bytes.fromhex(word) for word in words)


def wrap(name: str, content: bytes, keys: Sequence[bytes] = (), *, compresses: bool = True) -> bytes:
    """Return the object with this name and content. It is encrypted with the first key, if there is one."""
    head = _MAGIC + bytes([FORMAT]) + (_id_of(keys[0]) if keys else _NO_KEY)
    body = zlib.compress(content, 1 if compresses and _shrinks(content) else 0)
    if keys:
        salt = secrets.token_bytes(_SALT_BYTES)
        body = salt + _cipher(keys[0], salt).encrypt(_NONCE, body, head + name.encode())
    return b"".join((head, body, _digest(name, head, body)))


def unwrap(name: str, data: bytes, keys: Sequence[bytes] = ()) -> bytes:
    """Return the content of an object.

    Raises:
        Damage: the object was altered, or stored under another name.
        BackupError: the object needs another key, or a newer version of raftkv.
    """
    head, body = data[:_HEAD_BYTES], memoryview(data)[_HEAD_BYTES:-_DIGEST_BYTES]
    if not head.startswith(_MAGIC) or _digest(name, head, body) != data[-_DIGEST_BYTES:]:
        raise Damage(f"the object {name} is damaged: its digest does not match")
    format_, key_id = head[len(_MAGIC)], head[len(_MAGIC) + 1 :]
    if format_ != FORMAT:
        raise BackupError(f"the object {name} has format {format_}, and this raftkv reads {FORMAT}: upgrade it")
    if keys and key_id == _NO_KEY:  # Otherwise, write access to the archive would be enough to forge objects.
        raise BackupError(f"the object {name} is not encrypted; leave out --key-file, or use another archive")
    try:
        if key_id != _NO_KEY:
            key = next((key for key in keys if _id_of(key) == key_id), None)
            if key is None:
                why = "the key file has the wrong key" if keys else "no key was given"
                wanted = f"pass a --key-file with the key whose ID is {key_id.hex()}"
                raise MissingKey(f"the object {name} is encrypted, and {why}; {wanted}")
            cipher = _cipher(key, bytes(body[:_SALT_BYTES]))
            body = memoryview(cipher.decrypt(_NONCE, bytes(body[_SALT_BYTES:]), head + name.encode()))
        return zlib.decompress(body, bufsize=len(body))
    except (InvalidTag, zlib.error):
        raise Damage(f"the object {name} was altered") from None


def _shrinks(content: bytes) -> bool:
    """Return whether compression is worth its time, judged by samples. zlib is slowest for data that does not shrink."""
    if len(content) <= _SAMPLES * _SAMPLE_BYTES:
        return True
    sample = b"".join(content[at : at + _SAMPLE_BYTES] for at in range(0, len(content), len(content) // _SAMPLES))
    return len(zlib.compress(sample, 1)) < 0.9 * len(sample)


def _id_of(key: bytes) -> bytes:
    return hmac.digest(key, b"id", "sha256")[: len(_NO_KEY)]


def _cipher(key: bytes, salt: bytes) -> AESGCM:
    return AESGCM(hmac.digest(key, b"object" + salt, "sha256"))


def _digest(name: str, head: bytes, body: bytes | memoryview) -> bytes:
    digest = hashlib.sha256(name.encode() + b"\0" + head)
    digest.update(body)
    return digest.digest()
