"""A task that receives the events of a watch into a bounded buffer, and continues at another server after a failure.

It has no reference to the buffer's reader (`watching.py`), which can therefore be garbage-collected.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable
from typing import Final

from raftkv.client.operation import RANGE
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.outcomes import CallFailed, failure_of
from raftkv.client.transport.rights import Right, name_right
from raftkv.client.watches.watch_cursor import WatchBatch, WatchCursor, WatchEvent
from raftkv.client.watches.watch_pool import FINAL, LIFE_S, WatchPool
from raftkv.client.watches.watch_stream import ALL_WATCHES, Sharing, Subscription, WatchStream
from raftkv.errors import Cancelled, Code, Compacted, Outcome, RequestError
from raftkv.net.grpc_status import End
from raftkv.pb import rpc_pb2

BUFFER_BYTES_MAX: Final = 10_000_000
"""When its buffer reaches this size, a watch pauses until half of it is free. Responses that are already in flight can
exceed the limit.
"""
EVENT_BYTES: Final = 1_000
"""Estimated memory of an event, in addition to its key and values."""
_RETRY_FIRST_S: Final = 0.02
_RETRY_MAX_S: Final = 0.5


class WatchBuffer:
    """Received batches that were not read yet."""

    def __init__(self) -> None:
        self._batches: deque[tuple[WatchBatch, int]] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._batches)

    def append(self, batch: WatchBatch) -> None:
        """Add a batch, even to a full buffer. The caller then pauses the watch if `is_full`."""
        size = EVENT_BYTES + sum(_size_of(event) for event in batch)
        self._batches.append((batch, size))
        self._bytes += size

    def pop(self) -> WatchBatch:
        """Remove and return the first batch."""
        batch, size = self._batches.popleft()
        self._bytes -= size
        return batch

    @property
    def is_full(self) -> bool:
        """Whether the buffer is full, so that the watch must pause."""
        return self._bytes >= BUFFER_BYTES_MAX

    @property
    def has_room(self) -> bool:
        """Whether at least half of the buffer is free, so that a paused watch can continue."""
        return 2 * self._bytes <= BUFFER_BYTES_MAX


class WatchTask:
    """Follows the changes of one watch on one event loop.

    Attributes:
        cursor: position of the watch in the history.
        buffer: batches that were not read yet.
        error: error that has ended the watch.
        last_error: reason why no events arrive, if known.
        has_begun: whether the task has started.
    """

    def __init__(
        self, cursor: WatchCursor, buffer: WatchBuffer, made_at: Awaitable[rpc_pb2.RangeResponse] | None
    ) -> None:
        """Args:
        cursor: position of the watch, which this task updates.
        buffer: an empty buffer, or that of an earlier task with the same cursor.
        made_at: response to a read, after whose revision the watch begins. Without it, the watch begins at `cursor`
            or, if that has no position, when a server accepts it.
        """
        self.cursor = cursor
        self.buffer = buffer
        self.error: RequestError | None = None
        self.last_error = "no server answered"
        self.has_begun = False
        self._made_at = made_at
        self._is_owed_progress = False
        """Whether a progress request still has no response."""
        self._changed = asyncio.Event()
        """Wakes the callers when a batch or an error has arrived, or when a server has accepted the watch."""
        self._room = asyncio.Event()
        self._pool: WatchPool | None = None
        self._task: asyncio.Task[None] | None = None
        self._subscription: Subscription | None = None
        """The watch on the current server's stream."""
        self._checking: asyncio.Task[None] | None = None
        self._left: asyncio.Future[End | RequestError | None]
        """Completed when the current stream no longer serves the watch. The result is the error that has ended the
        watch, or the argument of `on_disconnect`.
        """

    @property
    def why(self) -> str:
        """Return why no server has accepted the watch."""
        return self.last_error or ("" if self._pool is None else self._pool.last_error)

    def begin(self, pool: WatchPool) -> None:
        """Start the task that receives events."""
        self._pool = pool
        self.has_begun = True
        pool.add(self)
        self._task = asyncio.get_running_loop().create_task(self._run(pool))
        self._task.add_done_callback(lambda _: pool.discard(self))

    async def wait_for_change(self) -> None:
        """Wait until a batch or an error has arrived, or the watch was accepted."""
        self._changed.clear()
        await self._changed.wait()

    def pop(self) -> WatchBatch:
        """Remove and return the first batch."""
        batch = self.buffer.pop()
        if self.buffer.has_room:
            self._room.set()
        return batch

    def end(self, error: RequestError) -> None:
        """End the watch, and raise the error for the callers that wait for events."""
        self.error = self.error or error.with_traceback(None)  # A traceback would keep local variables in memory.
        self._changed.set()

    def request_progress(self) -> None:
        """Request the server's current revision. If this server fails, the next server receives the request."""
        self._is_owed_progress = True
        if self._subscription is not None:
            self._subscription.request_progress()

    def cancel(self) -> None:
        """End the watch without waiting."""
        if self._task is not None:
            self._task.cancel()

    async def close(self) -> None:
        """End the watch, and wait for its end. This method can be called several times."""
        self.end(Cancelled("the watch is closed", outcome=Outcome.NOT_APPLIED))
        task = self._task
        if task is not None and task is not asyncio.current_task() and not task.done():
            task.cancel()
            await asyncio.wait([task])
            self._task = None

    async def _run(self, pool: WatchPool) -> None:
        try:
            await self._follow_servers(pool)
        except RequestError as error:
            self.end(error)
        except Exception as bug:
            self.end(RequestError(f"the watch failed: {bug!r}", code=Code.INTERNAL))
            raise

    async def _follow_servers(self, pool: WatchPool) -> None:
        """Receive events from one server after the other, until the watch ends or all servers reject it."""
        pause_s = _RETRY_FIRST_S
        while True:
            self.last_error = ""
            if self._made_at is not None:
                self.last_error = f"{(await pool.connection()).address} does not answer"
                await self._find_beginning()
            sharing = Sharing.NONE if self._is_owed_progress else Sharing.WATCHES
            stream = await pool.stream(Sharing.MIRRORS if self.cursor.is_for_mirror else sharing)
            self.last_error = f"{stream.connection.address} does not answer"
            if await self._follow(stream):
                pause_s = _RETRY_FIRST_S
            else:
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, _RETRY_MAX_S)

    async def _find_beginning(self) -> None:
        """Begin the watch after the revision of the read `made_at`. If that read failed, the watch begins when a server
        accepts it.
        """
        if self._made_at is not None:
            with contextlib.suppress(RequestError):
                self.cursor.begin((await self._made_at).header.revision)
            self._made_at = None

    async def _follow(self, stream: WatchStream) -> bool:
        """Receive events until the stream ends or the buffer is full. Returns whether the server accepted the watch."""
        self._left = asyncio.get_running_loop().create_future()
        subscription = self._subscription = stream.add(self, self.cursor.request())
        if self._is_owed_progress:
            subscription.request_progress()
        try:
            why = await self._left
        finally:
            subscription.leave()
            if self._checking is not None:
                self._checking.cancel()
                self._checking = None
            self._subscription, self.cursor.is_interrupted = None, self.cursor.is_created
        if why is None:
            while not self.buffer.has_room:
                self._room.clear()
                await self._room.wait()
        else:
            error = why if isinstance(why, RequestError) else failure_of(why).error_of(Outcome.NOT_APPLIED)
            is_final = isinstance(why, RequestError) or why.code in FINAL
            is_final = is_final and not stream.connection.wants_another_login(error.message, stream.began)
            if is_final and not await stream.connection.ends_for_new_login(error.message):
                # Add the missing permission to the text of a PermissionDenied.
                name_right(Right("read", self.cursor.key, self.cursor.end), error, stream.connection.access)
                raise error
            self.last_error = f"{stream.connection.address}: {error.message}"
        return subscription.watch_id is not None

    async def _check_store(self, connection: Connection) -> None:
        """End the watch if the whole store is behind it. It would silently miss the changes up to its position."""
        request = rpc_pb2.RangeRequest(key=self.cursor.key, count_only=True).SerializeToString()
        while True:
            try:
                self.cursor.check_store((await connection.call_unary(RANGE, request, LIFE_S)).header.revision)
            except Compacted as error:
                self._leave(error)
            except CallFailed:
                await asyncio.sleep(_RETRY_MAX_S)
                continue
            return

    # Called by the stream ---------------------------------------------------------------------------------------------

    def on_response(self, response: rpc_pb2.WatchResponse) -> None:
        """Process a response. Leave the stream if it ends the watch, and pause if the buffer is full."""
        try:
            batches = self.cursor.take(response)
        except RequestError as error:
            self._leave(error)
            return
        if response.created and self.cursor.is_ahead_of_server and self._subscription is not None:
            self._checking = asyncio.create_task(self._check_store(self._subscription.connection))
        for batch in batches:
            self.buffer.append(batch)
        if response.watch_id == ALL_WATCHES:
            self._is_owed_progress = False
        self._changed.set()
        if self.buffer.is_full and self._subscription is not None:
            self._subscription.pause()

    def on_disconnect(self, end: End | None) -> None:
        """See `Watcher.on_disconnect`."""
        self._leave(end)

    def _leave(self, why: End | RequestError | None) -> None:
        """Leave the stream at once, and ignore later responses."""
        if self._subscription is not None:
            self._subscription.leave()
        if not self._left.done():
            self._left.set_result(why)


def _size_of(event: WatchEvent) -> int:
    previous = 0 if event.previous is None else len(event.previous.key) + len(event.previous.value)
    return EVENT_BYTES + len(event.item.key) + len(event.item.value) + previous
