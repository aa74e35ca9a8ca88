"""Sizes LMDB's memory maps. On Linux, also finds them, which LMDB does not reveal, and gives the kernel advice.

Advice changes no data, so its result is not checked. Source: proc_pid_maps(5), madvise(2), core(5).
"""

from __future__ import annotations

import ctypes
import mmap
import os
import resource
from contextlib import suppress
from pathlib import Path

MAP_STEP_BYTES = 1 << 20

# Unlike CDLL, PyDLL keeps the interpreter's lock. Taking it back would cost much more than this system call.
madvise = ctypes.PyDLL(None).madvise
madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)


def address_space_bytes() -> int:
    """Return the limit of `ulimit -v`, towards which even the unused part of a map counts; 0 if there is none."""
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    return 0 if limit == resource.RLIM_INFINITY else limit


def spare_bytes(wanted_bytes: int) -> int:
    """Return the unused space that a map gets: all that it wants, or at most a 16th of a limited address space."""
    return min(wanted_bytes, address_space_bytes() // 16 or wanted_bytes)


def round_up(size: int) -> int:
    return -(-size // MAP_STEP_BYTES) * MAP_STEP_BYTES


def maps_of(name: Path | str) -> list[tuple[int, int]]:
    """Return the address and the size of each map that has this name in /proc/self/maps."""
    ending, maps = b" " + os.fsencode(name), []
    with suppress(OSError):
        for line in Path("/proc/self/maps").read_bytes().splitlines():
            if line.endswith(ending):
                start, end = (int(number, 16) for number in line.split()[0].split(b"-"))
                maps.append((start, end - start))
    return maps


def exclude_from_core_dumps(name: Path | str) -> None:
    """Keep the maps with this name out of core dumps. Call it again after LMDB has replaced a map by a larger one.

    Linux dumps the shared map of a file without a name, and allocates every hole of the file to do so.
    """
    if hasattr(mmap, "MADV_DONTDUMP"):
        for address, size in maps_of(name):
            madvise(address, size, mmap.MADV_DONTDUMP)
