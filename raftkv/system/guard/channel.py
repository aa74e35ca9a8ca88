"""The messages between a wrapper and its guard, and the clock of their deadlines.

The *wrapper* renews a lease. Its child, the *guard*, runs a command and ends it with that lease; see `__init__.py`.
"""

from __future__ import annotations

import json
import select
import signal
import socket
import time
from contextlib import suppress
from typing import Any

STOPPING = (signal.SIGTERM, signal.SIGINT)
SIGNALS = (*STOPPING, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
"""These are meant for the command, and end neither the wrapper nor the guard."""
BYTES_AS_TEXT = "latin-1"
_SEND_S = 1.0
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def host_time() -> float:
    """Return the seconds of a clock that all processes share, and that continues while the host is suspended."""
    return time.clock_gettime(_CLOCK)


def not_ignored() -> list[signal.Signals]:
    """Return those of `SIGNALS` that may get a handler. The command must inherit the SIG_IGN of `nohup`."""
    return [number for number in SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]


class Channel:
    """One end of a socket that carries lines of JSON. `is_open` is False once the other process is gone."""

    def __init__(self, end: socket.socket) -> None:
        self.is_open = True
        self._end = end
        self._unread = b""
        end.settimeout(_SEND_S)

    def send(self, *message: object) -> None:
        """Send a message. A process that lets the socket's buffer fill up counts as gone."""
        try:
            with suppress(ConnectionError):  # `receive` reports this, after the last messages.
                self._end.sendall(json.dumps(message).encode() + b"\n")
        except TimeoutError:
            self.is_open = False

    def receive(self, timeout_s: float) -> list[list[Any]]:
        """Wait for data, and return the complete messages."""
        poll = select.poll()
        if self.is_open:
            poll.register(self._end, select.POLLIN)
        if not poll.poll(1000 * timeout_s):
            return []
        try:
            data = self._end.recv(65536)
        except ConnectionResetError:
            data = b""
        self.is_open = bool(data)
        *lines, self._unread = (self._unread + data).split(b"\n")
        return [json.loads(line) for line in lines]

    def close(self) -> None:
        self._end.close()
