"""Closes connections: one with TLS as quickly as one without, and an unread one without leaving data in the kernel.

With TLS, asyncio waits up to half a minute for the client to close its side of the TLS session, which gRPC clients do
not do. RFC 8446 §6.1 does not require either side to wait for the other. The server only needs to know that the client
has received all data.
"""

from __future__ import annotations

import asyncio
import fcntl
import struct
import termios
from contextlib import suppress
from socket import SO_LINGER, SOL_SOCKET
from typing import Any, Final

from raftkv.net.connecting import close_once

POLL_INTERVAL_S: Final = 0.02


def close(transport: asyncio.Transport) -> None:
    """Close the connection, but first wait until the client has received all data."""
    close_once(transport)
    if transport.get_extra_info("ssl_object") is not None:
        _check_soon(transport)


def discard_at_close(transport: asyncio.Transport) -> None:
    """Let the kernel reset the connection when it is closed. Otherwise, it would keep the unread data for a minute."""
    with suppress(OSError, ValueError):  # It is closed already.
        if (socket := transport.get_extra_info("socket")) is not None:
            socket.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack("ii", 1, 0))


def undelivered_bytes(transport: asyncio.Transport) -> int:
    """Return how much of the written data the client's host has not acknowledged."""
    try:
        return transport.get_write_buffer_size() + _unsent_in_kernel(transport.get_extra_info("socket"))
    except (OSError, ValueError):
        return transport.get_write_buffer_size()


def _unsent_in_kernel(socket: Any) -> int:
    return 0 if socket is None else int(struct.unpack("i", fcntl.ioctl(socket.fileno(), termios.TIOCOUTQ, bytes(4)))[0])


def _check_soon(transport: asyncio.Transport) -> None:
    """Check again after a short time, because the event loop might not have written the last data yet."""
    asyncio.get_running_loop().call_later(POLL_INTERVAL_S, _abort_when_taken, transport)


def _abort_when_taken(transport: asyncio.Transport) -> None:
    socket = transport.get_extra_info("socket")
    if socket is None:
        return  # The connection is closed already.
    try:
        unsent = _unsent_in_kernel(socket)
    except (OSError, ValueError):
        return
    if transport.get_write_buffer_size() or unsent:
        _check_soon(transport)
    else:
        transport.abort()
