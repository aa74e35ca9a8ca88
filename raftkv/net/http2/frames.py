"""Encodes HTTP/2 frames, and defines the limits that one side of a connection sets for the other side.

Source: RFC 9113 sections 4 and 6.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from struct import Struct
from typing import Final

from raftkv.net.http2.errors import FrameSizeError, ProtocolError

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The bytes with which every client begins an HTTP/2 connection."""

HEAD_BYTES: Final = 9
PAYLOAD_BYTES_DEFAULT: Final = 16_384
PAYLOAD_BYTES_LIMIT: Final = 2**24 - 1
WINDOW_DEFAULT: Final = 65_535
WINDOW_LIMIT: Final = 2**31 - 1

DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

ACK: Final = 0x1
END_STREAM: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
PRIORITIZED: Final = 0x20

head = Struct(">HBBBI")
"""Header of a frame, with the payload's length in two parts, the type, the flags and the stream identifier."""
_BEFORE_STREAM_BYTES: Final = 5
"""Size of the fields that precede the stream identifier in the header of a frame."""
_data_head = Struct(">IxI")
"""Header of a DATA frame without flags, with the payload's length times 256, and the stream identifier."""
setting = Struct(">HI")
number = Struct(">I")
two_numbers = Struct(">II")


class Setting(IntEnum):
    """Identifiers of the settings in a SETTINGS frame (RFC 9113 §6.5.2)."""

    HEADER_TABLE_SIZE = 1
    ENABLE_PUSH = 2
    MAX_CONCURRENT_STREAMS = 3
    INITIAL_WINDOW_SIZE = 4
    MAX_FRAME_SIZE = 5
    MAX_HEADER_LIST_SIZE = 6


@dataclass(frozen=True, kw_only=True, slots=True)
class Limits:
    """Limits that one side of an HTTP/2 connection sets for the other side.

    Attributes:
        streams: maximum number of open streams.
        stream_window_bytes: maximum size of unread data in one body.
        window_bytes: maximum size of unread data in all bodies together.
        frame_bytes: maximum payload of one frame.
        header_bytes: maximum size of one header list, and of its compressed block.
    """

    streams: int = 100_000
    stream_window_bytes: int = 1 << 20
    window_bytes: int = 16 << 20
    frame_bytes: int = 1 << 18
    header_bytes: int = 1 << 16


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Encode a frame."""
    size = len(payload)
    return head.pack(size >> 8, size & 0xFF, kind, flags, stream) + payload


def estimate_calls(received: bytes) -> int:
    """Count the gRPC calls that begin in unparsed data, which can start within a frame. A payload can add false ones."""
    return received.count(bytes((HEADERS, END_HEADERS, 0)))  # Then comes the highest byte of the stream identifier.


def data(stream: int, body: bytes, frame_bytes_max: int) -> bytes:
    """Put a part of a body into as many DATA frames as the peer's maximum frame size requires."""
    size = len(body)
    if size <= frame_bytes_max:
        return head.pack(size >> 8, size & 0xFF, DATA, 0, stream) + body
    view, parts = memoryview(body), list[bytes | memoryview]()
    for start in range(0, size, frame_bytes_max):
        payload = view[start : start + frame_bytes_max]
        parts += (head.pack(len(payload) >> 8, len(payload) & 0xFF, DATA, 0, stream), payload)
    return b"".join(parts)


def settings(values: dict[Setting, int]) -> bytes:
    return frame(SETTINGS, 0, 0, b"".join(setting.pack(name, value) for name, value in values.items()))


def window_update(stream: int, size: int) -> bytes:
    return frame(WINDOW_UPDATE, 0, stream, number.pack(size))


def reset(stream: int, code: int) -> bytes:
    return frame(RST_STREAM, 0, stream, number.pack(code))


def goaway(last_stream: int, code: int, text: str = "") -> bytes:
    return frame(GOAWAY, 0, 0, two_numbers.pack(last_stream, code) + text.encode())


def headers(stream: int, block: bytes, flags: int, frame_bytes_max: int) -> bytes:
    """Put a header block into a HEADERS frame, and what exceeds the peer's frame size into CONTINUATION frames."""
    if len(block) <= frame_bytes_max:
        return frame(HEADERS, flags | END_HEADERS, stream, block)
    pieces = [block[start : start + frame_bytes_max] for start in range(0, len(block), frame_bytes_max)]
    first, *between, last = pieces
    return b"".join(
        (
            frame(HEADERS, flags, stream, first),
            *(frame(CONTINUATION, 0, stream, piece) for piece in between),
            frame(CONTINUATION, END_HEADERS, stream, last),
        )
    )


class Envelope:
    """The encoded headers and trailers that many responses have in common. Each must fit into a frame of the default size."""

    __slots__ = ("_after", "_before", "headers", "trailers")

    def __init__(self, headers: bytes, trailers: bytes) -> None:
        assert max(len(headers), len(trailers)) <= PAYLOAD_BYTES_DEFAULT, f"{len(headers)} and {len(trailers)} bytes"
        self.headers = headers
        self.trailers = trailers
        self._before = frame(HEADERS, END_HEADERS, 0, headers)[:_BEFORE_STREAM_BYTES]
        self._after = frame(HEADERS, END_HEADERS | END_STREAM, 0, trailers)[:_BEFORE_STREAM_BYTES]

    def around(self, stream: int, body: bytes) -> bytes:
        """Encode a whole response as three frames: the headers, the body and the trailers."""
        name = number.pack(stream)
        data_head = _data_head.pack(len(body) << 8, stream)
        return b"".join((self._before, name, self.headers, data_head, body, self._after, name, self.trailers))


def unpadded(flags: int, payload: bytes) -> bytes:
    """Return the payload of a DATA or HEADERS frame without padding and priority.

    Raises:
        FrameSizeError: the frame is too short for the fields that its flags announce.
        ProtocolError: there is more padding than payload.
    """
    start = (1 if flags & PADDED else 0) + (5 if flags & PRIORITIZED else 0)
    if start > len(payload):
        raise FrameSizeError("the frame is too short for its flags")
    padding = payload[0] if flags & PADDED else 0
    if start + padding > len(payload):
        raise ProtocolError("more padding than payload")
    return payload[start : len(payload) - padding]
