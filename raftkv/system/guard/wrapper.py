"""The wrapper's side of a guard: starts it, moves its deadline, and steps in if it fails.

The *wrapper* is the process that renews a lease. Its child, the *guard*, runs a command and ends it with that lease;
see `__init__.py`. `command.py` explains the modes *script*, *service* and *mixed*.
"""

from __future__ import annotations

import fcntl
import math
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from raftkv.system.guard.channel import BYTES_AS_TEXT, SIGNALS, STOPPING, Channel, host_time, not_ignored
from raftkv.system.guard.orphans import adopt_orphans
from raftkv.system.guard.program import NAME, POLL_S
from raftkv.system.process import ProcessRef, exit_status, families_of, family_of, signal_all

_PROGRAM = """
import sys
sys.path.append({path!a})
from raftkv.system.guard.program import main
main({descriptor}, **{options})
"""


@dataclass(frozen=True, kw_only=True)
class CommandResult:
    """How a command has ended.

    Attributes:
        status: its exit status, which is negative after a signal.
        errno: the reason if it could not be started, or else 0.
        is_lost: whether it was ended, or never started, because its time was over.
        has_leftovers: whether its first process has left others behind, which had to be ended.
    """

    status: int = 0
    errno: int = 0
    is_lost: bool = False
    has_leftovers: bool = False


class Guard:
    """A process that runs one command. Create it before the wait for a lock, so that its start delays no takeover.
    `Command` explains the arguments.

    Attributes:
        is_stopping: whether SIGTERM or SIGINT has arrived during `passing_signals`.
    """

    def __init__(self, *, is_service: bool, is_mixed: bool = False) -> None:
        self.is_stopping = False
        self._is_service = is_service
        self._is_mixed = is_mixed
        self._earlier_children = family_of(os.getpid())[1:]
        """Children that this process had before, as after `logger & exec raftkv lock`."""
        self._started: list[ProcessRef] = []
        self._early_signals: list[int] | None = []
        """Signals wait here until the message that starts the command, which can take several writes, is sent."""
        self._process, self._channel = _spawn(is_service=is_service, is_mixed=is_mixed)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._close()

    def _close(self) -> None:
        self._channel.close()
        self._process.kill()
        self._process.wait()

    def wait_until_ready(self) -> None:
        """Wait until the guard can start a command at once. Raises ChildProcessError if no guard can run."""
        if self._process.poll() is not None:  # The wait for the lock can have taken months.
            self._close()
            self._process, self._channel = _spawn(is_service=self._is_service, is_mixed=self._is_mixed)
        while self._channel.is_open and not self._channel.receive(POLL_S):
            pass
        if not self._channel.is_open or self._process.poll() is not None:
            raise ChildProcessError("the guard process has ended, so the command was not started")

    @contextmanager
    def passing_signals(self) -> Iterator[None]:
        """Pass the signals of this process on to the command."""
        numbers = SIGNALS if self._is_service else not_ignored()
        before = {number: signal.signal(number, self._pass_on) for number in numbers}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    def _pass_on(self, number: int, _frame: object = None) -> None:
        self.is_stopping |= number in STOPPING
        if self._early_signals is None:
            self._channel.send("signal", number)
        else:
            self._early_signals.append(number)

    def run(
        self,
        command: Sequence[str],
        environment: Mapping[bytes, bytes],
        *,
        left_s: Callable[[], float],
        grace_s: float,
        on_lost: Callable[[], object],
    ) -> CommandResult:
        """Run a command. Its processes have ended when this returns or raises.

        Args:
            command: the program and its arguments.
            environment: all its variables.
            left_s: returns the time until it must get SIGTERM.
            grace_s: time between SIGTERM and SIGKILL.
            on_lost: is called when it has got this SIGTERM.
        """
        words = [os.fsencode(word).decode(BYTES_AS_TEXT) for word in command]
        variables = {name.decode(BYTES_AS_TEXT): value.decode(BYTES_AS_TEXT) for name, value in environment.items()}
        adopt_orphans(is_on=True)
        try:
            deadline = host_time() + left_s()
            self._channel.send("deadline", deadline)
            self._channel.send("start", [words, variables, grace_s])
            early, self._early_signals = self._early_signals, None
            for number in early or ():
                self._pass_on(number)
            return self._follow(deadline, left_s, grace_s, on_lost)
        except BaseException:
            self._kill_all()
            raise
        finally:
            adopt_orphans(is_on=False)

    def _follow(
        self, deadline: float, left_s: Callable[[], float], grace_s: float, on_lost: Callable[[], object]
    ) -> CommandResult:
        is_lost = has_leftovers = False
        give_up_at = math.inf
        while self._channel.is_open and host_time() < give_up_at:
            for message in self._channel.receive(POLL_S):
                match message:
                    case ["started", pid, started]:
                        self._started = [ProcessRef(pid=pid, started=started)]
                    case ["lost"]:
                        is_lost = True
                        on_lost()
                    case ["failed", errno]:
                        return CommandResult(errno=errno)
                    case ["leftovers"]:
                        has_leftovers = True
                    case ["ended", status]:
                        return CommandResult(status=status, is_lost=is_lost, has_leftovers=has_leftovers)
            if give_up_at == math.inf:
                now = host_time()  # First, so that a pause between these two lines makes the deadline earlier.
                left = left_s()
                if left <= 0:
                    self._channel.send("deadline", min(deadline, now))
                    # Unlike the guard, `_kill_all` does not spare the daemons of a script, so it waits longer.
                    give_up_at = now + (grace_s if self._is_service else 2 * grace_s)
                elif now + left > deadline + POLL_S:
                    deadline = now + left
                    self._channel.send("deadline", deadline)
        self._kill_all()
        if give_up_at < math.inf and not is_lost:
            is_lost = True
            on_lost()
        return CommandResult(status=-signal.SIGKILL, is_lost=is_lost)

    def _kill_all(self) -> None:
        """Kill the guard and all processes of the command, and wait for their end."""
        own = ProcessRef.of(os.getpid())
        while True:
            found = set(families_of([own, *self._started])) - {own, *families_of(self._earlier_children)}
            if not any(process.alive for process in found):
                break
            signal_all(found, signal.SIGKILL)
            time.sleep(POLL_S)
        for process in found:
            if process.pid != self._process.pid:
                exit_status(process.pid)


def _spawn(*, is_service: bool, is_mixed: bool) -> tuple[subprocess.Popen[bytes], Channel]:
    """Start the guard. Its command line does not name raftkv, so that `pkill -9 -f raftkv` leaves it to do its work."""
    ours, theirs = socket.socketpair()
    with theirs:  # After `2>&-`, it can have the number of stderr, which the command would inherit.
        descriptor = fcntl.fcntl(theirs, fcntl.F_DUPFD_CLOEXEC, 3)
    line = [os.path.realpath(sys.executable), "-I", "-S", "-", NAME]
    path = str(Path(__file__).parents[3])
    options = {"is_service": is_service, "is_mixed": is_mixed}
    program = _PROGRAM.format(path=path, descriptor=descriptor, options=options)
    before = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    try:
        process = subprocess.Popen(  # noqa: S603 - constant
            line, stdin=subprocess.PIPE, pass_fds=[descriptor], start_new_session=is_service
        )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        os.close(descriptor)
    assert process.stdin is not None
    with process.stdin:
        process.stdin.write(program.encode())
    return process, Channel(ours)
