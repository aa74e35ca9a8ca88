"""Files that stay in memory. Source: memfd_create(2)."""

from __future__ import annotations

import ctypes
import os
import sys
from pathlib import Path

_MFD_CLOEXEC = 1


def memory_file(name: str) -> int | None:
    """Create a file in memory that /proc/self/fd can open, and return its descriptor; None if the system has none.

    Portable builds of Python, such as those of conda-forge, lack `os.memfd_create` although the C library has it.
    """
    if sys.platform != "linux":
        return None
    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    if create is None or not Path("/proc/self/fd").is_dir():
        return None
    descriptor: int = create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
