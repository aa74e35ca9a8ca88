"""The server's side of one TLS handshake, whose steps wait for a `TimePerIteration`.

    during the handshake   socket ─► `_Gate` ─► pacer ─► the event loop's TLS
    afterwards             socket ─────────────────────► the event loop's TLS ─► the protocol

This *pacer* limits the time for handshakes in one iteration of the event loop. Only data that has arrived waits for it,
so a silent or slow client delays no other one.

The pacer measures each step, so the gate must run it. The only way to pass data to uvloop's TLS is `get_buffer`, which
uvloop keeps for its own tests. Run tests/net/listeners and tests/tls with a new version before pyproject.toml allows it.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Final, cast

from raftkv.net.listeners.time_per_iteration import TimePerIteration

HANDSHAKE_RECORD: Final = b"\x16"
"""The first byte from a client that uses TLS (RFC 8446 §5.1)."""


async def shake_hands(
    connection: socket.socket,
    context: ssl.SSLContext,
    make_protocol: Callable[[], asyncio.Protocol],
    pacer: TimePerIteration,
    *,
    timeout_s: float,
) -> None:
    """Like `loop.connect_accepted_socket` with TLS. Raises OSError if the handshake fails."""
    loop = asyncio.get_running_loop()
    gate, early = _Gate(connection, pacer), _EarlyData()
    plain, _ = await loop.connect_accepted_socket(lambda: gate, connection)
    if plain.is_closing():
        raise ConnectionResetError
    loop.call_soon(gate.step_in)  # It runs after `start_tls` has replaced the protocol, and before any data is read.
    try:
        secure = await loop.start_tls(plain, early, context, server_side=True, ssl_handshake_timeout=timeout_s)
    except BaseException:
        plain.close()
        raise
    if secure is None or gate.is_lost:
        raise ConnectionResetError
    protocol = make_protocol()
    secure.set_protocol(protocol)
    protocol.connection_made(secure)
    if early.data:
        protocol.data_received(early.data)
    gate.step_out()


class _EarlyData(asyncio.Protocol):
    """Keeps a request that arrives with the end of the handshake. asyncio delivers it before `start_tls` returns."""

    data = b""

    def data_received(self, data: bytes) -> None:
        self.data += data


class _Gate(asyncio.Protocol):
    """Passes the events of a socket to the event loop's TLS. While data waits for the pacer, nothing more is read."""

    def __init__(self, connection: socket.socket, pacer: TimePerIteration) -> None:
        self._socket = connection
        self._pacer = pacer
        self._tls: asyncio.BufferedProtocol | None = None
        self._waiting = b""
        self._is_first = True
        self.is_lost = False

    def step_in(self) -> None:
        """Insert this object between the socket and the protocol that `start_tls` has set."""
        if self._transport.is_closing():
            return
        self._tls = cast(asyncio.BufferedProtocol, self._transport.get_protocol())
        self._transport.set_protocol(self)
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._pacer.run, self._step)  # TLS has no transport until then.

    def step_out(self) -> None:
        """Connect the socket directly with TLS, because the handshake has ended."""
        assert self._tls is not None, "a handshake that has bypassed the gate"
        if not self._transport.is_closing():
            self._transport.set_protocol(self._tls)
            self._step()

    def _step(self) -> None:
        data, self._waiting = self._waiting, b""
        if not data or self._transport.is_closing():
            return
        has_left = self._is_first and self._has_left()
        self._is_first = False
        # A client that has given up costs no signature. Other data is cheap, and TLS names what is wrong with it.
        if not (has_left and data.startswith(HANDSHAKE_RECORD)):
            self._feed(data)
        if has_left:
            self._transport.close()
        else:
            self._transport.resume_reading()

    def _has_left(self) -> bool:
        try:
            return not self._socket.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            return False
        except OSError:
            return True

    def _feed(self, data: bytes) -> None:
        assert self._tls is not None, "data for TLS before `start_tls`"
        while data and not self._transport.is_closing():
            buffer = memoryview(self._tls.get_buffer(len(data)))
            size = min(len(data), len(buffer))
            buffer[:size] = data[:size]
            self._tls.buffer_updated(size)
            data = data[size:]

    # Events of the socket ---------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._transport.pause_reading()
        is_queued = bool(self._waiting)
        self._waiting += data
        if self._tls is not None and not is_queued:
            self._pacer.run(self._step)

    def eof_received(self) -> bool:
        """`start_tls` resumes reading, so the end can follow the first data while that waits. `_step` then closes."""
        return bool(self._waiting)

    def connection_lost(self, error: Exception | None) -> None:
        self.is_lost = True
        if self._tls is not None:
            self._tls.connection_lost(error or ConnectionResetError())

    def pause_writing(self) -> None:
        if self._tls is not None:
            self._tls.pause_writing()

    def resume_writing(self) -> None:
        if self._tls is not None:
            self._tls.resume_writing()
