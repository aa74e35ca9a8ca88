"""The processes of a guarded command: which of them get a signal, and when all have ended.

The *wrapper* renews a lease. Its child, the *guard*, runs the command and ends it with that lease; see `__init__.py`.
The command runs in one of two modes: as a *script*, or as a long-running *service*.
"""

from __future__ import annotations

import math
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from functools import partial

from raftkv.system.guard.channel import STOPPING, host_time
from raftkv.system.guard.orphans import end_group_with_parent, end_with_parent
from raftkv.system.process import ProcessRef, families_of, signal_all

LEFTOVERS_S = 0.5
"""Time between SIGTERM and SIGKILL for processes that a service leaves behind. The next lock holder waits."""
HELPERS_S = 0.2
"""After a service has succeeded, helpers such as `tee` have this long to end before they count as left behind."""
_ENDING_A_SCRIPT = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


class Command:
    """The only child that the guard starts.

    A script stays in the wrapper's process group, so that Ctrl-C reaches it, and it can ask for passwords on the
    terminal. Its daemons may outlive it. A service gets a session of its own, and has ended only when all descendants
    of the guard have. If it `is_mixed`, as with systemd's KillMode=mixed, only its first process is told to stop, and
    the others when that has ended.

    Attributes:
        status: exit status of the first process, which is negative after a signal; None while it runs.
        has_leftovers: whether that process has left others behind, which had to be ended.
    """

    def __init__(
        self, words: Sequence[bytes], environment: Mapping[bytes, bytes], *, is_service: bool, is_mixed: bool
    ) -> None:
        """Start the command, or raise OSError."""
        end_with_guard = (
            partial(end_group_with_parent, os.pipe()) if is_service else partial(end_with_parent, os.getpid())
        )
        process = subprocess.Popen(  # noqa: S603 - asked for
            words,
            env=environment,
            stdin=subprocess.DEVNULL,
            start_new_session=is_service,
            preexec_fn=end_with_guard,
        )
        process.returncode = 0  # Only `_reap` may wait for it.
        self.first = ProcessRef.of(process.pid)
        self.status: int | None = None
        self.has_leftovers = False
        self._is_service = is_service
        self._is_mixed = is_mixed
        self._awaited = [self.first]
        """The first process, and those that were running when it was told to end."""
        self._is_interrupted = False
        self._has_spared_others = False
        self._leftovers_at = math.inf
        self._kill_at = math.inf

    def pass_on(self, number: signal.Signals, *, has_arrived: bool = False) -> None:
        """Send a signal, unless it `has_arrived` from elsewhere. One that ends the command goes to its descendants,
        too, because a shell passes no signal on. In mixed mode, `poll` signals them later.
        """
        if has_arrived and not self._is_service:
            return
        receivers = [self.first]
        if number in (STOPPING if self._is_service else _ENDING_A_SCRIPT):
            receivers = self._awaited = self._processes()
            self._has_spared_others = self._is_mixed and self.status is None and not has_arrived
            self._is_interrupted = number == signal.SIGINT and not self._has_spared_others
            if self._has_spared_others:
                receivers = [self.first]
        if not has_arrived:
            signal_all(receivers, number)

    def end(self, kill_at: float) -> None:
        """Send SIGTERM now, and let `poll` send SIGKILL from `kill_at` on."""
        self._kill_at = min(self._kill_at, kill_at)
        if host_time() < self._kill_at:
            self.pass_on(signal.SIGTERM)

    def poll(self, *, may_be_stopping: bool) -> bool:
        """Send the signals that are due, and return whether the command has ended. While it `may_be_stopping`, its
        remaining processes do not count as left behind.
        """
        if host_time() >= self._kill_at:
            self._kill()
        has_children = self._reap()
        if self.status is None:
            return False
        if self._has_spared_others:
            self.pass_on(signal.SIGTERM)
        if self._is_interrupted:  # The background jobs of a shell ignore SIGINT.
            self._is_interrupted = False
            signal_all(self._awaited, signal.SIGTERM)
        if any(process.alive for process in self._awaited):
            return False
        if not (self._is_service and has_children):
            return True
        if not may_be_stopping and host_time() >= self._leftovers_at:
            self.has_leftovers = True
            self.end(host_time() + LEFTOVERS_S)
        return False

    def _kill(self) -> None:
        if self._is_service:  # The search takes time on a host with many processes.
            signal_all(self._awaited, signal.SIGKILL)
        self._awaited = self._processes()
        signal_all(self._awaited, signal.SIGKILL)

    def _processes(self) -> list[ProcessRef]:
        if self._is_service:
            return families_of([ProcessRef.of(os.getpid()), *self._awaited])[1:]
        return families_of(self._awaited)

    def _reap(self) -> bool:
        """Collect the children that have ended, including adopted ones. Returns whether any is left."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return False
            if not pid:
                return True
            if pid == self.first.pid and self.status is None:
                self.status = os.waitstatus_to_exitcode(status)
                self._leftovers_at = host_time() + (0.0 if self.status else HELPERS_S)
