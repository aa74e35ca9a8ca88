"""The server's side of a connection, with streams that a test can inspect, and only bytes between the two sides."""

from __future__ import annotations

from collections.abc import Callable

from raftkv.net.http2 import Connection, Limits, Stream
from raftkv.net.http2.fields import RequestHead
from raftkv.net.http2.frames import Envelope
from raftkv.net.http2.hpack import Fields, encode

HEADERS = encode([(b":status", b"200")])
TRAILERS = encode([(b"grpc-status", b"0")])


class Request(Stream):
    """The data received on a stream. Each piece counts as read at once, unless the test does that."""

    def __init__(self, connection: Connection, number: int, fields: Fields) -> None:
        super().__init__(connection, number)
        self.fields = fields
        self.body = b""
        self.is_whole = False
        self.is_lost = False

    def received(self, piece: bytes, is_last: bool) -> None:
        self.body += piece
        self.is_whole = is_last

    def lost(self) -> None:
        self.is_lost = True


class Server:
    """A connection with its requests and its output."""

    def __init__(
        self, limits: Limits | None = None, make: Callable[[Connection, int, Fields], Request] = Request
    ) -> None:
        self.requests: dict[int, Request] = {}
        self.said = bytearray()
        self.is_done = False
        self._make = make
        self.connection = Connection(self._write, self._accept, limits or Limits(), on_done=self._done)
        self.connection.send_preface()

    def _write(self, data: bytes) -> None:
        self.said += data

    def _accept(self, connection: Connection, number: int, head: RequestHead) -> Request:
        self.requests[number] = self._make(connection, number, head.fields)
        return self.requests[number]

    def _done(self) -> None:
        self.is_done = True

    def take(self) -> bytes:
        """The output since the last call."""
        said = bytes(self.said)
        self.said.clear()
        return said

    def answer(self, number: int, body: bytes = b"") -> None:
        """Send a complete response."""
        self.connection.send_response(self.requests[number], Envelope(HEADERS, TRAILERS), body)
