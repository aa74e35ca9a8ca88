"""The secret of a cluster: its text, and how it is read. `secret_certificates.py` derives certificates from it.

    raftkv-secret-1-  base32 of:  fingerprint of its predecessor (9 bytes) | random (32 bytes) | CRC-32 of both (4 bytes)

All members share the secret. A file has one such line, and two during a rotation. The CA of the older one signs that of
the newer one, without an expiry, so they must never be confused. A line therefore names its predecessor; a creation
time would depend on clocks.

No error of this module quotes a secret.
"""

from __future__ import annotations

import base64
import hashlib
import os
import secrets
import zlib
from dataclasses import dataclass, field
from itertools import pairwise, permutations
from typing import Final

from raftkv.errors import ConfigError
from raftkv.net.credentials import refuse_key_as_path
from raftkv.net.pem import clean_pem

PREFIX: Final = "raftkv-secret-1-"
VARIABLE: Final = "RAFTKV_SECRET"
ROOT: Final = "root"
"""The user as which members, and commands with the secret, are authenticated."""
FILE_BYTES_MAX: Final = 64 * 1024
_FINGERPRINT_BYTES: Final = 9
"""With this size, the text needs no padding."""
_RANDOM_BYTES: Final = 32
_SEED_BYTES: Final = _FINGERPRINT_BYTES + _RANDOM_BYTES
_CREATE: Final = "raftkv secret create FILE makes one"


@dataclass(frozen=True, slots=True)
class Secret:
    """The secret of a cluster.

    Attributes:
        seeds: the bytes of each line without its checksum, the newest first.
    """

    seeds: tuple[bytes, ...] = field(repr=False)

    @classmethod
    def create(cls) -> Secret:
        return cls((secrets.token_bytes(_SEED_BYTES),))

    @classmethod
    def parse(cls, text: str | bytes, where: str) -> Secret:
        """Read one or two lines in any order. `where` begins the error message. Raises ConfigError."""
        lines = clean_pem(text if isinstance(text, bytes) else text.encode(errors="replace")).decode().splitlines()
        # Docker's --env-file keeps the quotes around a value, and joined files can lack a newline.
        words = " ".join(line for line in lines if not line.lstrip().startswith("#")).replace(PREFIX, f" {PREFIX}")
        seeds = {_seed_in(word, where) for word in words.replace('"', " ").replace("'", " ").split()}
        if not seeds:
            raise ConfigError(f"{where}: is empty; {_CREATE}")
        if len(seeds) > 2:
            raise ConfigError(f"{where}: has {len(seeds)} secrets; allowed: one, or two during a rotation")
        for ordered in permutations(seeds):
            if all(newer.startswith(_fingerprint(older)) for newer, older in pairwise(ordered)):
                return cls(ordered)
        raise ConfigError(f"{where}: has two unrelated secrets; keep the one in use, and run raftkv secret add FILE")

    @classmethod
    def read(cls, path: str | os.PathLike[str], name: str) -> Secret:
        """Read the file that the flag or argument `name` has named. Raises ConfigError."""
        refuse_key_as_path(path, name)
        if PREFIX in os.fspath(path):
            raise ConfigError(f"{name}: is a secret itself; allowed: the path of its file")
        try:
            with open(path, "rb") as file:
                content = file.read(FILE_BYTES_MAX)
        except OSError as error:
            raise ConfigError(f"{name}: {os.fspath(path)}: {error.strerror}") from None
        return cls.parse(content, f"{name}: {os.fspath(path)}")

    @classmethod
    def of_flag(cls, path: str) -> Secret:
        """Read `--secret-file`, or `$RAFTKV_SECRET` if that path is empty. Raises ConfigError."""
        return cls.read(path, "--secret-file") if path else cls.parse(os.environ[VARIABLE], f"${VARIABLE}")

    @property
    def text(self) -> str:
        """The content of its file, with the older line first."""
        encoded = (base64.b32encode(seed + _checksum(seed)).decode().lower() for seed in reversed(self.seeds))
        return "".join(f"{PREFIX}{one}\n" for one in encoded)

    @property
    def fingerprints(self) -> tuple[str, ...]:
        """A text for each line that tells secrets apart, and needs no protection."""
        return tuple(_fingerprint(seed).hex() for seed in self.seeds)

    def with_successor(self) -> Secret:
        """Return the newest line with a new one."""
        present = self.seeds[0]
        return Secret((_fingerprint(present) + secrets.token_bytes(_RANDOM_BYTES), present))

    def newest(self) -> Secret:
        return Secret(self.seeds[:1])


def _fingerprint(seed: bytes) -> bytes:
    return hashlib.sha256(b"raftkv fingerprint " + seed).digest()[:_FINGERPRINT_BYTES]


def _checksum(seed: bytes) -> bytes:
    return zlib.crc32(seed).to_bytes(4, "big")


def _seed_in(word: str, where: str) -> bytes:
    if not word.startswith(PREFIX):
        raise ConfigError(f"{where}: is not a secret of raftkv, which begins with {PREFIX}; {_CREATE}")
    try:
        decoded = base64.b32decode(word.removeprefix(PREFIX), casefold=True)
    except ValueError:
        decoded = b""
    seed = decoded[:_SEED_BYTES]
    if decoded[_SEED_BYTES:] != _checksum(seed):
        raise ConfigError(f"{where}: the secret is incomplete or has a wrong character; copy it again")
    return seed
