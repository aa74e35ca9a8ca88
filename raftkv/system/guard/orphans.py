"""Linux's settings that keep processes from running on as orphans. On other systems, these functions do nothing.

Source: prctl(2).
"""

from __future__ import annotations

import ctypes
import signal
import sys

_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36


def rename(name: str) -> None:
    """Set the name by which `killall` and `pkill` find this process."""
    _prctl(_PR_SET_NAME, ctypes.c_char_p(name.encode()))


def adopt_orphans(*, is_on: bool) -> None:
    """Become the parent of each descendant whose own parent ends."""
    _prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(is_on))


def end_with_parent() -> None:
    """Request SIGTERM when the parent ends. Unlike SIGKILL, it lets a server end its workers."""
    _prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM))


def _prctl(option: int, value: object) -> None:
    # An emulator or a sandbox can refuse the call. The guard then works as it does on other systems.
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, value, *map(ctypes.c_ulong, (0, 0, 0)))
