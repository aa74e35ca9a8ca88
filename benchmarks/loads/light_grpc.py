"""A gRPC connection that needs a few microseconds per unary call, for loads that share their host with the nodes.

h2load is as cheap, but repeats one request, waits for responses, and cannot see gRPC's status. The connection of
`raftkv.net.http2` checks every frame of its peer, which takes several times as long. This one trusts the server, and
implements neither TLS nor messages above `MESSAGE_BYTES_MAX`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, Generic, TypeVar, cast

from google.protobuf.message import Message

from raftkv.errors import Code
from raftkv.net.grpc_messages import PREFIX_BYTES, framed
from raftkv.net.grpc_status import CallEnded, End, end_by_reset, end_in_headers
from raftkv.net.http2 import frames
from raftkv.net.http2.frames import DATA, END_HEADERS, END_STREAM, HEAD_BYTES, HEADERS, Setting
from raftkv.net.http2.hpack import STATIC, Decoder, Field
from raftkv.pb.services import method_at

Token = TypeVar("Token")

DEADLINE_S: Final = 5.0
"""Deadline of every call, as in etcdctl."""
MESSAGE_BYTES_MAX: Final = 24_000
"""Less than half of HTTP/2's initial window, so that a server always restores enough of the window for a message."""
_FRAME_BYTES: Final = frames.PAYLOAD_BYTES_DEFAULT
_WINDOW_BYTES: Final = 1 << 30
_LOST: Final = End(Code.UNAVAILABLE, "the connection ended")
_end_in_headers = lru_cache(maxsize=256)(end_in_headers)


class LightConnection(asyncio.Protocol, Generic[Token]):
    """One connection. The caller identifies each call by a token of its choice.

    Args:
        on_progress: called whenever data has arrived, with the token, status and response of each call that has ended.

    Attributes:
        calls: tokens of the calls in progress, by stream.
    """

    def __init__(
        self,
        endpoint: str,
        on_progress: Callable[[list[tuple[Token, End, bytes]]], None],
        *,
        deadline_s: float = DEADLINE_S,
    ) -> None:
        self.endpoint = endpoint
        self._deadline_s = deadline_s
        self.calls: dict[int, Token] = {}
        self.is_open = False
        self._on_progress = on_progress
        self._transport: asyncio.Transport
        self._bodies: dict[int, bytes] = {}
        self._decoder = Decoder(list_bytes_max=1 << 16)
        self._sent_fields: list[Field] = []
        """The server's dynamic table of HPACK, oldest first. A client uses too few fields to fill it."""
        self._header_blocks: dict[str, bytes] = {}
        self._outgoing: list[bytes] = []
        self._incomplete = b""
        self._stream = -1
        self._streams_max = frames.WINDOW_LIMIT
        self._send_window = frames.WINDOW_DEFAULT
        self._received_bytes = 0

    async def open(self) -> None:
        """Connect, or raise OSError."""
        host, _, port = self.endpoint.rpartition(":")
        await asyncio.get_running_loop().create_connection(lambda: self, host, int(port))

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self._transport.abort()

    def has_room(self) -> bool:
        """Return whether the server's flow control and its limit of streams allow another call."""
        return self._send_window >= MESSAGE_BYTES_MAX and len(self.calls) < self._streams_max and self.is_open

    def begin(self, path: str, message: bytes, token: Token) -> None:
        """Add a call to the data that `flush` sends."""
        block = self._header_blocks.get(path) or self._header_block(path)
        self._stream = stream = self._stream + 2
        self.calls[stream] = token
        body, pack = framed(message), frames.head.pack
        size = len(body)
        assert size <= MESSAGE_BYTES_MAX, size
        self._send_window -= size
        self._outgoing += (pack(0, len(block), HEADERS, END_HEADERS, stream), block)
        if size > _FRAME_BYTES:
            self._outgoing.append(frames.frame(DATA, 0, stream, body[:_FRAME_BYTES]))
            body, size = body[_FRAME_BYTES:], size - _FRAME_BYTES
        self._outgoing += (pack(size >> 8, size & 0xFF, DATA, END_STREAM, stream), body)

    def flush(self) -> None:
        if self._outgoing and self.is_open:
            self._transport.write(b"".join(self._outgoing))
            self._outgoing.clear()

    def discard_received(self) -> int:
        """Drop the data that unfinished calls have received, such as the events of a watch. Returns its size."""
        size = sum(map(len, self._bodies.values()))
        self._bodies.clear()
        return size

    def _header_block(self, path: str) -> bytes:
        """Encode the headers of a call. As in gRPC's own clients, a field that was sent before takes one byte."""
        fields = [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":authority", self.endpoint.encode()),
            (b":path", path.encode()),
            (b"te", b"trailers"),
            (b"content-type", b"application/grpc"),
            (b"grpc-timeout", b"%dm" % round(self._deadline_s * 1000)),
        ]
        block, sent = b"", self._sent_fields
        for name, value in fields:
            if (name, value) in sent:
                block += bytes([0x80 | (len(STATIC) + len(sent) - sent.index((name, value)))])
            else:
                block += b"\x40%c%b%c%b" % (len(name), name, len(value), value)
                sent.append((name, value))
                self._header_blocks.clear()  # A new field changes the index of all others.
        if len(block) == len(fields):
            self._header_blocks[path] = block
        return block

    # Called by the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport, self.is_open = cast("asyncio.Transport", transport), True
        settings = frames.settings({Setting.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        self._transport.write(frames.PREFACE + settings + frames.window_update(0, _WINDOW_BYTES))

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_open = False
        calls, self.calls = self.calls, {}
        self._on_progress([(token, _LOST, b"") for token in calls.values()])

    def data_received(self, data: bytes) -> None:
        data = self._incomplete + data
        unpack, decode, calls, bodies = frames.head.unpack_from, self._decoder.decode, self.calls, self._bodies
        ended, position, size = [], 0, len(data)
        while size - position >= HEAD_BYTES:
            high, low, kind, flags, stream = unpack(data, position)
            start = position + HEAD_BYTES
            after = start + (high << 8 | low)
            if after > size:
                break
            payload, position = data[start:after], after
            if kind == HEADERS:
                fields = decode(payload)
                if flags & END_STREAM:
                    end = _end_in_headers(fields) or End(Code.INTERNAL, "the call ended without a status")
                    ended.append((calls.pop(stream), end, bodies.pop(stream, b"")[PREFIX_BYTES:]))
            elif kind == DATA:
                bodies[stream] = bodies.get(stream, b"") + payload
                self._received_bytes += after - start
            elif kind == frames.RST_STREAM and stream in calls:
                bodies.pop(stream, None)
                ended.append((calls.pop(stream), end_by_reset(frames.number.unpack(payload)[0]), b""))
            elif not stream:
                self._control(kind, flags, payload)
        self._incomplete = data[position:]
        if 2 * self._received_bytes > _WINDOW_BYTES:
            self._outgoing.append(frames.window_update(0, self._received_bytes))
            self._received_bytes = 0
        self._on_progress(ended)
        self.flush()

    def _control(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == frames.WINDOW_UPDATE:
            self._send_window += frames.number.unpack(payload)[0]
        elif kind == frames.PING and not flags & frames.ACK:
            self._outgoing.append(frames.frame(kind, frames.ACK, 0, payload))
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            settings = dict(frames.setting.iter_unpack(payload))
            self._streams_max = settings.get(Setting.MAX_CONCURRENT_STREAMS, self._streams_max)
            self._outgoing.append(frames.frame(kind, frames.ACK, 0))
        elif kind == frames.GOAWAY:
            self.close()


class LightCaller:
    """Makes one call at a time at one node, without retries. It connects when it has no connection."""

    def __init__(self, endpoint: str) -> None:
        self._connection: LightConnection[asyncio.Future[tuple[End, bytes]]] = LightConnection(endpoint, _resolve)

    async def call(self, path: str, request: Message) -> Any:
        """Return the response, or raise CallEnded. A streaming method must respond with exactly one message."""
        future: asyncio.Future[tuple[End, bytes]] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(DEADLINE_S):
                if not self._connection.is_open:
                    self._connection = LightConnection(self._connection.endpoint, _resolve)
                    await self._connection.open()
                self._connection.begin(path, request.SerializeToString(), future)
                self._connection.flush()
                end, body = await future
        except TimeoutError:
            self.close()
            raise CallEnded(End(Code.DEADLINE_EXCEEDED, "no response in time")) from None
        except OSError as error:
            raise CallEnded(End(Code.UNAVAILABLE, f"cannot connect: {error.strerror}")) from None
        if end.code is not Code.OK:
            raise CallEnded(end)
        return method_at(path).response_type.FromString(body)

    def close(self) -> None:
        self._connection.close()


def _resolve(ended: list[tuple[asyncio.Future[tuple[End, bytes]], End, bytes]]) -> None:
    for future, end, body in ended:
        if not future.cancelled():
            future.set_result((end, body))
