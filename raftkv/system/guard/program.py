"""The guard's process: starts one command, passes signals on to it, and ends it at the wrapper's deadline.

The *wrapper* is its parent, which renews a lease; see `__init__.py`. `Command` explains the modes *script*, *service*
and *mixed*.
"""

from __future__ import annotations

import signal
import socket
from collections.abc import Iterator
from typing import Any

from raftkv.system.guard.channel import BYTES_AS_TEXT, SIGNALS, Channel, host_time, not_ignored
from raftkv.system.guard.command import Command
from raftkv.system.guard.orphans import adopt_orphans, rename

NAME = "lock-guard"
POLL_S = 0.05
_FIRST_POLL_S = 0.001
"""The interval doubles from here, so that a short command does not keep its lock for a whole `POLL_S`."""
_IDLE_S = 3600.0
SCRIPT_WINDOW_S = 0.5
SERVICE_WINDOW_S = 0.2
"""Time in which a signal that is meant for all processes reaches both the wrapper and the guard. It delays a
switchover, so it is shorter for a service.
"""


class Arrivals:
    """The signals that the wrapper or the guard has received lately.

    systemd and `timeout` signal all processes themselves, and a second signal would interrupt the command's cleanup.
    A signal that both have received has reached the command, too.
    """

    def __init__(self, window_s: float) -> None:
        self._window_s = window_s
        self._waiting: dict[int, tuple[float, set[str]]] = {}

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, number: int, receiver: str) -> None:
        _, receivers = self._waiting.setdefault(number, (host_time() + self._window_s, set()))
        receivers.add(receiver)

    def take_due(self) -> Iterator[tuple[signal.Signals, bool]]:
        """Yield each signal whose window has ended, and whether both have received it."""
        for number, (due_at, receivers) in list(self._waiting.items()):
            if host_time() >= due_at:
                del self._waiting[number]
                yield signal.Signals(number), len(receivers) > 1


def main(descriptor: int, *, is_service: bool, is_mixed: bool = False) -> None:
    """Serve the wrapper at the other end of a socket. `SIGNALS` are blocked when the process starts."""
    rename(NAME)  # A deployment script can run `killall python3`.
    channel = Channel(socket.socket(fileno=descriptor))
    arrivals = Arrivals(SERVICE_WINDOW_S if is_service else SCRIPT_WINDOW_S)
    command: Command | None = None

    def record(number: int, _frame: object) -> None:
        if command is not None:  # During its start, it might have missed the signal. Twice is safer than never.
            arrivals.add(number, "guard")

    for number in not_ignored():
        signal.signal(number, record)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # An inherited SIG_IGN would discard the exit status.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
    adopt_orphans(is_on=True)
    channel.send("ready")

    latest: dict[str, Any] = {}
    while channel.is_open and "start" not in latest:
        latest |= _receive(channel, arrivals, _IDLE_S)
    if not channel.is_open or host_time() >= latest["deadline"]:
        channel.send("lost")
        channel.send("ended", 0)
        return
    words, variables, grace_s = latest["start"]
    environment = {name.encode(BYTES_AS_TEXT): value.encode(BYTES_AS_TEXT) for name, value in variables.items()}
    line = [word.encode(BYTES_AS_TEXT) for word in words]
    try:
        command = Command(line, environment, is_service=is_service, is_mixed=is_mixed)
    except OSError as error:
        channel.send("failed", error.errno)
        return
    channel.send("started", command.first.pid, command.first.started)
    _supervise(command, channel, arrivals, latest["deadline"], grace_s, is_service=is_service)
    if command.has_leftovers:
        channel.send("leftovers")
    channel.send("ended", command.status)


def _receive(channel: Channel, arrivals: Arrivals, timeout_s: float) -> dict[str, Any]:
    """Record the wrapper's signals, and return its latest message of each other kind."""
    latest = {}
    for kind, value in channel.receive(timeout_s):
        if kind == "signal":
            arrivals.add(value, "wrapper")
        else:
            latest[kind] = value
    return latest


def _supervise(
    command: Command, channel: Channel, arrivals: Arrivals, deadline: float, grace_s: float, *, is_service: bool
) -> None:
    is_lost = False
    poll_s = _FIRST_POLL_S
    while not command.poll(may_be_stopping=bool(arrivals)):
        deadline = _receive(channel, arrivals, poll_s).get("deadline", deadline)
        poll_s = min(2 * poll_s, POLL_S)
        now = host_time()
        if not is_lost and (now >= deadline or not channel.is_open):
            is_lost = True
            command.end(min(now, deadline) + grace_s)  # After a pause of the host, a successor may already run.
            channel.send("lost")
        for number, has_arrived in arrivals.take_due():
            if is_service or number != signal.SIGINT:  # Only the terminal interrupts a script.
                command.pass_on(number, has_arrived=has_arrived)
