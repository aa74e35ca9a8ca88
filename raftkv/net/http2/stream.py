"""One HTTP/2 stream. Servers and clients subclass `Stream` to receive the events of the connection."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.net.http2 import frames

if TYPE_CHECKING:
    from raftkv.net.http2.connection import Connection
    from raftkv.net.http2.errors import StreamError
    from raftkv.net.http2.hpack import Fields


class Stream:
    """One stream of an HTTP/2 connection.

    Attributes:
        number: the stream's identifier.
        window_change: difference between the peer's current flow-control window for this stream and the initial window,
            in bytes.
        unsent: data that waits until flow control and the socket allow it, or None if no data waits.
        content_due: remaining size of the received body according to its content-length, or None if unknown.
        has_response_headers: whether the final headers of the response have arrived, on the client's side.
        is_ended_by_peer: whether the peer has finished sending.
        is_ended_by_us: whether this side has finished sending.
        is_over: whether both sides have finished sending, or the stream was reset.
    """

    __slots__ = (
        "connection",
        "content_due",
        "has_response_headers",
        "is_ended_by_peer",
        "is_ended_by_us",
        "is_over",
        "last_fields",
        "number",
        "receive_window",
        "taken_bytes",
        "unsent",
        "window_change",
    )

    def __init__(self, connection: Connection, number: int) -> None:
        self.connection = connection
        self.number = number
        self.window_change = 0
        self.receive_window = connection.stream_window
        self.taken_bytes = 0
        self.unsent: bytearray | None = None
        self.last_fields: bytes | None = None
        """Encoded trailers to send after the data in `unsent`, or None if more data might follow."""
        self.content_due: int | None = None
        self.has_response_headers = False
        self.is_ended_by_peer = False
        self.is_ended_by_us = False
        self.is_over = False

    # Events from the connection ---------------------------------------------------------------------------------------

    def received(self, piece: bytes, is_last: bool) -> None:
        """Called with each part of the body, which can be empty. After processing it, call `taken` with its size."""
        raise NotImplementedError

    def on_response_headers(self, fields: Fields) -> None:
        """Called on the client's side when the final headers of the response, or its trailers, have arrived."""

    def lost(self) -> None:
        """Called when the peer has reset the stream, or when the connection has ended."""
        raise NotImplementedError

    def was_reset(self, code: int) -> None:
        """Called when the peer has reset the stream with this error code."""
        self.lost()

    def was_broken(self, error: StreamError) -> None:
        """Called when this side has reset the stream, because the peer has violated the protocol."""
        self.lost()

    def sent(self) -> None:
        """Called when all data that was waiting in this stream has been sent."""

    # For the owner ----------------------------------------------------------------------------------------------------

    def taken(self, size: int) -> None:
        """Record that `size` bytes of the body were processed, so that the peer may send `size` more bytes."""
        self.taken_bytes += size
        if 2 * self.taken_bytes < self.connection.stream_window or self.is_ended_by_peer or self.is_over:
            return
        self.receive_window += self.taken_bytes
        self.connection.write(frames.window_update(self.number, self.taken_bytes))
        self.taken_bytes = 0
