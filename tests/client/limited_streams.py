"""A proxy between a client and a server that allows few streams on a connection, and counts the open ones."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial

from raftkv.net.http2 import frames
from raftkv.net.http2.frames import HEAD_BYTES, PREFACE, Setting


class LimitedStreams:
    """The address of the proxy, and its counts.

    Attributes:
        open_max: the most streams that were open at once on one connection.
        connections: number of connections.
        opened: number of opened streams.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.address = ""
        self.open_max = self.connections = self.opened = 0


class _Streams:
    """The streams of one connection, with the sides that have not ended them yet."""

    def __init__(self, seen: LimitedStreams) -> None:
        self._seen = seen
        self._open: dict[int, set[str]] = {}

    def frame(self, side: str, kind: int, flags: int, number: int) -> None:
        if kind == frames.HEADERS and side == "client" and number not in self._open:
            self._open[number] = {"client", "server"}
            self._seen.opened += 1
            self._seen.open_max = max(self._seen.open_max, len(self._open))
        sides = self._open.get(number, set())
        if kind in (frames.HEADERS, frames.DATA) and flags & frames.END_STREAM:
            sides.discard(side)
        if kind == frames.RST_STREAM or not sides:
            self._open.pop(number, None)


@asynccontextmanager
async def proxy_with_stream_limit(address: str, limit: int) -> AsyncIterator[LimitedStreams]:
    """Forward to the server at `address`, with this limit of streams in its settings."""
    seen = LimitedStreams(limit)
    serving: set[asyncio.Task[None]] = set()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there, back = await asyncio.open_connection(*address.split(":"))
        streams = _Streams(seen)
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            back.write(await reader.readexactly(len(PREFACE)))
            ways = [
                asyncio.create_task(_forward(reader, back, partial(streams.frame, "client"), None)),
                asyncio.create_task(_forward(there, writer, partial(streams.frame, "server"), limit)),
            ]
            try:
                await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for way in ways:
                    way.cancel()
                await asyncio.gather(*ways, return_exceptions=True)
        await _closed(back)
        await _closed(writer)

    def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        seen.connections += 1
        serving.add(asyncio.create_task(forward(reader, writer)))

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    seen.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield seen
    finally:
        server.close()
        await asyncio.gather(*serving)


async def _closed(writer: asyncio.StreamWriter) -> None:
    writer.close()
    with suppress(ConnectionError):
        await writer.wait_closed()


async def _forward(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, look: Callable[[int, int, int], None], limit: int | None
) -> None:
    """Forward frame by frame, and add `limit` to the settings."""
    while True:
        head = await reader.readexactly(HEAD_BYTES)
        high, low, kind, flags, number = frames.head.unpack(head)
        payload = await reader.readexactly(high << 8 | low)
        look(kind, flags, number)
        if kind == frames.SETTINGS and not flags & frames.ACK and limit is not None:
            payload += frames.setting.pack(Setting.MAX_CONCURRENT_STREAMS, limit)
        writer.write(frames.frame(kind, flags, number, payload))
