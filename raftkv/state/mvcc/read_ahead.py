"""Lets the kernel read ahead in LMDB's map, for the duration of one slice of a long read.

The map normally has the advice `MADV_RANDOM` (`environment`), so each page that is not cached is a request of its own to
the disk. That suits writes and gets, but would make a listing or a watch of old history several times slower.
"""

from __future__ import annotations

import ctypes
import mmap
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

LONG_READ_RECORDS: Final = 16
"""A read of fewer records does not read ahead."""

# Unlike CDLL, PyDLL keeps the interpreter's lock. Taking it back would cost much more than this system call.
_madvise = ctypes.PyDLL(None).madvise
_madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)


class ReadAhead:
    """A context manager for the current map of a file. It does nothing without a file, or outside of Linux.

    The advice changes no data, so its result is not checked.
    """

    def __init__(self, file: Path | None = None) -> None:
        self._maps = [] if file is None else _maps_of(file)

    def __enter__(self) -> None:
        for address, size in self._maps:
            _madvise(address, size, mmap.MADV_NORMAL)

    def __exit__(self, *_: object) -> None:
        for address, size in self._maps:
            _madvise(address, size, mmap.MADV_RANDOM)


NO_READ_AHEAD: Final = ReadAhead()


def _maps_of(file: Path) -> list[tuple[int, int]]:
    """Return the address and the size of each map of a file, which LMDB does not reveal. Source: proc_pid_maps(5)."""
    ending, maps = b" " + os.fsencode(file.resolve()), []
    with suppress(OSError):
        for line in Path("/proc/self/maps").read_bytes().splitlines():
            if line.endswith(ending):
                start, end = (int(number, 16) for number in line.split()[0].split(b"-"))
                maps.append((start, end - start))
    return maps
