"""Peers that send arbitrary frames."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import hpack
from hyperframe.frame import DataFrame, Frame, HeadersFrame, SettingsFrame

from raftkv.net.http2 import Limits
from raftkv.net.http2.frames import PREFACE
from tests.net.http2.asking import ASK, Client, Question
from tests.net.http2.serving import Server

LIMITS = Limits(streams=5, stream_window_bytes=70_000, window_bytes=100_000, frame_bytes=1 << 16, header_bytes=1 << 12)
WHOLE = ["END_HEADERS", "END_STREAM"]


def block(*fields: tuple[str, str]) -> bytes:
    """A header block without references to earlier ones."""
    return b"".join(hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*field)]) for field in fields)


BLOCK = block((":method", "POST"), (":path", "/"), (":scheme", "http"))


def headers(number: int, flags: Sequence[str] = ("END_HEADERS",), data: bytes = BLOCK) -> HeadersFrame:
    return HeadersFrame(number, data, flags=flags)


def data(number: int, size: int = 1, flags: Sequence[str] = ()) -> DataFrame:
    return DataFrame(number, bytes(size), flags=flags)


def raw(kind: int, number: int, payload: bytes = b"", flags: int = 0) -> bytes:
    """A frame that no library creates."""
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + number.to_bytes(4, "big") + payload


def setting(identifier: int, value: int) -> bytes:
    """A SETTINGS frame with any value. hyperframe 6.2 refuses to create invalid ones."""
    return raw(4, 0, identifier.to_bytes(2, "big") + value.to_bytes(4, "big"))


def bytes_of(frames: Sequence[Frame | bytes]) -> Iterator[bytes]:
    for frame in frames:
        yield frame if isinstance(frame, bytes) else frame.serialize()


def frames_of(said: bytes) -> Iterator[Any]:
    position = 0
    while position < len(said):
        frame, size = Frame.parse_frame_header(memoryview(said[position : position + 9]))
        frame.parse_body(memoryview(said[position + 9 : position + 9 + size]))
        yield frame
        position += 9 + size


class Peer:
    """A client of the HTTP/2 server."""

    def __init__(self, limits: Limits = LIMITS, **options: Any) -> None:
        self.server = Server(limits, **options)
        self.server.connection.receive(PREFACE + SettingsFrame(0).serialize())
        self.server.take()

    def say(self, *frames: Frame | bytes) -> list[Any]:
        """Send frames and return the response frames."""
        for data in bytes_of(frames):
            self.server.connection.receive(data)
        return self.received()

    def received(self) -> list[Any]:
        return list(frames_of(self.server.take()))


class RawServer:
    """A server of the HTTP/2 client, which has sent a request on stream 1."""

    def __init__(self, limits: Limits = LIMITS) -> None:
        self.client = Client(limits)
        self.client.connection.receive(SettingsFrame(0).serialize())
        self.question = self.client.connection.send_request(Question, ASK)
        self.client.take()

    def say(self, *frames: Frame | bytes) -> list[Any]:
        """Send frames and return the response frames."""
        for data in bytes_of(frames):
            self.client.connection.receive(data)
        return self.received()

    def received(self) -> list[Any]:
        return list(frames_of(self.client.take()))
