"""The options and requirements for the library py-lmdb, and the translation of its errors."""

from __future__ import annotations

import errno
import os
import struct
import sys
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Any

import lmdb

from raftkv.errors import ConfigError, CorruptionError, DataDirError, DiskFullError, RaftkvError, StorageError
from raftkv.state.mvcc.memory_maps import address_space_bytes
from raftkv.system.disk import NO_SPACE

READERS_MAX = 126
"""Size of LMDB's reader table, which cannot grow. Every open read transaction needs a slot in this table."""
LMDB_0_9_OPTIONS: dict[str, Any] = {"lib_version": 0} if int(lmdb.__version__.split(".")[0]) >= 3 else {}
"""Option of `lmdb.open` for the file format of LMDB 0.9, which `lmdb_file` reads. py-lmdb 3 can also write 1.0."""

_SPACE_TEXTS = tuple(os.strerror(number) for number in NO_SPACE)
_SHORT_WRITE_TEXT = os.strerror(errno.EIO)
"""Text of the error that LMDB reports if only a part of a write succeeded, usually because the disk is full."""
NO_SPACE_BYTES = 64 << 20
"""A partial write counts as a full disk if fewer bytes than this are free. The limit is above 0, because a failed
commit releases some of the space that it used.
"""
_CORRUPTION = (
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.InvalidError,
    lmdb.IncompatibleError,
    lmdb.BadDbiError,
)


def check_host() -> None:
    """Check that raftkv can store its state with this host's processor and the installed build of py-lmdb.

    Raises:
        ConfigError: the processor is not supported, or this build of py-lmdb cannot copy a state that changes.
    """
    if struct.calcsize("P") != 8 or sys.byteorder != "little":
        bits = 8 * struct.calcsize("P")
        raise ConfigError(
            f"a node does not run on a {bits}-bit {sys.byteorder}-endian processor; allowed: 64-bit little-endian, "
            "such as x86-64 and ARM64"
        )
    if lmdb.version(subpatch=True)[3] == 0:
        raise ConfigError(
            "this build of py-lmdb uses the system's LMDB, which cannot copy a state that changes; allowed: a build with its own "
            "LMDB, from pip install --force-reinstall --only-binary lmdb lmdb"
        )


def bytes_of(stat: Mapping[str, Any]) -> int:
    """Return the size of a database from its statistics."""
    size: int = stat["psize"] * (stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"])
    return size


class lmdb_errors:  # noqa: N801 - used like a function
    """A context manager that translates LMDB's exceptions to those of raftkv. `MapFullError` is not translated, because
    the callers handle it themselves.

    `place` is the path or the file descriptor to which LMDB was writing, if any.

    Raises:
        DiskFullError: the disk is full, or a disk quota is used up. If a commit fails, readers see none of its changes.
        CorruptionError: the file is damaged.
        StorageError: any other error.
    """

    def __init__(self, what: str, place: Path | int | None = None) -> None:
        self._what = what
        self._place = place

    def __enter__(self) -> None:
        return None

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, lmdb.Error) and not isinstance(error, lmdb.MapFullError):
            raise self._translated(error) from error

    def _translated(self, error: lmdb.Error) -> RaftkvError:
        if isinstance(error, lmdb.VersionMismatchError):
            return DataDirError(f"cannot {self._what}: written by another version of LMDB")
        if isinstance(error, _CORRUPTION):
            return CorruptionError(f"cannot {self._what}: {error}")
        if isinstance(error, lmdb.DiskError) or _means_no_space(str(error), self._place):
            return DiskFullError(f"cannot {self._what}: the disk is full ({error})")
        if isinstance(error, lmdb.MemoryError) and (limit := address_space_bytes()):
            return StorageError(
                f"cannot {self._what}: the address space is limited to {limit >> 20:,} MiB, which is too little for "
                "this database; raise `ulimit -v`, or LimitAS in the systemd unit"
            )
        return StorageError(f"cannot {self._what}: {error}")


def _means_no_space(message: str, place: Path | int | None) -> bool:
    if any(text in message for text in _SPACE_TEXTS):
        return True
    if place is None or _SHORT_WRITE_TEXT not in message:
        return False
    disk = os.statvfs(place)
    return disk.f_bavail * disk.f_frsize < NO_SPACE_BYTES
