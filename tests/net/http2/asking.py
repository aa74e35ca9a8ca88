"""The client's side of a connection, with streams that a test can inspect."""

from __future__ import annotations

from raftkv.net.http2 import Connection, Limits, Stream, StreamError
from raftkv.net.http2.hpack import Fields, encode

ASK = encode([(b":method", b"POST"), (b":path", b"/p"), (b":scheme", b"http"), (b":authority", b"x")])


class Question(Stream):
    """A stream with everything received on it."""

    def __init__(self, connection: Connection, number: int) -> None:
        super().__init__(connection, number)
        self.headers: list[Fields] = []
        self.body = b""
        self.is_whole = False
        self.is_lost = False
        self.mistake = ""

    def on_response_headers(self, fields: Fields) -> None:
        self.headers.append(fields)

    def received(self, piece: bytes, is_last: bool) -> None:
        self.body += piece
        self.taken(len(piece))
        self.is_whole = is_last

    def lost(self) -> None:
        self.is_lost = True

    def was_broken(self, error: StreamError) -> None:
        self.mistake = str(error)


class Client:
    def __init__(self, limits: Limits | None = None) -> None:
        self.said = bytearray()
        self.connection = Connection(self.said.extend, None, limits or Limits(), on_done=lambda: None)
        self.connection.send_preface()

    def take(self) -> bytes:
        said = bytes(self.said)
        self.said.clear()
        return said
