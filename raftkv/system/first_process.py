"""The duties of a container's first process. In any other process, these functions do nothing.

Source: pid_namespaces(7).
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress


def end_on_sigterm() -> None:
    """End at SIGTERM, like any other process. Linux drops a signal for process 1, unless that has a handler."""
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda number, _frame: os._exit(128 + number))


def reap_orphans() -> None:
    """Let no zombie stay, such as the orphan of a health check. The exit status of every child is lost from now on."""
    if os.getpid() == 1:
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:  # SIG_IGN does not remove earlier zombies.
                pass
