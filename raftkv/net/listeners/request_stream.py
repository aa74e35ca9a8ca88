"""The requests of a gRPC call to a method that takes a stream of requests."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator

from raftkv.net.grpc_messages import Compressed, Messages, decompressed
from raftkv.net.http2 import Stream


class RequestStream:
    """Cuts the body of an HTTP/2 stream into requests, and keeps them until the method reads them.

    The flow-control window of the HTTP/2 stream limits the size of the waiting requests. The client may send more only
    after the method has read all of them. This object does not store the HTTP/2 stream, because a reference cycle would
    keep the waiting requests in memory after the call has ended.

    Args:
        message_bytes_max: maximum size of a request.
        encoding: the compression that the client has announced.
    """

    def __init__(self, *, message_bytes_max: int, encoding: bytes) -> None:
        self._encoding = encoding
        self._messages = Messages(message_bytes_max, may_be_compressed=True)
        self._waiting: deque[bytes] = deque()
        self._unread_bytes = 0
        self._news: asyncio.Future[None] | None = None

    def add(self, stream: Stream, piece: bytes) -> None:
        """Add the next part of the body. An empty part only signals the end of the body.

        Raises:
            TooLarge: a request exceeds the limit.
        """
        if piece:
            self._waiting += self._messages.cut(piece)
            if self._waiting:
                self._unread_bytes += len(piece)
            else:
                stream.taken(len(piece))
        if self._news is not None and not self._news.done():
            self._news.set_result(None)

    async def each(self, stream: Stream) -> AsyncIterator[bytes]:
        """Yield the serialized requests until the client has finished sending.

        Raises:
            RequestError: a request cannot be decompressed.
        """
        loop, waiting = asyncio.get_running_loop(), self._waiting
        while True:
            while waiting:
                request = waiting.popleft()
                if isinstance(request, Compressed):
                    request = decompressed(request, self._encoding, self._messages.size_max)
                yield request
            if self._unread_bytes:
                unread, self._unread_bytes = self._unread_bytes, 0
                stream.taken(unread)
            if stream.is_ended_by_peer:
                return
            self._news = loop.create_future()
            await self._news
