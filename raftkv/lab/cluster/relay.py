"""Forwards data between two sockets of the proxy, with a rule for each direction."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol, cast

from raftkv.lab.cluster.links import Mode, Rule

# Maximum number of bytes that the proxy holds for a slow or delayed receiver. If the proxy holds more bytes, it stops
# reading, and the sender waits as with a full TCP window.
HELD_BYTES_MAX = 4 * 1024 * 1024
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)  # This value of SO_LINGER resets the connection on close.


class Rulebook(Protocol):
    """The interface through which the two sockets of a connection use their link."""

    def rule(self, *, towards_target: bool) -> Rule:
        """Return the current rule for one direction of the link."""

    def target_lost(self) -> None:
        """Handle the loss of a connection to the target node, before the connecting node notices it."""


class Side(asyncio.Protocol):
    """One of the two sockets of a forwarded connection. It passes received data to the other socket, as the rule for
    this direction allows.

    Invariant: ``_held`` has all data that was received but not forwarded, in order. Each chunk has the earliest time at
    which it may be forwarded.
    """

    def __init__(
        self, *, on_made: Callable[[Side], None] | None = None, on_lost: Callable[[Side], None] | None = None
    ) -> None:
        self._on_made = on_made
        self._on_lost = on_lost
        self._transport: asyncio.Transport | None = None
        self._other: Side | None = None
        self._link: Rulebook | None = None
        self._towards_target = False
        self._held: deque[tuple[float, bytes | None]] = deque()  # None in place of data marks the end of the stream.
        self._held_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self._reading = True
        self._other_is_full = False
        self._ended = False
        self.lost = False

    @property
    def peer_port(self) -> int:
        """The port at the other end of this socket's connection."""
        assert self._transport is not None, "used before the connection was made"
        port: int = self._transport.get_extra_info("peername")[1]
        return port

    # Called by asyncio

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._read(wanted=False)  # Read nothing until the other socket is connected.
        if self._on_made is not None:
            self._on_made(self)

    def data_received(self, data: bytes) -> None:
        self._hold(data)

    def eof_received(self) -> bool:
        self._hold(None)
        return True  # Keep the socket open for data in the other direction.

    def pause_writing(self) -> None:
        if self._other is not None:
            self._other.receiver_is_full(full=True)

    def resume_writing(self) -> None:
        if self._other is not None:
            self._other.receiver_is_full(full=False)

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        if self._timer is not None:
            self._timer.cancel()
        if self._on_lost is not None:
            self._on_lost(self)
        # After a normal close, nothing remains to be done, because the end of the stream was already forwarded. A reset
        # is forwarded at once, before any data that is still held back.
        if exc is not None and self._other is not None and not self._other.lost:
            self._tell_link()
            self._other.abort()

    # Called by the link

    def join(self, other: Side, link: Rulebook, *, towards_target: bool) -> None:
        """From now on, forward the data that this socket receives to ``other``."""
        self._other = other
        self._link = link
        self._towards_target = towards_target
        self._pass_on()

    def rule_changed(self) -> None:
        """Apply a changed rule to the data of this socket."""
        self._pass_on()

    def receiver_is_full(self, *, full: bool) -> None:
        self._other_is_full = full
        self._pass_on()

    def write(self, data: bytes) -> None:
        """Send data through this socket."""
        if self._transport is not None and not self.lost:
            self._transport.write(data)

    def finish(self, *, close: bool) -> None:
        """Send no more data through this socket. If ``close`` is set, also stop receiving data through this socket."""
        if self._transport is None or self.lost:
            return
        if close:
            self._transport.close()
        elif self._transport.can_write_eof():
            self._transport.write_eof()

    def abort(self) -> None:
        """Reset the connection."""
        if self._transport is None or self.lost:
            return
        with suppress(OSError):  # The peer might have closed the connection.
            self._transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        self._transport.abort()

    # One direction

    def _hold(self, data: bytes | None) -> None:
        # The event loop uvloop might deliver data that it read before reading was paused, so data can arrive before the
        # other socket is connected.
        delay_s = 0.0 if self._link is None else self._link.rule(towards_target=self._towards_target).delay_s
        due = asyncio.get_running_loop().time() + delay_s
        if self._held:
            due = max(due, self._held[-1][0])  # If the delay becomes shorter, new data must still wait for older data.
        self._held.append((due, data))
        self._held_bytes += len(data or b"")
        self._pass_on()

    def _pass_on(self) -> None:
        """Forward the data whose delay has passed, read more if there is room, and set a timer for the rest."""
        if self._link is None or self._other is None or self.lost:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        cut = self._link.rule(towards_target=self._towards_target).mode is Mode.CUT
        loop = asyncio.get_running_loop()
        while self._held and not cut and not self._other_is_full and self._held[0][0] <= loop.time():
            self._deliver(self._held.popleft()[1])
        if self._held and not cut and not self._other_is_full:
            self._timer = loop.call_at(self._held[0][0], self._pass_on)
        self._read(wanted=not cut and not self._other_is_full and self._held_bytes < HELD_BYTES_MAX)

    def _deliver(self, data: bytes | None) -> None:
        assert self._other is not None
        if data is None:
            self._ended = True
            self._tell_link()
            self._other.finish(close=self._other._ended)
            if self._other._ended:
                self.finish(close=True)
        else:
            self._held_bytes -= len(data)
            self._other.write(data)

    def _tell_link(self) -> None:
        """Report the loss of the connection to the target, before the connection to the source is closed."""
        if self._link is not None and not self._towards_target:
            self._link.target_lost()

    def _read(self, *, wanted: bool) -> None:
        if self._transport is None or self.lost or wanted == self._reading:
            return
        self._reading = wanted
        if wanted:
            self._transport.resume_reading()
        else:
            self._transport.pause_reading()


def join(dialer: Side, target: Side, link: Rulebook) -> None:
    """Connect two sockets, so that data is forwarded between them under the rules of a link."""
    dialer.join(target, link, towards_target=True)
    target.join(dialer, link, towards_target=False)
