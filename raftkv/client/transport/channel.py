"""A connection to one server and the gRPC calls on it, with HTTP/2 on the event loop.

    Channel ──► Call, Call, …        one stream each: messages in both directions, and the status

The module `outcomes` decides whether a write may have been applied when its call has failed.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, cast

from raftkv.client.transport.interface import NO_SIGN_OF_LIFE
from raftkv.errors import Code, RequestError
from raftkv.net.client_tls import ClientTls
from raftkv.net.connect_reason import HUNG_UP, reason_for_client
from raftkv.net.connecting import close_once, first_to_accept, hand_to_loop, is_remote_address, resolved
from raftkv.net.endpoints import target_of
from raftkv.net.grpc_messages import Messages, framed
from raftkv.net.grpc_status import (
    CallEnded,
    End,
    NotConnected,
    end_by_reset,
    end_in_headers,
    request_headers,
    timeout_header,
)
from raftkv.net.http2 import Connection, ErrorCode, Http2Error, Limits, NotHttp2, Stream, StreamError
from raftkv.net.http2.hpack import Fields
from raftkv.net.lookup import is_ip_address
from raftkv.net.tcp_info import tcp_info

LIMITS: Final = Limits()
MESSAGE_BYTES_MAX: Final = 2**32
"""Maximum size of a response. It is huge, because rejecting a response would leave the outcome of a write unknown."""
ASK_AFTER_S: Final = 6.0
"""If calls are waiting and the server is silent for this long, send an HTTP/2 ping. Pings must be rare, because etcd
closes a connection with too many.
"""
SIGN_S: Final = 2.0
"""Time for the server to send anything after a ping."""
CLOSE_S: Final = 0.1
"""Time for an orderly close, before the connection is aborted."""
HEADERS_KEPT_MAX: Final = 100


class Call(Stream):
    """A `GrpcCall` (`interface.py`) on one HTTP/2 stream. `taken` returns flow-control credit to the server.

    Attributes:
        end: how the call ended; None while it is open.
    """

    __slots__ = (
        "_changed",
        "_channel",
        "_is_sign_of_life",
        "_messages",
        "_on_end",
        "_on_message",
        "_on_room",
        "_read",
        "_unread_bytes",
        "end",
    )

    def __init__(self, channel: Channel, connection: Connection, number: int, path: str) -> None:
        super().__init__(connection, number)
        self.end: End | None = None
        self._channel = channel
        self._is_sign_of_life = path not in NO_SIGN_OF_LIFE
        self._messages = Messages(MESSAGE_BYTES_MAX)
        self._read: deque[bytes] = deque()
        """Received messages that the caller has not read yet."""
        self._unread_bytes = 0
        self._changed = asyncio.Event()
        self._on_message: Callable[[bytes], None] | None = None
        self._on_end: Callable[[End], None] | None = None
        self._on_room: Callable[[], None] | None = None

    # Interface for the owner ------------------------------------------------------------------------------------------

    def listen(
        self, on_message: Callable[[bytes], None], on_end: Callable[[End], None], on_room: Callable[[], None]
    ) -> None:
        self._on_message, self._on_end, self._on_room = on_message, on_end, on_room

    async def read(self) -> bytes | None:
        while not self._read:
            if self.end is not None:
                if self.end.code is Code.OK:
                    return None
                raise CallEnded(self.end)
            self._changed.clear()
            await self._changed.wait()
        message = self._read.popleft()
        if not self._read:
            unread, self._unread_bytes = self._unread_bytes, 0
            self.taken(unread)
            self._channel.flush()
        return message

    @property
    def has_room(self) -> bool:
        return self.unsent is None

    def send_message(self, message: bytes) -> None:
        self.connection.send(self, framed(message))
        self._channel.flush()

    def finish(self) -> None:
        self.connection.end(self, None)
        self._channel.flush()

    def cancel(self) -> None:
        if self.end is None:
            self._end(End(Code.CANCELLED, "the client cancelled the call"), ErrorCode.CANCEL)

    def expire(self) -> None:
        """End the call, because its deadline has passed."""
        if self.end is None:
            self._end(End(Code.DEADLINE_EXCEEDED, "Deadline Exceeded"), ErrorCode.CANCEL)

    # Events of the connection -----------------------------------------------------------------------------------------

    def on_response_headers(self, fields: Fields) -> None:
        end = end_in_headers(fields)
        if end is not None:
            self._end(end, ErrorCode.CANCEL)

    def received(self, piece: bytes, is_last: bool) -> None:
        if self._is_sign_of_life:
            self._channel.answered_at = time.monotonic()
        try:
            messages = self._messages.cut(piece)
        except RequestError as error:
            self._end(End(error.code, error.message), ErrorCode.CANCEL)
            return
        if self._on_message is not None or not messages:
            self.taken(len(piece))
        else:
            self._unread_bytes += len(piece)
        if self._on_message is None:
            self._read += messages
            self._changed.set()
        else:
            for message in messages:
                self._on_message(message)
        if is_last:
            self._end(End(Code.INTERNAL, "the server ended the call without a status"), ErrorCode.CANCEL)

    def was_reset(self, code: int) -> None:
        self._end(end_by_reset(code))

    def was_broken(self, error: StreamError) -> None:
        self._end(End(Code.INTERNAL, f"the answer is malformed: {error}"))

    def lost(self) -> None:
        self._end(End(Code.UNAVAILABLE, self._channel.last_error))

    def sent(self) -> None:
        if self._on_room is not None:
            self._on_room()

    def _end(self, end: End, code: ErrorCode | None = None) -> None:
        """End the call. With `code`, reset the stream if the server might still send or expect data."""
        if self.end is not None:
            return
        self.end = end
        if code is not None:
            self.connection.settle(self, code)
            self._channel.flush()
        self._changed.set()
        if self._on_end is not None:
            self._on_end(end)


class Channel(asyncio.Protocol):
    """A `GrpcChannel` (`interface.py`) on one HTTP/2 connection.

    Attributes:
        last_error: why the connection has ended.
        is_kept: whether the client has no other connection. It then sends no pings, and never ends this one for silence.
    """

    def __init__(self, authority: str, *, is_secure: bool) -> None:
        """Create a channel with `connect`, not directly."""
        self._loop = asyncio.get_running_loop()
        self._authority, self._is_secure = authority, is_secure
        self._headers: dict[tuple[str, Sequence[tuple[str, str]]], bytes] = {}
        self._outgoing: list[bytes] = []
        self._is_open = False
        self._settings_received: asyncio.Future[None] = self._loop.create_future()
        """This future is completed when the HTTP/2 settings of the server have arrived."""
        self._gone: asyncio.Future[None] = self._loop.create_future()
        self._timer: asyncio.TimerHandle | None = None
        self.last_error = "the connection broke"
        self.answered_at = 0.0
        self.is_kept = False
        self._has_failed = False
        self.on_end: Callable[[], None] = lambda: None
        """Called at least once when the server accepts no further calls."""

    @classmethod
    async def connect(
        cls, address: str, tls: ClientTls | None, rotation: int = 0, lookup_wait_s: float | None = None
    ) -> Channel:
        """Connect to an endpoint from `parse_endpoints`, or raise NotConnected. The caller sets the time limit.

        The first `rotation` addresses of a host name are tried last. A rotation follows a dial without an answer, so
        it also selects small packets: the route might have dropped the large ones of a TLS handshake.
        The last argument is the time to wait for the name server before remembered addresses are used; see
        `lookup.known_addresses`.
        """
        target = target_of(address)
        loop = asyncio.get_running_loop()
        channel = cls(target.authority, is_secure=target.is_secure)
        try:
            security: dict[str, Any] = {}
            if target.is_secure:
                security = {"ssl": await (tls or ClientTls()).context_async(), "server_hostname": target.host}
            if target.path:
                await loop.create_unix_connection(lambda: channel, target.path, **security)
            elif is_ip_address(target.host) and not (rotation and is_remote_address(target.host)):
                await loop.create_connection(lambda: channel, target.host, target.port, **security)
            else:
                found = await resolved(target.host, target.port, lookup_wait_s)
                first = rotation % len(found)
                connected = await first_to_accept(found[first:] + found[:first], small_packets=rotation > 0)
                await hand_to_loop(connected, channel, **security)
            await channel._settings_received
        except (OSError, ValueError, NotConnected) as error:
            await _let_close()
            raise NotConnected(reason_for_client(error, tls, tls=target.is_secure)) from None
        except asyncio.CancelledError:
            # Do not wait for `connection_lost`: uvloop omits it if `create_connection` is cancelled in its last step.
            channel._abort()
            await _let_close()
            raise
        return channel

    @property
    def is_open(self) -> bool:
        return self._is_open and not self._connection.is_going_away

    @property
    def round_trip_s(self) -> float:
        return tcp_info(self._transport.get_extra_info("socket")).round_trip_s if self._is_open else 0.0

    @property
    def is_gone(self) -> bool:
        return self._gone.done()

    @property
    def has_room(self) -> bool:
        return self._is_open and self._connection.may_send_request

    def keep(self, *, is_kept: bool) -> None:
        self.is_kept = is_kept

    def call_at_end(self, function: Callable[[], None]) -> None:
        self.on_end = function

    def begin(self, path: str, *, metadata: Sequence[tuple[str, str]] = (), timeout: float | None = None) -> Call:
        call = self._begin(path, metadata, timeout)
        self.flush()
        return call

    def _begin(self, path: str, metadata: Sequence[tuple[str, str]], timeout: float | None) -> Call:
        known = path, metadata
        headers = self._headers.get(known)
        if headers is None:
            if len(self._headers) >= HEADERS_KEPT_MAX:  # Tokens change.
                self._headers.clear()
            fields = (("user-agent", "raftkv-python"), *metadata)
            headers = request_headers(self._authority, path, is_secure=self._is_secure, metadata=fields)
            self._headers[known] = headers
        headers += timeout_header(timeout)
        call = self._connection.send_request(lambda connection, number: Call(self, connection, number, path), headers)
        if self._timer is None:
            self._schedule_check()
        return call

    async def ask(
        self,
        path: str,
        message: bytes,
        timeout: float,
        *,
        metadata: Sequence[tuple[str, str]] = (),
        is_stream: bool = False,
    ) -> bytes:
        call = self._begin(path, metadata, timeout)
        timer = self._loop.call_later(timeout, call.expire)
        try:
            call.connection.send(call, framed(message))
            call.finish()
            answer = await call.read()
            if answer is None:
                raise CallEnded(End(Code.INTERNAL, "the server ended the call without an answer"))
            answers = [answer]
            # The server sends the status of a call after the last response, and this status might still be an error.
            while (answer := await call.read()) is not None:
                if not is_stream:
                    raise CallEnded(End(Code.INTERNAL, "the server gave more than one answer"))
                answers.append(answer)
            return b"".join(answers)
        finally:
            timer.cancel()
            call.cancel()

    async def close(self) -> None:
        self.last_error = "the client closed the connection"
        self._is_open = False
        if hasattr(self, "_transport"):
            self.flush()
            close_once(self._transport)
            if not self._gone.done():
                await asyncio.wait([self._gone], timeout=CLOSE_S)
            self._abort()
            await asyncio.wait([self._gone])

    def _abort(self) -> None:
        """Close the connection at once, without sending the remaining data."""
        self._is_open = False
        if hasattr(self, "_transport"):
            self._transport.abort()

    def flush(self) -> None:
        """Send buffered data."""
        if self._outgoing:
            data = b"".join(self._outgoing)
            self._outgoing.clear()
            if not self._transport.is_closing():
                self._transport.write(data)

    # Events of the event loop -----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._connection = Connection(self._outgoing.append, None, LIMITS, on_done=lambda: None)
        self._connection.on_incomplete = self._note_data  # On a narrow link, one frame can take seconds.
        self._connection.send_preface()
        self.flush()

    def _note_data(self) -> None:
        self.answered_at = time.monotonic()

    def data_received(self, data: bytes) -> None:
        try:
            self._connection.receive(data)
        except Http2Error as error:
            self._fail(str(error) if isinstance(error, NotHttp2) else f"the server broke HTTP/2: {error}")
            return
        self.flush()
        if self._connection.has_settings and not self._settings_received.done():
            self._is_open = True
            self._settings_received.set_result(None)
        if self._connection.is_going_away:
            self.on_end()

    def pause_writing(self) -> None:
        self._connection.pause()

    def resume_writing(self) -> None:
        self._connection.resume()
        self.flush()

    def connection_lost(self, error: Exception | None) -> None:
        self._is_open = False
        if self._timer is not None:
            self._timer.cancel()
        self._connection.lost()
        self.on_end()
        if not self._settings_received.done():
            known = NotConnected(self.last_error) if self._has_failed else None
            self._settings_received.set_exception(known or error or ConnectionResetError(HUNG_UP))
            self._settings_received.exception()  # Mark the exception as retrieved, so that asyncio does not log it.
        if not self._gone.done():
            self._gone.set_result(None)

    # Detection of silent servers --------------------------------------------------------------------------------------

    def _schedule_check(self) -> None:
        """As long as calls wait for responses, check at intervals whether the server still responds."""
        self._timer = None
        if self._connection.streams and self._is_open:
            self._timer = self._loop.call_later(ASK_AFTER_S, self._check_alive, self._connection.signs_of_life)

    def _check_alive(self, signs: int) -> None:
        if self._connection.streams and self._connection.signs_of_life == signs and not self.is_kept:
            self._connection.ping()
            self.flush()
            self._timer = self._loop.call_later(SIGN_S, self._give_up, signs)
        else:
            self._schedule_check()

    def _give_up(self, signs: int) -> None:
        if self._connection.signs_of_life == signs:
            self._fail("the server does not respond to a ping")
        else:
            self._schedule_check()

    def _fail(self, why: str) -> None:
        self.last_error = why
        self._has_failed = True
        self._is_open = False
        self.flush()
        self._transport.abort()


async def _let_close() -> None:
    """Let the event loop close the socket of a failed connection, before the program can stop the loop."""
    for _ in range(3):
        await asyncio.sleep(0)
