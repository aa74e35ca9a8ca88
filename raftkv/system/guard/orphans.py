"""Linux's settings that keep processes from running on as orphans. Other systems lack them.

Source: prctl(2), fcntl(2).
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import signal
import sys
from contextlib import suppress

_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36


def rename(name: str) -> None:
    """Set the name by which `killall` and `pkill` find this process."""
    _prctl(_PR_SET_NAME, ctypes.c_char_p(name.encode()))


def adopt_orphans(*, is_on: bool) -> None:
    """Become the parent of each descendant whose own parent ends."""
    _prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(is_on))


def end_with_parent(parent: int) -> None:
    """Request SIGTERM when the parent ends. Unlike SIGKILL, it lets a server end its workers."""
    _drop_inherited_handler()
    _prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM))
    if os.getppid() != parent:
        signal.raise_signal(signal.SIGTERM)


def end_group_with_parent(pipe: tuple[int, int]) -> None:
    """Request SIGTERM for the group of this process when the parent ends, which keeps both ends of `pipe`. Unlike
    `end_with_parent`, this reaches a server behind a shell, and one that has changed its user.

    The kernel then closes both ends, and the first one to close signals the owner of the other.
    """
    _drop_inherited_handler()
    if sys.platform == "linux":
        for end in pipe:
            with suppress(OSError):  # As in `_prctl`.
                fcntl.fcntl(end, fcntl.F_SETOWN, -os.getpgrp())
                fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGTERM)
                fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)


def _drop_inherited_handler() -> None:
    """Between fork and exec, the parent's handler would swallow SIGTERM."""
    if callable(signal.getsignal(signal.SIGTERM)):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _prctl(option: int, value: object) -> None:
    # An emulator or a sandbox can refuse the call. This package then works as it does on other systems.
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, value, *map(ctypes.c_ulong, (0, 0, 0)))
