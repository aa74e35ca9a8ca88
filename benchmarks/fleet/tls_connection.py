"""A gRPC connection with TLS and streams, of which one process can afford thousands. It trusts the server.

It uses the socket directly: asyncio's TLS needs large buffers, and cannot let handshakes wait for established
connections.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from raftkv.errors import Code
from raftkv.lab.cluster.ports import LOOPBACK
from raftkv.net.grpc_messages import PREFIX_BYTES, framed
from raftkv.net.grpc_status import End, end_by_reset, end_in_headers
from raftkv.net.http2 import frames
from raftkv.net.http2.errors import ErrorCode
from raftkv.net.http2.frames import ACK, DATA, END_HEADERS, END_STREAM, HEAD_BYTES, HEADERS, Setting
from raftkv.net.http2.hpack import FIELD_OVERHEAD_BYTES, STATIC, TABLE_BYTES_MAX, Decoder, Field

CONNECT_S: Final = 20.0
"""grpc-go's limit for the handshakes of one attempt."""
HANDSHAKES_PER_ITERATION: Final = 8
_WINDOW_BYTES: Final = 1 << 30
"""No run receives as much on a connection, so the client never needs to restore a window."""
_RECORD_BYTES: Final = 16_384
_LOST: Final = End(Code.UNAVAILABLE, "the connection ended")
_UNPROCESSED: Final = End(Code.UNAVAILABLE, "the connection is draining", was_refused=True)
_POST_HTTPS: Final = b"\x83\x87"
_COMMON_FIELDS: Final = (
    (b":authority", LOOPBACK.encode()),
    (b"content-type", b"application/grpc"),
    (b"user-agent", b"grpc-go/1.71.1"),
    (b"te", b"trailers"),
    (b"client-api-version", b"3.5"),
)
_end_in_headers = lru_cache(maxsize=256)(end_in_headers)


class Dialer:
    """The TLS settings of many clients, and the queue of their handshakes.

    Real clients do not wait for each other's handshakes, so only a few run in each iteration of the event loop. To save CPU
    time, the server's certificate is not checked. The curve is fixed, because OpenSSL's speed differs much by curve.
    """

    def __init__(self, files: Mapping[str, str]) -> None:
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname = False
        self.context.verify_mode = ssl.CERT_NONE
        self.context.set_ecdh_curve("prime256v1")
        self.context.set_alpn_protocols(["h2"])
        self.context.load_cert_chain(files["cert"], files["key"])
        self._steps: deque[Callable[[], None]] = deque()
        """At most one for each connection."""

    def enqueue(self, step: Callable[[], None]) -> None:
        if not self._steps:
            asyncio.get_running_loop().call_soon(self._run_some)
        self._steps.append(step)

    def _run_some(self) -> None:
        for _ in range(min(HANDSHAKES_PER_ITERATION, len(self._steps))):
            self._steps.popleft()()
        if self._steps:
            asyncio.get_running_loop().call_soon(self._run_some)


class _HeaderEncoder:
    """HPACK as in grpc-go, where a field that was sent before takes one byte, but without Huffman codes."""

    def __init__(self) -> None:
        self._table: list[Field] = []
        """The server's dynamic table, newest first. Its size limits it to fewer entries than one byte can address."""
        self._table_bytes = 0

    def encode(self, field: Field) -> bytes:
        if field in self._table:
            return bytes([0x80 | (len(STATIC) + 1 + self._table.index(field))])
        self._table.insert(0, field)
        self._table_bytes += self._size(field)
        # Entries that are forgotten early are merely sent again.
        while self._table_bytes > TABLE_BYTES_MAX // 2:
            self._table_bytes -= self._size(self._table.pop())
        return b"\x40" + b"".join(map(self._string, field))

    @staticmethod
    def _size(field: Field) -> int:
        return len(field[0]) + len(field[1]) + FIELD_OVERHEAD_BYTES

    @staticmethod
    def _string(text: bytes) -> bytes:
        assert len(text) < 255, text
        return bytes([len(text)] if len(text) < 127 else [127, len(text) - 127]) + text


@dataclass(slots=True)
class Stream:
    """A call in progress."""

    connection: TlsConnection
    number: int
    on_message: Callable[[bytes], None]
    ended: asyncio.Future[End]
    incomplete: bytes = b""

    def send(self, message: bytes) -> None:
        self.connection.write(frames.frame(DATA, 0, self.number, framed(message)))

    def cancel(self) -> None:
        if self.connection.end_stream(self.number, End(Code.CANCELLED, "the client has cancelled the call")):
            self.connection.write(frames.reset(self.number, ErrorCode.CANCEL))


class TlsConnection:
    """One connection. After a GOAWAY it takes no new calls, and closes when its last call has ended.

    Attributes:
        retired: set when it takes no more calls.
    """

    def __init__(self, dialer: Dialer) -> None:
        self.retired = asyncio.Event()
        self._dialer = dialer
        self._loop = asyncio.get_running_loop()
        self._socket: socket.socket = socket.socket()
        self._is_closed = False
        self._is_established: asyncio.Future[bool] = self._loop.create_future()
        self._streams: dict[int, Stream] = {}
        self._next_stream = 1
        self._encoder = _HeaderEncoder()
        self._decoder = Decoder(list_bytes_max=1 << 16)
        self._incomplete = b""
        self._is_pinging = False

    async def connect(self, port: int) -> bool:
        """Return whether the port has accepted the TCP connection."""
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            await asyncio.wait_for(self._loop.sock_connect(self._socket, (LOOPBACK, port)), CONNECT_S)
            self._socket = self._dialer.context.wrap_socket(self._socket, do_handshake_on_connect=False)
        except OSError:
            self.close()
        return not self._is_closed

    async def shake_hands(self) -> bool:
        """Return whether the server has completed TLS, and sent its settings."""
        self._dialer.enqueue(self._continue_handshake)
        timer = self._loop.call_later(CONNECT_S, self.close)
        try:
            return await self._is_established
        finally:
            timer.cancel()

    def begin(
        self, fields: list[Field], on_message: Callable[[bytes], None], *, request: bytes | None = None
    ) -> Stream:
        """Begin a call. With `request`, it is unary."""
        stream = Stream(self, self._next_stream, on_message, self._loop.create_future())
        self._next_stream += 2
        self._streams[stream.number] = stream
        path, *own = fields
        block = _POST_HTTPS + b"".join(map(self._encoder.encode, (path, *_COMMON_FIELDS, *own)))
        body = b"" if request is None else frames.frame(DATA, END_STREAM, stream.number, framed(request))
        self.write(frames.frame(HEADERS, END_HEADERS, stream.number, block) + body)
        return stream

    def end_stream(self, number: int, end: End) -> bool:
        """Return whether the stream was still open."""
        stream = self._streams.pop(number, None)
        if stream is None:
            return False
        if not stream.ended.cancelled():
            stream.ended.set_result(end)
        if self.retired.is_set() and not self._streams:
            self.close()
        return True

    def write(self, data: bytes) -> None:
        """Messages are so small and rare that the kernel's buffer always has room."""
        if self._is_closed:
            return
        try:
            self._socket.sendall(data)
        except OSError:
            self.close()

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        if self._socket.fileno() >= 0:  # A failed `wrap_socket` has closed it.
            self._loop.remove_reader(self._socket.fileno())
        self._socket.close()
        self.retired.set()
        if not self._is_established.done():
            self._is_established.set_result(False)
        for number in list(self._streams):
            self.end_stream(number, _LOST)

    def _queue_handshake(self) -> None:
        self._loop.remove_reader(self._socket.fileno())
        self._dialer.enqueue(self._continue_handshake)

    def _continue_handshake(self) -> None:
        if self._is_closed:
            return
        try:
            self._socket.do_handshake()
        except ssl.SSLWantReadError:
            self._loop.add_reader(self._socket.fileno(), self._queue_handshake)
        except OSError:
            self.close()
        else:
            self._loop.add_reader(self._socket.fileno(), self._read)
            settings = frames.settings({Setting.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
            self.write(frames.PREFACE + settings + frames.window_update(0, _WINDOW_BYTES))

    def _read(self) -> None:
        try:
            received = self._socket.recv(_RECORD_BYTES)  # A whole record, so that OpenSSL keeps nothing back.
        except ssl.SSLWantReadError:
            return
        except OSError:
            received = b""
        if not received:
            self.close()
            return
        data, position, replies = self._incomplete + received, 0, b""
        while len(data) - position >= HEAD_BYTES:
            high, low, kind, flags, number = frames.head.unpack_from(data, position)
            start = position + HEAD_BYTES
            after = start + (high << 8 | low)
            if after > len(data):
                break
            position = after
            if number:
                replies += self._on_stream_frame(kind, flags, number, data[start:after])
            else:
                replies += self._on_control_frame(kind, flags, data[start:after])
        self._incomplete = data[position:]
        if replies:
            self.write(replies)

    def _on_stream_frame(self, kind: int, flags: int, number: int, payload: bytes) -> bytes:
        """Return the reply."""
        if kind == HEADERS:
            fields = self._decoder.decode(payload)
            if flags & END_STREAM:
                self.end_stream(number, _end_in_headers(fields) or End(Code.INTERNAL, "the call has no status"))
        elif kind == frames.RST_STREAM:
            self.end_stream(number, end_by_reset(frames.number.unpack(payload)[0]))
        elif kind == DATA:
            if number in self._streams:
                _deliver(self._streams[number], payload)
            if not self._is_pinging:  # grpc-go estimates the bandwidth with a ping after data.
                self._is_pinging = True
                return frames.frame(frames.PING, 0, 0, bytes(8))
        return b""

    def _on_control_frame(self, kind: int, flags: int, payload: bytes) -> bytes:
        """Return the reply."""
        if kind == frames.PING:
            if not flags & ACK:
                return frames.frame(kind, ACK, 0, payload)
            self._is_pinging = False
        elif kind == frames.SETTINGS and not flags & ACK:
            if not self._is_established.done():
                self._is_established.set_result(True)
            return frames.frame(kind, ACK, 0)
        elif kind == frames.GOAWAY:
            (last,) = frames.number.unpack_from(payload)
            self.retired.set()
            for number in [number for number in self._streams if number > last]:
                self.end_stream(number, _UNPROCESSED)
            if not self._streams:
                self.close()
        return b""


def _deliver(stream: Stream, payload: bytes) -> None:
    data = stream.incomplete + payload
    while len(data) >= PREFIX_BYTES:
        end = PREFIX_BYTES + int.from_bytes(data[1:PREFIX_BYTES])
        if end > len(data):
            break
        stream.on_message(data[PREFIX_BYTES:end])
        data = data[end:]
    stream.incomplete = data
