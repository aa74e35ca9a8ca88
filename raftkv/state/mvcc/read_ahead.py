"""Lets the kernel read ahead in LMDB's map, while a part of a long read runs.

The map normally has the advice `MADV_RANDOM` (`environment`), so each page that is not cached is a request of its own to
the disk. That suits writes and gets, but would make a listing or a watch of old history several times slower.

Neighbouring pages of an old file are unrelated, so reading ahead can push useful pages out of the cache. Long reads
therefore use it only while the file fits into half of the memory. Copies and hashes fetch the whole file first, and
compaction the pages that it will change (`prefetch`).
"""

from __future__ import annotations

import mmap
from pathlib import Path
from typing import Final

from raftkv.state.mvcc.memory_maps import madvise, maps_of

LONG_READ_RECORDS: Final = 16
"""A read of fewer records does not read ahead."""


class ReadAhead:
    """A context manager for the current map of a file. It does nothing without a file, or outside of Linux."""

    def __init__(self, file: Path | None = None) -> None:
        self._maps = [] if file is None else maps_of(file.resolve())

    def __enter__(self) -> None:
        for address, size in self._maps:
            madvise(address, size, mmap.MADV_NORMAL)

    def __exit__(self, *_: object) -> None:
        for address, size in self._maps:
            madvise(address, size, mmap.MADV_RANDOM)


NO_READ_AHEAD: Final = ReadAhead()
