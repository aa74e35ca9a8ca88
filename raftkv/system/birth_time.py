"""The time at which a file was created. Python's `os.stat` lacks it on Linux. Source: statx(2)."""

from __future__ import annotations

import ctypes
import os
import struct
from pathlib import Path
from typing import Final

_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX: Final = struct.Struct("=I76xqI164x")
"""`stx_mask`, and the seconds and nanoseconds of `stx_btime`. The layout is the same on all architectures."""


def birth_time_us(path: Path) -> int:
    """Return microseconds since 1970; 0 if the C library, the kernel or the file system does not tell.

    No program can set this time on Linux. Other systems let copies keep it, and get 0.
    """
    statx = getattr(ctypes.CDLL(None), "statx", None)
    found = ctypes.create_string_buffer(_STATX.size)
    if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, found) != 0:
        return 0
    mask, seconds, nanoseconds = _STATX.unpack(found.raw)
    return max(0, int(seconds * 1_000_000 + nanoseconds // 1000)) if mask & _STATX_BTIME else 0
