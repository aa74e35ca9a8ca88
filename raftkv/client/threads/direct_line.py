"""Sends a blocking call on the calling thread, if the client has no other call in progress.

    thread ─► DirectLine ═► the engine's current server ─► result
                  └─ anything but a result ─► Engine.take_over ─► error, or further attempts

Waking the event loop and being woken by it would cost more than the rest of the call. The thread cannot run the event
loop itself, because a signal handler may raise an exception at any step. This path, the *line*, therefore has its own
connection and its own session (`transport/session.py`), which it discards after such an exception. It makes only the
first attempt. The engine (`transport/engine.py`) chooses the server, logs in, interprets failures, and repeats
operations.
"""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from types import BuiltinFunctionType
from typing import Any, Final

from google.protobuf.message import DecodeError

from raftkv.client.operation import OPEN_SESSION, SIGNAL_CHECK_INTERVAL_S, Operation, ThreadWaiter, batch_request
from raftkv.client.transport.access import Access
from raftkv.client.transport.batch_stream import Answer, answer_in, failure_of_stream, numbered
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.login import is_token_expired
from raftkv.client.transport.operation_queue import InFlightCall
from raftkv.client.transport.outcomes import unreadable
from raftkv.client.transport.own_cluster import IDENTIFY
from raftkv.client.transport.session import Session
from raftkv.errors import Code, ConfigError
from raftkv.net.blocking_channel import Call, Channel
from raftkv.net.discovery import refusal_at_learned
from raftkv.net.grpc_status import CallEnded, End, NotConnected
from raftkv.pb import paths, store_pb2

CALLS_BEFORE: Final = 16
"""The line opens after this many lone calls, so that a client with few calls needs no second connection."""
CALLS_AFTER_FAILURE: Final = 1000
"""Further calls before the next attempt if the line cannot be opened."""
IDLE_S: Final = 5.0
"""After a longer pause, the connection is closed. It sends no pings, so a firewall might have dropped it."""
OPEN_S: Final = 0.25
"""Time limit for each step of opening: the lookup, the connection, its check, the stream, and the session."""
POLL_INTERVAL_S: Final = 2.0
"""Interval at which the event loop checks whether an open line is idle."""
LATE_STEP_S: Final = 0.01
"""Interval at which a thread that waits for a late response checks whether the engine's attempt has ended."""
REQUEST_BYTES_MAX: Final = 32 * 1024

HandOver = Callable[[InFlightCall, Answer | None], Callable[[], Any]]
"""Passes a call to `Engine.take_over`. Returns a function that waits for the response to its operation."""


class DirectLine:
    """A blocking stream of batches, which one thread at a time uses."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._user: dict[None, object] = {}
        """Holds the current user. Unlike with a lock, an interrupted thread can tell whether it had got its turn."""
        self._channel: Channel | None = None
        self._stream: Call | None = None
        self._beside: tuple[Connection, str | None] | None = None
        """The engine's connection and the login token with which the stream was opened."""
        self._session: Session | None = None
        self._number = 0
        self._calls = 0
        self._used_at = 0.0

    def perform(self, operation: Operation[Any], connection: Connection, hand_over: HandOver) -> Any:
        """Send an operation to the server of `connection`, and return its response; None if it was not sent."""
        if operation.alone or len(operation.request) > REQUEST_BYTES_MAX or self._access.channels is not None:
            return None
        if not _has_plain_sockets():
            return None
        waiter = operation.waiter = ThreadWaiter()
        try:
            if self._user.setdefault(None, operation) is not operation:
                return None
            # To change servers, the engine sets `is_held`, waits until the line is not busy, retires the connection, and
            # clears `is_held`.
            is_ready = not (connection.is_held or connection.retired) and self._prepare(operation, connection)
            response = self._perform(operation, connection, hand_over) if is_ready else None
            self._end_turn(operation, connection)  # Not in `finally`, where an interrupt would keep the turn forever.
        except BaseException:
            if self._user.get(None) is operation and not waiter.done():
                self._session = None
                self.abort()
            self._end_turn(operation, connection)
            raise
        return response

    def _end_turn(self, operation: Operation[Any], connection: Connection) -> None:
        if self._user.get(None) is operation:
            self._user.clear()
        if connection.retired or not connection.is_ready:
            self.hang_up()

    @property
    def is_busy(self) -> bool:
        return bool(self._user)

    def hang_up(self) -> None:
        """Close the connection, unless it is in use. Its user closes it if the engine's connection is retired."""
        turn = object()
        try:
            if self._user.setdefault(None, turn) is turn:
                self.abort()
        finally:
            if self._user.get(None) is turn:
                self._user.clear()

    def _check_idle(self, channel: Channel, connection: Connection) -> None:
        """On the event loop, hang up as soon as the line is idle or the engine's connection has ended."""
        if channel is self._channel:
            connection.call_at_end(self.hang_up)  # A stopping server waits for its clients to disconnect.
            if not connection.is_ready or time.monotonic() - self._used_at > IDLE_S:
                self.hang_up()
            connection.loop.call_later(POLL_INTERVAL_S, self._check_idle, channel, connection)

    def abort(self) -> None:
        """Close the socket without sending anything. Only the line's user or a forked child may call this."""
        channel, self._beside, self._stream, self._channel = self._channel, None, None, None
        self._calls = min(self._calls, 0)
        if channel is not None:
            channel.abort()

    def _prepare(self, operation: Operation[Any], connection: Connection) -> bool:
        """Return whether the line is ready for an operation, after opening it if that is due."""
        now = time.monotonic()
        if now - self._used_at > IDLE_S or (self._channel is not None and not self._is_open(connection)):
            self.abort()
        self._used_at = now
        self._calls += 1
        needs_session = not operation.kind.reads and (self._session is None or not self._session.is_fresh)
        if self._stream is not None and not needs_session:
            return True
        if self._calls <= CALLS_BEFORE or operation.deadline - now < 3 * OPEN_S:
            return False
        try:
            self._open(connection, needs_session=needs_session)
        except (NotConnected, CallEnded, DecodeError, ConfigError) as error:  # The engine reports what affects it, too.
            if isinstance(error, CallEnded) and self._access.login is not None and is_token_expired(error.end.message):
                # The engine would never notice, because its open stream outlives the token.
                _call_soon(connection, connection.wants_another_login, error.end.message, now)
            else:
                self._calls = -CALLS_AFTER_FAILURE
            self.abort()
        return self._is_open(connection)

    def _is_open(self, connection: Connection) -> bool:
        channel, stream = self._channel, self._stream
        if channel is None or stream is None or self._beside != (connection, connection.token):
            return False
        return channel.is_open and not stream.is_readable

    def _open(self, connection: Connection, *, needs_session: bool) -> None:
        metadata = connection.metadata()
        if self._channel is None:
            self._beside = connection, connection.token
            self._channel = self._access.dial_blocking(connection.address, OPEN_S)
            _call_soon(connection, self._check_idle, self._channel, connection)
            self._require_own_cluster(connection.address, metadata)
            self._stream = self._with_room().begin(paths.BATCHES, metadata=metadata)
            self._stream.read(time.monotonic() + OPEN_S)
        channel = self._with_room()
        if needs_session:
            opened = OPEN_SESSION.parse(channel.ask(OPEN_SESSION.path, b"", metadata=metadata, timeout_s=OPEN_S))
            self._session = Session(opened.session, opened.ttl_ms / 1000)

    def _require_own_cluster(self, address: str, metadata: tuple[tuple[str, str], ...]) -> None:
        """The engine's connection might be older than the present owner of its address."""
        own = self._access.cluster
        if self._access.must_verify_cluster(address):  # No user has given this address, or its member is gone.
            status = IDENTIFY.parse(self._with_room().ask(IDENTIFY.path, b"", timeout_s=OPEN_S))
            if refusal := refusal_at_learned(status.header.cluster_id, own.id):
                raise NotConnected(refusal)
        elif own.id:
            answer = self._with_room().ask(own.identity_call.path, b"", metadata=metadata, timeout_s=OPEN_S)
            if not own.matches(own.identity_call.parse(answer).header.cluster_id):
                raise NotConnected("it belongs to another cluster")

    def _with_room(self) -> Channel:
        """Return the channel, or raise NotConnected if it cannot take another call."""
        if self._channel is None or not self._channel.is_open:
            raise NotConnected("the server accepts no further call")
        return self._channel

    def _perform(self, operation: Operation[Any], connection: Connection, hand_over: HandOver) -> Any:
        session = None if operation.kind.reads else self._session
        if session is not None:
            session.number_all((operation,))
        answer = self._exchange(operation, connection)
        if (response := self._response_in(answer, operation, connection)) is not None:
            operation.settle(None)
            if session is not None:
                session.used()
                connection.write_count += 1
            return response
        if not isinstance(answer, store_pb2.BatchResponse):
            self._beside = None  # No further call may use this stream.
        call = InFlightCall(connection, [operation], batched=True)
        call.started = self._used_at
        try:
            wait = hand_over(call, answer)
            if answer is None:
                self._await_late(operation, connection)
            if self._beside is None:
                self.abort()
            return wait()
        finally:
            if operation.session is not session or not operation.waiter.done():  # It has expired, or is still in use.
                self._session = None

    def _response_in(self, answer: Answer | None, operation: Operation[Any], connection: Connection) -> Any:
        """Return the response to a successful operation, and otherwise None."""
        if not isinstance(answer, store_pb2.BatchResponse) or len(answers := answer.answers) != 1:
            return None
        header = answer.header
        self._access.cluster.history.note(answer.timeline or header.cluster_id, header.revision)
        if not (only := answers[0]).HasField(operation.kind.name):
            return None
        connection.silence.answered(self._used_at, time.monotonic())
        return getattr(only, operation.kind.name)

    def _await_late(self, operation: Operation[Any], connection: Connection) -> None:
        """Keep reading while the engine repeats an operation. A store that is merely slow answers this attempt first."""
        channel, stream = self._channel, self._stream
        assert channel is not None and stream is not None, "the line is not open"  # noqa: PT018
        while not stream.is_readable:
            if operation.waiter.done() or (now := time.monotonic()) >= operation.deadline:
                return
            channel.exchange(now + LATE_STEP_S)
        if (response := self._response_in(_read(stream, connection), operation, connection)) is not None:
            _call_soon(connection, operation.settle, response)
        _call_soon(connection, operation.end_left_attempt)

    def _exchange(self, operation: Operation[Any], connection: Connection) -> Answer | None:
        """Send an operation. Returns None if the server is silent for too long (`transport/silence.py`), or
        if the engine has left it.
        """
        channel, stream = self._channel, self._stream
        assert channel is not None and stream is not None, "the line is not open"  # noqa: PT018
        self._number += 1
        stream.send(numbered(self._number, batch_request((operation,)), operation.deadline))
        sent_at = now = time.monotonic()
        deadline, size, has_received = operation.deadline, len(operation.request), True
        while True:
            if has_received:
                leave_at = connection.silence.leave_at(sent_at=sent_at, deadline=deadline, received_at=now, size=size)
            has_received = channel.exchange(min(deadline, leave_at, now + SIGNAL_CHECK_INTERVAL_S))
            if stream.is_readable:
                return _read(stream, connection)
            now = time.monotonic()
            is_left = connection.retired or not connection.is_ready
            if now >= deadline or (not has_received and (is_left or now >= leave_at)):
                return None


def _read(stream: Call, connection: Connection) -> Answer:
    try:
        if (raw := stream.read()) is None:
            return failure_of_stream(End(Code.OK, ""), is_taken=True)
        return answer_in(store_pb2.NumberedResponse.FromString(raw), connection.address)
    except CallEnded as ended:
        return failure_of_stream(ended.end, is_taken=True)
    except DecodeError as error:
        return unreadable(connection.address, error)


def _call_soon(connection: Connection, function: Callable[..., object], *arguments: object) -> None:
    with suppress(RuntimeError):  # If the event loop is closed, the connection is retired.
        connection.loop.call_soon_threadsafe(function, *arguments)


def _has_plain_sockets() -> bool:
    """Windows and eventlet have no `poll`. That of gevent would run other greenlets in the middle of a call."""
    return isinstance(getattr(select, "poll", None), BuiltinFunctionType) and socket.socket.__module__ == "socket"
