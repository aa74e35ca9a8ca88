"""Linux's settings for processes whose parent ends. On other systems, these functions do nothing.

Source: prctl(2).
"""

from __future__ import annotations

import ctypes
import signal
import sys

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36


def adopt_orphans(*, is_on: bool) -> None:
    """Become the parent of each descendant whose own parent ends."""
    _prctl(_PR_SET_CHILD_SUBREAPER, is_on)


def end_with_parent() -> None:
    """Request SIGTERM when the parent ends. Unlike SIGKILL, it lets a server end its workers."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


def _prctl(option: int, value: int) -> None:
    # An emulator or a sandbox can refuse the call. The guard then works as it does on other systems.
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))
