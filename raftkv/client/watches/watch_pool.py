"""The connection for all watches of a client. It is separate from the connection for other calls, so that watches can
change endpoints without disturbing those calls.

If a server sends nothing to its watches for a second, the client requests its status. If it stays silent, the pool
*doubts* it: it looks for another connection, as for any call (`transport/pool.py`). The watches move only when that one
has answered. They also leave a distant member for a near one (`near_search.py`). A *wait* is a long call, such as that
for a lock or a job, and uses the same connection.

A quiet watch whose position was compacted cannot continue elsewhere. Its stream therefore stays until the position has
advanced, or its server is silent for `LIFE_S`.
"""

from __future__ import annotations

import asyncio
import math
import time
from functools import partial
from typing import Any, Final, Protocol

from raftkv.client.operation import RANGE, STATUS, Kind
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.near_search import NearSearch
from raftkv.client.transport.outcomes import CallFailed, Failure
from raftkv.client.transport.pool import Pool
from raftkv.client.transport.silence import RECHECK_S
from raftkv.client.watches.watch_stream import Sharing, WatchStream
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
"""Pause, in seconds, before a failed request is sent again."""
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
        pool.on_replaced = lambda former, _: self._leave(former)
        self._connecting = asyncio.Lock()
        self._watches: set[OpenWatch] = set()
        self._streams: set[WatchStream] = set()
        self._shared: dict[Sharing, WatchStream] = {}
        """The streams to which the client adds new watches."""
        self._checking: asyncio.Task[None] | None = None
        self._near_search = NearSearch(pool)
        self._searches: set[asyncio.Task[None]] = set()
        self._moving: dict[WatchStream, asyncio.Task[None]] = {}
        self._waits: dict[asyncio.Timeout, Connection] = {}
        self._was_used = False
        """Whether a watch or wait has ended since the last check. Successive short ones need checks, too."""
        self._last_error = ""
        self._quiet_s = QUIET_S
        self._life_s = LIFE_S
        self.is_closed = False

    def set_checks(self, *, quiet_s: float, answer_s: float) -> None:
        """Ask a server for its status after `quiet_s` without data, and look for another one after `answer_s` more."""
        self._quiet_s = quiet_s
        self._life_s = max(LIFE_S, answer_s)
        self._pool.silence.stall_s = answer_s

    @property
    def last_error(self) -> str:
        """The reason why there is no open watch stream, if known."""
        return self._last_error or self._pool.last_error

    async def connection(self) -> Connection:
        """Wait for a working connection, and return it."""
        return await self._pool.connection()

    async def stream(self, sharing: Sharing) -> WatchStream:
        """Return a stream for a new watch. The caller must add the watch before the next `await`.

        Raises:
            RequestError: all servers reject watches of this client.
        """
        async with self._connecting:
            while True:
                connection = await self.connection()
                try:
                    await connection.log_in(_LOGIN_S)
                    if (shared := self._shared.get(sharing)) is not None and shared.is_usable(connection):
                        return shared
                    stream = await self._begin_stream(connection, sharing)
                except CallFailed as failed:
                    if failed.failure.code in FINAL:
                        raise failed.failure.error_of(Outcome.NOT_APPLIED) from None
                    self._last_error = f"{connection.address}: {failed.failure.message}"
                    if not failed.failure.lacks_password:
                        self._pool.reject(connection)
                    await asyncio.sleep(RETRY_S)
                else:
                    self._last_error = ""
                    return stream

    async def wait(self, kind: Kind, request: bytes, timeout: float) -> Any:
        """Make a call that waits at its server. Like a watch, it ends if this server stops answering other requests.

        Raises:
            CallFailed: there is no response. If the failure is transient, the next call goes to another endpoint.
        """
        connection = await self.connection()
        connection.unary_calls_in_flight += 1
        ending = asyncio.timeout(None)
        try:
            async with ending:
                self._waits[ending] = connection
                self._start_checking()  # An eager task would end at once if there were no wait yet.
                return await connection.call_unary(kind, request, timeout)
        except TimeoutError:
            raise CallFailed(Failure(Code.UNAVAILABLE, "the server does not answer", Outcome.UNKNOWN)) from None
        except CallFailed as failed:
            if failed.failure.is_transient and not (self.is_closed or failed.failure.lacks_password):
                self._pool.reject(connection)
            raise
        finally:
            del self._waits[ending]
            self._was_used = True
            connection.unary_calls_in_flight -= 1
            if not self.is_closed:
                self._pool.close_if_drained(connection)

    def _end_waits(self, silent: Connection) -> None:
        for ending, connection in self._waits.items():
            if connection is silent and not ending.expired():
                ending.reschedule(0)

    async def _begin_stream(self, connection: Connection, sharing: Sharing) -> WatchStream:
        call = await connection.stream(paths.WATCH, metadata=REQUIRE_LEADER)
        connection.unary_calls_in_flight += 1
        stream = WatchStream(connection, call, self._stream_ended, is_shared=sharing is Sharing.WATCHES)
        self._streams.add(stream)
        if sharing is not Sharing.NONE:
            self._shared[sharing] = stream
        return stream

    def _stream_ended(self, stream: WatchStream, is_failure: bool) -> None:
        self._streams.discard(stream)
        if stream in self._moving:
            self._moving[stream].cancel()
        connection = stream.connection
        connection.unary_calls_in_flight -= 1
        if self.is_closed:
            return
        if is_failure:  # After a failure, open new watches at the next endpoint that answers.
            self._pool.reject(connection)
        self._pool.close_if_drained(connection)

    def suspect(self, address: str) -> None:
        """Try to move all watches away from a server, because it has stopped responding to other requests."""
        current = self._pool.current
        if current is not None and current.address == address and not self.is_closed:
            self._pool.reject(current)  # A member whose disk hangs still answers requests for its status.

    def _leave(self, silent: Connection) -> None:
        """Move the watches and waits of a connection that was replaced."""
        self._end_waits(silent)
        for stream in [stream for stream in self._streams if stream.connection is silent]:
            if stream not in self._moving and not self.is_closed:
                self._moving[stream] = asyncio.create_task(self._move(stream))
                self._moving[stream].add_done_callback(partial(self._moving.pop, stream))

    async def _move(self, stream: WatchStream) -> None:
        """Abandon a stream as soon as the next server has the history that its watches need."""
        compacted = 0
        while (cursor := stream.oldest) is not None:
            if (position := cursor.resumes_at) == compacted:
                await asyncio.sleep(QUIET_S)
                continue
            request = rpc_pb2.RangeRequest(key=cursor.key, revision=position, serializable=True, count_only=True)
            connection = await self.connection()
            try:
                await connection.call_unary(RANGE, request.SerializeToString(), LIFE_S)
            except CallFailed as failed:
                if failed.failure.message == COMPACTED:
                    compacted = position
                    continue
                if failed.failure.is_silence:
                    if not failed.failure.lacks_password:
                        self._pool.reject(connection)
                    await asyncio.sleep(RETRY_S)
                    continue
            break
        stream.abandon("does not answer")

    def add(self, watch: OpenWatch) -> None:
        """Register a watch, so that its server is checked, and `close` ends it."""
        self._watches.add(watch)
        self._start_checking()

    def _start_checking(self) -> None:
        if self._checking is None:
            self._checking = asyncio.get_running_loop().create_task(self._check_servers())

    def discard(self, watch: OpenWatch) -> None:
        """Unregister a watch that has ended."""
        self._watches.discard(watch)
        self._was_used = True

    async def _check_servers(self) -> None:
        """While there are watches or waits, check their servers."""
        pause_s = self._quiet_s
        while self._watches or self._waits or self._was_used:
            self._was_used = False
            await asyncio.sleep(pause_s)
            followed = {stream.connection for stream in self._streams} | {*self._waits.values()}
            if (current := self._pool.current) is not None and current.is_ready:
                followed.add(current)
                self._search_if_due(current)
            quiet_in_s = {one: one.answered_at + self._quiet_s - time.monotonic() for one in followed}
            pause_s = min((left_s for left_s in quiet_in_s.values() if left_s > 0), default=self._quiet_s)
            if quiet := [one for one, left_s in quiet_in_s.items() if left_s <= 0]:
                await asyncio.gather(*(self._ask(connection) for connection in quiet))
        self._checking = None

    def _search_if_due(self, current: Connection) -> None:
        if self._near_search.begins(current):
            search = asyncio.create_task(self._near_search.run(current, self.move))
            self._searches.add(search)
            search.add_done_callback(self._searches.discard)

    async def move(self, current: Connection, better: Connection, _distance_s: float = 0.0) -> None:
        """Continue the watches and waits of a working connection at a nearer member, or with a new login."""
        if self._pool.current is current:
            better.end_batches()
            self._pool.move_to(better, is_leader=False)
            self._leave(current)

    async def _ask(self, connection: Connection) -> None:
        """Check that a server responds, by asking for its status. An error also counts as a response."""
        connection.unary_calls_in_flight += 1
        asked_at = time.monotonic()
        doubting = asyncio.create_task(self._doubt_while_silent(connection, asked_at))
        try:
            await connection.call_unary(STATUS, b"", self._life_s)
            connection.silence.answered(asked_at, time.monotonic())
        except CallFailed as failed:
            if failed.failure.code is not Code.DEADLINE_EXCEEDED:
                self._pool.trust(connection)
            elif connection.answered_at < asked_at and connection.retired:
                self._end_waits(connection)
                for stream in [stream for stream in self._streams if stream.connection is connection]:
                    stream.abandon("does not answer")
            elif connection.answered_at < asked_at:
                self._pool.doubt(connection, holds=False)
        finally:
            doubting.cancel()
            connection.unary_calls_in_flight -= 1
            if not self.is_closed:
                self._pool.close_if_drained(connection)

    async def _doubt_while_silent(self, connection: Connection, asked_at: float) -> None:
        while connection is self._pool.current:
            at = connection.silence.leave_at(
                sent_at=asked_at,
                deadline=math.inf,
                received_at=connection.answered_at,
                logs_in=connection.token is None,
            )
            if at <= time.monotonic():
                self._pool.doubt(connection, holds=False)
            await asyncio.sleep(max(at - time.monotonic(), RECHECK_S))

    async def close(self) -> None:
        """End all watches, and close the connections. This method can be called several times."""
        self.is_closed = True
        tasks = [*self._moving.values(), *self._searches, *([self._checking] if self._checking else [])]
        self._checking = None
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        await asyncio.gather(*(watch.close() for watch in self._watches))
        await self._pool.close()
