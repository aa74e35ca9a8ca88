"""A plugin of coverage.py that keeps the measurements of killed processes. Most nodes of the tests end by SIGKILL.

In each measured process, it replaces SIGKILL to another measured process by a signal whose handler saves the
measurements, and then sends SIGKILL to its own process.
"""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path

import coverage

SAVE_AND_DIE = signal.SIGRTMIN + 7
SAVE_S = 5.0
"""A process that hangs is killed after this time, without its measurements."""

_kill, _killpg = os.kill, os.killpg


def coverage_init(_plugins: object, _options: object) -> None:
    signal.signal(SAVE_AND_DIE, _save_and_die)
    os.kill = lambda pid, number: _send(_kill, pid, number)
    os.killpg = lambda group, number: _send(_killpg, group, number)


def _save_and_die(*_: object) -> None:
    try:
        coverage.Coverage.current().save()
    finally:
        _kill(os.getpid(), signal.SIGKILL)


def _send(send, pid: int, number: int) -> None:
    if number != signal.SIGKILL or not _can_save(pid):
        send(pid, number)
        return
    _kill(pid, SAVE_AND_DIE)
    end = time.monotonic() + SAVE_S
    while _can_save(pid) and time.monotonic() < end:
        time.sleep(0.005)
    try:
        send(pid, number)
    except ProcessLookupError:
        return  # It has ended, as requested.


def _can_save(pid: int) -> bool:
    """Whether the process is a Python that handles SAVE_AND_DIE, and is neither stopped nor dead."""
    try:
        is_python = os.path.samefile(f"/proc/{pid}/exe", "/proc/self/exe")
        status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    except OSError:
        return False
    has_handler = int(status["SigCgt"], 16) >> (SAVE_AND_DIE - 1) & 1
    return is_python and bool(has_handler) and status["State"].split()[0] in "RSD"
