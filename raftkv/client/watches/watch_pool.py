"""The connection for all watches of a client. It is separate from the connection for other calls, so that watches can
change endpoints without disturbing those calls.

HTTP/2 pings need at least eight seconds to detect a silent server. If a server sends nothing to its watches for a
second, the client therefore requests its status, and moves the watches if there is no answer.

A quiet watch whose position was compacted cannot continue elsewhere. Its stream therefore stays until `LIFE_S`.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import Any, Final, Protocol

from raftkv.client.operation import RANGE, STATUS, Kind
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.outcomes import CallFailed, Failure
from raftkv.client.transport.pool import Pool
from raftkv.client.transport.silence import DOUBLINGS_MAX
from raftkv.client.watches.watch_stream import WatchStream
from raftkv.errors import COMPACTED, Code, Outcome
from raftkv.net.grpc_messages import RESUMES_HEADER
from raftkv.pb import paths, rpc_pb2

REQUIRE_LEADER: Final = (("hasleader", "true"), (RESUMES_HEADER, "true"))
"""With these headers, a server that cannot serve ends the stream, and its watches continue at another server."""
FINAL: Final = frozenset(
    {Code.UNIMPLEMENTED, Code.UNAUTHENTICATED, Code.PERMISSION_DENIED, Code.INVALID_ARGUMENT, Code.RESOURCE_EXHAUSTED}
)
"""Error codes that every server would return, so that the client does not try another server."""
RETRY_S: Final = 0.05
"""Pause, in seconds, before the client tries all endpoints again after none of them could be reached."""
QUIET_S: Final = 1.0
"""Time without any data after which a server is asked for its status."""
LIFE_S: Final = 3.0
"""Time limit for the response to the request for a server's status. A shorter disturbance ends no watch."""
_LOGIN_S: Final = 5.0


class OpenWatch(Protocol):
    """A watch that ends with the pool (`watch_task.py`)."""

    async def close(self) -> None: ...


class WatchPool:
    """Connections for the watches of one client on one event loop."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._connecting = asyncio.Lock()
        self._watches: set[OpenWatch] = set()
        self._streams: set[WatchStream] = set()
        self._shared: WatchStream | None = None
        """The shared stream to which the client adds new watches."""
        self._looking: asyncio.Task[None] | None = None
        self._moving: dict[WatchStream, asyncio.Task[None]] = {}
        self._expected: tuple[Connection, float, asyncio.TimerHandle] | None = None
        """Where and when a request was sent, and the timer that checks for a response."""
        self._waits: dict[asyncio.Timeout, Connection] = {}
        self._waited_on: set[Connection] = set()
        """The connections of the waits that have ended since the last check. Successive short ones need checks, too."""
        self._moves = 0
        self._trouble = ""
        self.is_closed = False

    @property
    def trouble(self) -> str:
        """The reason why there is no open watch stream, if known."""
        return self._trouble or self._pool.trouble

    async def connection(self) -> Connection:
        """Wait for a working connection, and return it."""
        async with self._connecting:
            return await self._connected()

    async def stream(self, *, is_shared: bool = True) -> WatchStream:
        """Return a stream for a new watch: the shared stream if `is_shared`, and otherwise a new one. The caller must
        add the watch before the next `await`.

        Raises:
            RequestError: all servers reject watches of this client.
        """
        async with self._connecting:
            while True:
                connection = await self._connected()
                try:
                    await connection.log_in(_LOGIN_S)
                    self._expect_response(connection)
                    if is_shared and self._shared is not None and self._shared.is_usable(connection):
                        return self._shared
                    stream = await self._begin_stream(connection, is_shared=is_shared)
                except CallFailed as failed:
                    if failed.failure.code in FINAL:
                        raise failed.failure.error_of(Outcome.NOT_APPLIED) from None
                    self._trouble = f"{connection.address}: {failed.failure.message}"
                    self._pool.drop(connection)
                    await asyncio.sleep(RETRY_S)
                else:
                    self._trouble = ""
                    return stream

    async def wait(self, kind: Kind, request: bytes, timeout: float) -> Any:
        """Make a call that waits at its server. Like a watch, it ends if this server stops answering other requests.

        Raises:
            CallFailed: there is no response. If the failure is transient, the next call goes to another endpoint.
        """
        connection = await self.connection()
        connection.unary_calls_in_flight += 1
        self._start_looking()
        ending = asyncio.timeout(None)
        try:
            async with ending:
                self._waits[ending] = connection
                return await connection.call_unary(kind, request, timeout)
        except TimeoutError:
            self._pool.drop(connection)
            raise CallFailed(Failure(Code.UNAVAILABLE, "the server does not answer", Outcome.UNKNOWN)) from None
        except CallFailed as failed:
            if failed.failure.is_transient and not self.is_closed:
                self._pool.drop(connection)
            raise
        finally:
            del self._waits[ending]
            self._waited_on.add(connection)
            connection.unary_calls_in_flight -= 1
            if not self.is_closed:
                self._pool.landed(connection)

    def _end_waits(self, address: str) -> None:
        for ending, connection in self._waits.items():
            if connection.address == address and not ending.expired():
                ending.reschedule(0)

    async def _connected(self) -> Connection:
        while True:
            current = self._pool.current
            if current is not None and current.is_ready:
                return current
            if current is not None:
                self._pool.drop(current)
            if await self._pool.connect() is None:
                await asyncio.sleep(RETRY_S)

    async def _begin_stream(self, connection: Connection, *, is_shared: bool) -> WatchStream:
        call = await connection.stream(paths.WATCH, metadata=REQUIRE_LEADER)
        connection.unary_calls_in_flight += 1
        stream = WatchStream(connection, call, self._stream_ended, is_shared=is_shared)
        self._streams.add(stream)
        if is_shared:
            self._shared = stream
        return stream

    def _stream_ended(self, stream: WatchStream, is_failure: bool) -> None:
        self._streams.discard(stream)
        if stream in self._moving:
            self._moving[stream].cancel()
        connection = stream.connection
        connection.unary_calls_in_flight -= 1
        if self.is_closed:
            return
        if is_failure:  # After a failure, open new watches at the next endpoint.
            self._pool.drop(connection)
        self._pool.landed(connection)

    def suspect(self, address: str) -> None:
        """Move all watches of a server to the next endpoint, because this server has stopped responding to requests."""
        current = self._pool.current
        if current is not None and current.address == address:
            self._pool.drop(current)
        self._end_waits(address)
        for stream in [stream for stream in self._streams if stream.connection.address == address]:
            if stream not in self._moving and not self.is_closed:
                self._moving[stream] = asyncio.create_task(self._move(stream))
                self._moving[stream].add_done_callback(partial(self._moving.pop, stream))

    def _expect_response(self, connection: Connection) -> None:
        """Suspect the server if it stays silent from now on, unless an earlier request is still unanswered."""
        if self._expected is not None:
            earlier, asked_at, _ = self._expected
            if earlier is connection and connection.answered_at < asked_at:
                return
            self._expect_nothing()
        now = time.monotonic()
        at = connection.silence.leave_at(sent_at=now, deadline=now + LIFE_S, heard_at=now, moves=self._moves)
        self._expected = connection, now, connection.loop.call_later(at - now, self._judge, connection, now)

    def _expect_nothing(self) -> None:
        if self._expected is not None:
            self._expected[2].cancel()
            self._expected = None

    def _judge(self, connection: Connection, asked_at: float) -> None:
        self._expected = None
        if connection.answered_at >= asked_at:
            self._moves = 0
        elif connection is self._pool.current and (self._streams or self._waits or self._waited_on):
            self._moves = min(self._moves + 1, DOUBLINGS_MAX)
            self.suspect(connection.address)

    async def _move(self, stream: WatchStream) -> None:
        """Abandon a stream if the next server has the history that its watches need."""
        while (cursor := stream.oldest) is not None:
            request = rpc_pb2.RangeRequest(
                key=cursor.key, revision=cursor.resumes_at, serializable=True, count_only=True
            )
            connection = await self.connection()
            try:
                await connection.call_unary(RANGE, request.SerializeToString(), LIFE_S)
            except CallFailed as failed:
                if failed.failure.message == COMPACTED:
                    return
                if failed.failure.is_silence:
                    self._pool.drop(connection)
                    await asyncio.sleep(RETRY_S)
                    continue
            break
        stream.abandon("does not answer")

    def add(self, watch: OpenWatch) -> None:
        """Register a watch, so that its server is checked, and `close` ends it."""
        self._watches.add(watch)
        self._start_looking()

    def _start_looking(self) -> None:
        if self._looking is None:
            self._looking = asyncio.get_running_loop().create_task(self._look_for_life())

    def discard(self, watch: OpenWatch) -> None:
        """Unregister a watch that has ended."""
        self._watches.discard(watch)
        if not (self._watches or self._waits) and self._looking is not None:
            self._looking.cancel()
            self._looking = None

    async def _look_for_life(self) -> None:
        """While there are watches or waits, check their servers, and leave a server that does not respond."""
        pause_s = QUIET_S
        while self._watches or self._waits or self._waited_on:
            self._waited_on.clear()
            await asyncio.sleep(pause_s)
            followed = {stream.connection for stream in self._streams} | {*self._waits.values()}
            followed.update(one for one in self._waited_on if not one.retired)
            quiet_in_s = {one: one.answered_at + QUIET_S - time.monotonic() for one in followed}
            pause_s = min((left_s for left_s in quiet_in_s.values() if left_s > 0), default=QUIET_S)
            if quiet := [one for one, left_s in quiet_in_s.items() if left_s <= 0]:
                await asyncio.gather(*(self._ask(connection) for connection in quiet))
        self._looking = None

    async def _ask(self, connection: Connection) -> None:
        """Check that a server responds, by asking for its status. An error also counts as a response."""
        connection.unary_calls_in_flight += 1
        if connection is self._pool.current:
            self._expect_response(connection)
        try:
            await connection.call_unary(STATUS, b"", LIFE_S)
        except CallFailed as failed:
            if failed.failure.code is Code.DEADLINE_EXCEEDED:
                self._end_waits(connection.address)
                for stream in [stream for stream in self._streams if stream.connection is connection]:
                    stream.abandon("does not answer")
            else:
                self._expect_nothing()
        finally:
            connection.unary_calls_in_flight -= 1
            if not self.is_closed:
                self._pool.landed(connection)

    async def close(self) -> None:
        """End all watches, and close the connections. This method can be called several times."""
        self.is_closed = True
        tasks = [*self._moving.values(), *([self._looking] if self._looking else [])]
        self._looking = None
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        await asyncio.gather(*(watch.close() for watch in self._watches))
        self._expect_nothing()
        await self._pool.close()
