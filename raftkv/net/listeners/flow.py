"""Flow control between an HTTP/1 connection and the handler of its requests, in both directions."""

from __future__ import annotations

import asyncio

AHEAD_BYTES_MAX = 64 * 1024
"""The server stops reading from the socket while more bytes than this wait for the handler. One read can exceed the
limit.
"""

PIECE_BYTES = 1 << 20
"""Maximum size of one write. With TLS, asyncio accepts any size, and reports a full buffer only at the next write."""


class Flow:
    """Buffers the data between a connection and the task that handles its requests.

    Attributes:
        unread_bytes: size of the response data that the client has not received yet.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._arrived = asyncio.Event()
        self._has_room = asyncio.Event()
        self._has_room.set()
        self.received = bytearray()
        """Received data that the handler has not read yet."""
        self.unread_bytes = 0

    def add(self, data: bytes) -> None:
        """Add data from the client to the buffer."""
        self.received += data
        self._arrived.set()
        if len(self.received) > AHEAD_BYTES_MAX:
            self._transport.pause_reading()

    def take(self, count: int | None = None) -> bytes:
        """Remove and return the first `count` bytes of the received data, or all received data if `count` is None."""
        taken = bytes(self.received[:count])
        del self.received[:count]
        self._mark()
        return taken

    def give_back(self, data: bytes) -> None:
        """Insert unused data at the start of the receive buffer, so that the next read returns this data again."""
        self.received[:0] = data
        self._mark()

    def _mark(self) -> None:
        if not self.received:
            self._arrived.clear()
        else:
            self._arrived.set()
        if len(self.received) <= AHEAD_BYTES_MAX:
            self._transport.resume_reading()

    async def arrival(self) -> None:
        """Wait until the client has sent data that the handler has not read yet."""
        await self._arrived.wait()

    def write(self, data: bytes) -> None:
        """Send data. Data for a client that has disconnected is discarded."""
        if data and not self._transport.is_closing():
            self._transport.write(data)

    async def send(self, *parts: bytes) -> None:
        """Send data no faster than the client reads it. Other tasks can run between two pieces. Returns when the client
        has received most of the data.
        """
        left = sum(map(len, parts))
        if left <= PIECE_BYTES:
            parts = (b"".join(parts),)
        for part in parts:
            for start in range(0, len(part), PIECE_BYTES):
                piece = part[start : start + PIECE_BYTES]
                self.unread_bytes = left
                left -= len(piece)
                self.write(piece)
                await self.room()
                if left:
                    await asyncio.sleep(0)
        self.unread_bytes = 0

    def hold(self) -> None:
        """Make the handler wait before it sends more data, because the client reads too slowly."""
        self._has_room.clear()

    def go_on(self) -> None:
        """Let the handler send data again, because the client has read enough of the earlier data."""
        self._has_room.set()

    async def room(self) -> None:
        """Wait until the client has received most of the written data."""
        await self._has_room.wait()
