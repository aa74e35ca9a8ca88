"""Returns freed memory to the operating system, and keeps garbage collections short.

By default, glibc keeps the memory of large responses after Python has freed it. This module makes it return blocks of 1
MiB and more at once. Smaller blocks are kept for the next request, because getting a new block takes longer than
copying a value of 100 KB. If they add up to more than `SPARE_BYTES_MAX`, they are returned within seconds. Other C
libraries keep their default behaviour.

A full garbage collection blocks the node while it visits every object: 80 ms with 100,000 client sessions. After a long
collection, `LongCollections` freezes all existing objects, so that later collections skip them. Reference counting
still frees frozen objects, but cycles among them leak, so a node freezes only a few times, and the objects
of a closed connection must form no cycle.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import threading
import time
from typing import Any, Final

M_TRIM_THRESHOLD: Final = -1
"""Number of the mallopt(3) parameter that says how much free memory glibc keeps at the end of the heap."""
M_TOP_PAD: Final = -2
"""Number of the mallopt(3) parameter for the free memory that glibc leaves when it shrinks a heap."""
M_MMAP_THRESHOLD: Final = -3
"""Number of the mallopt(3) parameter for the size of the smallest block that glibc allocates with mmap."""
LARGE_BYTES: Final = 1 << 20
KEPT_BYTES: Final = 16 << 20
SPARE_BYTES_MAX: Final = 64 << 20
POLL_INTERVAL_S: Final = 10.0
TRIM_INTERVAL_S: Final = 0.25
LONG_S: Final = 0.015
FREEZES_MAX: Final = 10


class _Usage(ctypes.Structure):
    """Memory statistics of glibc, as returned by mallinfo2(3)."""

    _fields_ = (("others", ctypes.c_size_t * 8), ("free_bytes", ctypes.c_size_t), ("top_bytes", ctypes.c_size_t))


def give_large_blocks_back() -> None:
    """Make glibc return large blocks as soon as they are freed. By default, it can keep blocks of up to 32 MiB."""
    _set_options({M_MMAP_THRESHOLD: LARGE_BYTES, M_TRIM_THRESHOLD: KEPT_BYTES})


def reuse_large_blocks() -> None:
    """Make glibc keep freed blocks of up to 32 MiB, its maximum. This suits a process that copies many of them, because
    each page of a new block costs a page fault.
    """
    _set_options({M_MMAP_THRESHOLD: 32 << 20, M_TRIM_THRESHOLD: 256 << 20, M_TOP_PAD: 64 << 20})


def _set_options(options: dict[int, int]) -> None:
    if (set_option := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        for number, value in options.items():
            set_option(number, value)


async def keep_giving_back() -> None:
    """Regularly return free memory to the operating system, until the task is cancelled."""
    library = ctypes.CDLL(None)
    if not (hasattr(library, "mallinfo2") and hasattr(library, "malloc_trim")):
        return
    library.mallinfo2.restype = _Usage
    while True:
        await asyncio.sleep(POLL_INTERVAL_S)
        await asyncio.to_thread(_give_back, library)


def _give_back(library: ctypes.CDLL) -> None:
    if library.mallinfo2().free_bytes > SPARE_BYTES_MAX:
        library.malloc_trim(0)


class Trimmer:
    """Returns free memory to the operating system when it is called, on a thread, and at most every `TRIM_INTERVAL_S`.

    Until then, memory that glibc keeps counts towards the limit, and looks like memory in use.
    """

    def __init__(self) -> None:
        self._trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
        self._due_at = 0.0

    def __call__(self) -> None:
        if self._trim is not None and time.monotonic() >= self._due_at:
            self._due_at = time.monotonic() + TRIM_INTERVAL_S
            threading.Thread(target=self._trim, args=(0,), name="raftkv-trim", daemon=True).start()


class LongCollections:
    """A callback for `gc.callbacks` that calls `gc.freeze` after a long full collection."""

    def __init__(self, *, long_s: float = LONG_S) -> None:
        self._long_s = long_s
        self._began_s = 0.0
        self._freezes = 0

    def __call__(self, phase: str, info: dict[str, Any]) -> None:
        if phase == "start":
            self._began_s = time.thread_time()
            return
        was_long = info["generation"] == 2 and time.thread_time() - self._began_s >= self._long_s
        if was_long and self._freezes < FREEZES_MAX:
            gc.freeze()
            self._freezes += 1
