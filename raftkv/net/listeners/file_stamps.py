"""Detects from their metadata whether files have changed, which takes only microseconds."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

Stamps = tuple[tuple[int, ...], ...]


def stamps_of(paths: Iterable[Path]) -> Stamps:
    """Return the metadata of each file; empty if it does not exist. Call this before reading the files, so that a
    change during the read is detected later.
    """
    return tuple(map(_stamp_of, paths))


def _stamp_of(path: Path) -> tuple[int, ...]:
    with suppress(OSError):
        status = path.stat()
        return (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    return ()
