"""Kills an embedded member that hangs, so that a worker starts a new one.

Workers are the application's processes, and `Home` is the member's directory. Acknowledged writes survive the kill like
any crash.

The member's event loop sends heartbeats to the workers. Silence proves nothing about a member that is still starting.
A worker therefore kills only the process that is named in the file `member.ready`.
Unlike a message, this file also reaches a worker that connects after the member has begun to hang.
"""

from __future__ import annotations

import logging
import os
import signal
from typing import TYPE_CHECKING, Final

from raftkv.embedded.directory import Home

if TYPE_CHECKING:
    from raftkv.system.process import ProcessRef

log = logging.getLogger("raftkv.member")

HEARTBEAT_S: Final = 2.0
SILENCE_S_MAX: Final = 20.0
"""Less than the 30 seconds after which gunicorn replaces a worker that waits for the member."""


def mark_ready(member_dir: Home) -> None:
    """Allow the workers to kill this process if it hangs."""
    from raftkv.system.process import ProcessRef

    try:
        member_dir.ready.write_bytes(_name_of(ProcessRef.of(os.getpid())))
    except OSError as error:
        log.warning("this member will not be restarted if it hangs: %s", error)


class Silence:
    """The time for which a worker has waited for a message of the member."""

    def __init__(self) -> None:
        self._seconds = 0.0

    def add(self, waited_s: float) -> None:
        """Count one wait for a heartbeat. If it took longer, the whole host might have been paused."""
        self._seconds += min(waited_s, HEARTBEAT_S)

    @property
    def is_too_long(self) -> bool:
        return self._seconds >= SILENCE_S_MAX


def kill_if_ready(member_dir: Home, member: ProcessRef) -> None:
    """Kill a silent member, provided that it has called `mark_ready`."""
    try:
        if (
            member_dir.ready.exists()
            and member_dir.ready.read_bytes() == _name_of(member)
            and member.send(signal.SIGKILL)
        ):
            log.error("the member in %s has hung for %g s, and is restarted", member_dir.directory, SILENCE_S_MAX)
    except OSError as error:
        log.error("the member in %s hangs, and cannot be restarted: %s", member_dir.directory, error)


def _name_of(process: ProcessRef) -> bytes:
    return f"{process.pid} {process.started}\n".encode()
