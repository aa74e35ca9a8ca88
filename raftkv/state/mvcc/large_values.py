"""Reads a large value from the disk in a few requests, instead of one for each page.

The map has no read-ahead (`environment`), so a megabyte that is not cached takes 256 reads, one after the other. At 1 ms
each, that is an election timeout. Calling madvise for exactly the pages of the value avoids this, and displaces no
other page.

py-lmdb touches all pages of a value before it returns its size or its address. Both are therefore taken from the memory
of the cursor object, which has LMDB's `MDB_val` of the key and of the value. Only memory within that object is read, and
the numbers serve only as advice and estimates, so an unknown layout costs speed and nothing else.

Source: `CursorObject` in py-lmdb's cpython.c; `MADV_WILLNEED` in madvise(2).
"""

from __future__ import annotations

import ctypes
import mmap
from collections.abc import Callable, Iterable
from typing import Final

import lmdb

LARGE_BYTES: Final = 16 << 10
"""Smaller values have so few pages that the advice is not worth a system call."""
ADVICE_BYTES: Final = 128 << 10
"""Linux cuts the advice to the size of a request to the disk, or to its read-ahead, which has this size by default."""

# Unlike `memory_maps.madvise`, this releases the interpreter's lock, because it can wait for the disk's queue.
_madvise = ctypes.CDLL(None).madvise
_madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)

GetValue = Callable[[bytes], bytes | None]


class LargeValues:
    """Creates functions that read values. `key` is any key that exists in the main database of `env`."""

    def __init__(self, env: lmdb.Environment, key: bytes) -> None:
        with env.begin() as txn, txn.cursor() as cursor:
            sizes = len(key), len(cursor.get(key, b""))
            words = _words_of(cursor).tolist()
        found = [at for at in range(2, len(words) - 1) if (words[at - 2], words[at]) == sizes]
        self._size_at = found[-1] if found else None
        """Position of the value's size among the words of a cursor. Its address follows."""

    def getter(self, cursor: lmdb.Cursor[bytes]) -> GetValue:
        """Return a replacement for `cursor.get`."""
        size_at = self._size_at
        if size_at is None:
            return cursor.get
        words, seek, value = _words_of(cursor), cursor.set_key, cursor.value  # The methods keep the cursor alive.

        def get(key: bytes) -> bytes | None:
            if not seek(key):
                return None
            if words[size_at] >= LARGE_BYTES:
                _fetch(words[size_at + 1], words[size_at])
            return value()

        return get

    def total_bytes(self, cursor: lmdb.Cursor[bytes], keys: Iterable[bytes]) -> int:
        """Return the total size of some values without reading them; 0 if the layout of a cursor is unknown."""
        size_at, words = self._size_at, _words_of(cursor)
        return 0 if size_at is None else sum(words[size_at] for key in keys if cursor.set_key(key))


def _words_of(cursor: lmdb.Cursor[bytes]) -> memoryview:
    """Return a view of the object's memory, which is valid while the object exists."""
    memory = (ctypes.c_char * type(cursor).__basicsize__).from_address(id(cursor))
    return memoryview(memory).cast("B").cast("P")


def _fetch(address: int, size: int) -> None:
    end = address + size
    for start in range(address - address % mmap.PAGESIZE, end, ADVICE_BYTES):
        _madvise(start, min(ADVICE_BYTES, end - start), mmap.MADV_WILLNEED)
