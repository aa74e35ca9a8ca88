"""The file format of `snapshot save`: a sealed snapshot that passes etcdctl's checks of a download.

    ┌─────────────────────────────────┬───────┬─────────────────────────────────────┬───────────────────────────────┐
    │ sealed snapshot (`snapshot`)    │ zeros │ 16 bytes: magic, length of the first │ sha256 of everything before it │
    └─────────────────────────────────┴───────┴─────────────────────────────────────┴───────────────────────────────┘
    0                                          a multiple of 512 up to here ───────►                       32 bytes more

A snapshot is *sealed* by a trailer with its checksum. etcdctl accepts a download whose length is a multiple of 512 plus
32 bytes. etcd's own files end with the same digest.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO

from raftkv.errors import CorruptionError
from raftkv.state.machine import bbolt_file
from raftkv.state.mvcc.lmdb_file import PageFile
from raftkv.system.disk import disk_errors

CHUNK_BYTES = 256 * 1024
DIGEST_BYTES = hashlib.sha256().digest_size

_MAGIC = b"RKVEXPT1"
_TRAILER = struct.Struct(">8sQ")
_BLOCK_BYTES = 512
_PAGE_BYTES_MIN = 1024
_LMDB_MAGIC = struct.pack("<I", 0xBEEFC0DE)
_PACKERS = {
    b"\x1f\x8b\x08": "gzip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\xfd7zXZ": "xz",
    b"BZh": "bzip2",
    b"PK\x03\x04": "zip",
}
_MAGIC_AT = 16
"""Offset of the magic number in the files of both LMDB and bbolt."""


@dataclass(frozen=True, slots=True)
class Export:
    """The content of a saved file: a sealed snapshot or a plain data file, of length `data_bytes`."""

    path: Path
    data_bytes: int
    is_sealed: bool
    is_of_etcd: bool = False
    has_digest: bool = True


def exported_bytes(sealed_bytes: int) -> int:
    """Return the length of an exported file without its final digest, given the length of the snapshot in it."""
    return -(-(sealed_bytes + _TRAILER.size) // _BLOCK_BYTES) * _BLOCK_BYTES


def export_chunks(file: BinaryIO, sealed_bytes: int) -> Iterator[bytes]:
    """Return the exported file in pieces, from an open file with a sealed snapshot.

    Raises:
        CorruptionError: the file is shorter than `sealed_bytes`.
    """
    return exported(_read(file, sealed_bytes))


def _read(file: BinaryIO, size: int) -> Iterator[bytes]:
    while size:
        chunk = file.read(min(CHUNK_BYTES, size))
        if not chunk:
            raise CorruptionError(f"a snapshot ends {size} bytes early")
        size -= len(chunk)
        yield chunk


def exported(sealed: Iterable[bytes]) -> Iterator[bytes]:
    """Yield an exported file in pieces: a sealed snapshot, its length, and a digest."""
    digest = hashlib.sha256()
    size = 0
    for piece in sealed:
        digest.update(piece)
        size += len(piece)
        yield piece
    zeros = exported_bytes(size) - size - _TRAILER.size
    end = bytes(zeros) + _TRAILER.pack(_MAGIC, size)
    digest.update(end)
    yield end
    yield digest.digest()


def read_export(path: Path, *, skip_hash_check: bool = False, accepts_database: bool = False) -> Export:
    """Compare a whole saved file with the digest at its end, and return a description of the content.

    With `skip_hash_check`, a wrong or missing digest is accepted, so a data file from a data directory can be used.
    With `accepts_database`, such a file is accepted if it has all its pages, but a digest must still be right.

    Raises:
        CorruptionError: the file is truncated, altered, or not a snapshot of raftkv.
        StorageError: the file cannot be read.
    """
    with disk_errors(f"cannot open {path}"), path.open("rb") as file:
        head = file.read(_MAGIC_AT + len(_LMDB_MAGIC))
        magic = head[_MAGIC_AT:]
        size = file.seek(0, 2)
        if magic not in (_LMDB_MAGIC, bbolt_file.MAGIC):
            if packer := next((name for start, name in _PACKERS.items() if head.startswith(start)), None):
                raise CorruptionError(f"{path} is compressed with {packer}; unpack it first")
            raise CorruptionError(f"{path} is not a raftkv snapshot, nor one of etcd")
        has_digest = size % _BLOCK_BYTES == DIGEST_BYTES
        if has_digest and not skip_hash_check:
            _check_digest(file, path, size - DIGEST_BYTES)
        if magic == bbolt_file.MAGIC:
            export = Export(path, size, is_sealed=False, is_of_etcd=True)
        else:
            export = _found(file, path, size - (DIGEST_BYTES if has_digest else 0), size)
        if has_digest or skip_hash_check:
            return replace(export, has_digest=has_digest)
        if export.is_sealed or size % _PAGE_BYTES_MIN:
            raise CorruptionError(f"{path}: snapshot missing hash: it is truncated")
        used_bytes = _used_bytes(file, export)
        if not accepts_database:
            raise CorruptionError(
                f"{path}: snapshot missing hash but --skip-hash-check=false; a database file from a data directory has "
                "no hash, and needs this flag"
            )
        return replace(export, data_bytes=used_bytes, has_digest=False)


def _used_bytes(file: BinaryIO, export: Export) -> int:
    """Return the size of a database according to its header. Raises CorruptionError if the file is shorter."""
    if export.is_of_etcd:
        return bbolt_file.BboltFile(file, export.path).size
    with PageFile(export.path) as pages:
        return pages.used_bytes


def _found(file: BinaryIO, path: Path, end: int, size: int) -> Export:
    if end >= _TRAILER.size:
        file.seek(end - _TRAILER.size)
        magic, sealed_bytes = _TRAILER.unpack(file.read(_TRAILER.size))
        if magic == _MAGIC and exported_bytes(sealed_bytes) == end:
            return Export(path, sealed_bytes, is_sealed=True)
    return Export(path, size, is_sealed=False)


def _check_digest(file: BinaryIO, path: Path, size: int) -> None:
    digest = hashlib.sha256()
    file.seek(0)
    left = size
    while left:
        chunk = file.read(min(CHUNK_BYTES, left))
        digest.update(chunk)
        left -= len(chunk)
        if not chunk:
            break
    found = digest.digest()
    if file.read(DIGEST_BYTES) != found:
        raise CorruptionError(f"{path} is damaged: its digest does not match")
