"""Watches for asyncio and for threads. When a watch object is garbage-collected, the watch ends.

A `Feed` is an iterator that waits for each item, and ends when it is closed (`closing.py`). The `Runner` owns the event
loop of a blocking client, and an `Engine` sends the requests of one event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Self, TypeVar

from raftkv.client import calls
from raftkv.client.closing import AsyncFeed, Feed
from raftkv.client.limits import checked_wait_limit
from raftkv.client.threads.check_monkeypatching import refuse_pickling
from raftkv.client.threads.forwarding import with_docstring_of
from raftkv.client.threads.runner import Runner
from raftkv.client.transport.engine import Engine
from raftkv.client.watches.watch_cursor import WatchBatch, WatchCursor
from raftkv.client.watches.watch_pool import WatchPool
from raftkv.client.watches.watch_task import WatchBuffer, WatchTask
from raftkv.durations import Duration
from raftkv.errors import Cancelled, Compacted, DeadlineExceeded, Outcome, RequestError, Unavailable
from raftkv.pb import rpc_pb2

T = TypeVar("T")


class AsyncWatch(AsyncFeed[WatchBatch]):
    """A watch. Create it with `AsyncClient.watch`. Iterates over batches, one for each revision.

    The beginning of the `async with` block, or the first call of `next`, waits until a server has accepted the watch.
    After a failure, the watch continues at another server. The watch ends when it is closed or garbage-collected, or
    when a compaction has deleted changes that it has not received.
    """

    _loop: asyncio.AbstractEventLoop | None = None

    def __init__(
        self,
        pool: Callable[[], WatchPool],
        cursor: WatchCursor,
        timeout: float,
        *,
        made_at: asyncio.Future[rpc_pb2.RangeResponse] | None = None,
        earlier: AsyncWatch | None = None,
    ) -> None:
        """Args:
        pool: function that returns the connection for watches, and is called when the connection is first needed.
        cursor: position at which the watch begins.
        timeout: maximum seconds to wait until a server has accepted the watch.
        made_at: response to a read that the caller has just sent. If `cursor` has no position, the watch begins after
            the revision in this response.
        earlier: an earlier watch with the same cursor, which ran on another event loop. The new watch first returns the
            unread batches of `earlier`.
        """
        self._open_pool = pool
        self._cursor = cursor
        self._timeout = timeout
        self._made_at = made_at
        self._given_revision: int = 0 if earlier is None else earlier._given_revision
        self._task: WatchTask = WatchTask(cursor, WatchBuffer() if earlier is None else earlier._task.buffer, made_at)

    @property
    def revision(self) -> int:
        """All changes up to this revision were returned to the caller; 0: unknown."""
        return self._given_revision if self._task.buffer else max(self._given_revision, self._cursor.revision)

    async def _start(self) -> None:
        """Wait until a server has accepted the watch.

        Raises:
            DeadlineExceeded: no server has accepted the watch in time. After this error, the client continues to open
                the watch in the background.
            RequestError: the watch was rejected.
        """
        self._begin()
        task = self._task
        made_at, self._made_at = self._made_at, None
        if made_at is not None and made_at.done() and not made_at.cancelled():
            _raise_if_outage(made_at.exception())
        try:
            async with asyncio.timeout(self._timeout):
                while not self._cursor.is_created and task.error is None:
                    await task.wait_for_change()
        except TimeoutError:
            raise DeadlineExceeded(
                f"the deadline passed: the watch was not created ({task.why})", outcome=Outcome.NOT_APPLIED
            ) from None
        # If a server has accepted the watch, and a compaction has then ended it, the method `next` raises the error.
        is_told_later = self._cursor.is_created and isinstance(task.error, Compacted)
        if task.error is not None and not task.buffer and not is_told_later:
            raise task.error

    async def next(self, *, timeout: Duration | None = None) -> WatchBatch:
        """Wait for the next batch, at most `timeout` seconds. If a call times out, the next call continues at the same
        position, so no batch is missed.

        Raises:
            DeadlineExceeded: there was no batch in time; the watch continues.
            Compacted: a compaction has deleted changes before the watch received them. Changes before
                `compact_revision` are not available any more.
            Cancelled: the watch or the client is closed.
            RequestError: the server rejected the watch.
        """
        task = self._task
        seconds = checked_wait_limit(timeout)
        if seconds == 0 and not self._cursor.is_created and not self._closed:
            await self._start()  # Zero waits for a server, but not for an event.
        limit = asyncio.timeout(seconds)
        is_late = False
        try:
            async with limit:
                if not (task.has_begun and self._cursor.is_created) and not self._closed:
                    await self._start()
                while not task.buffer and task.error is None:
                    await task.wait_for_change()
        except TimeoutError:
            is_late = limit.expired()
            if not is_late:
                raise
        # Avoid a reference cycle between the caught exception, the current task and the stack frame of this method. The
        # cycle would keep the watch in memory, because the stack frame refers to the watch. To avoid the cycle, delete
        # `limit`, and raise the error only after the `except` block.
        del limit
        if is_late:
            why = "" if self._cursor.is_created else f": the watch was not created ({task.why})"
            raise DeadlineExceeded(f"no event within {seconds:g} s{why}", outcome=Outcome.NOT_APPLIED)
        if task.buffer:
            return self._pop()
        assert task.error is not None
        raise task.error

    def _buffered(self) -> list[WatchBatch]:
        """Return all batches that `next` would return without waiting."""
        return [self._pop() for _ in range(len(self._task.buffer))]

    async def request_progress(self) -> None:
        """Request the server's current revision. With `progress=True`, `next` returns it as an empty batch."""
        if not self._task.has_begun and not self._closed:
            await self._start()
        self._task.request_progress()

    async def close(self) -> None:
        """Close the watch. After `close`, iterations over this object end. This method can be called several times."""
        self._closed = True
        await self._task.close()

    async def __aenter__(self) -> Self:
        try:
            await self._start()
        except BaseException:
            # This exception is usually a cancellation of the caller. Python does not call `__aexit__` if `__aenter__`
            # fails, so the watch must be closed here.
            await self.close()
            raise
        return self

    def _has_unread(self) -> bool:
        return bool(self._task.buffer)

    def __del__(self) -> None:
        if not self._closed and self._loop is not None:
            with contextlib.suppress(RuntimeError):  # The event loop is closed, and the task has ended with it.
                self._loop.call_soon_threadsafe(self._task.cancel)  # `__del__` can run on any thread.

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        state = "closed" if self._closed else f"at revision {self.revision}" if self.revision else "not begun"
        return f"<raftkv watch of {self._cursor.subject}, {state}>"

    def _begin(self) -> None:
        if not self._task.has_begun and not self._closed:
            self._loop = asyncio.get_running_loop()
            self._task.begin(self._open_pool())

    def _pop(self) -> WatchBatch:
        batch = self._task.pop()
        self._given_revision = max(self._given_revision, batch.revision)
        return batch


class Watch(Feed[WatchBatch]):
    """A watch. Create it with `Client.watch`. Only one thread may use it at a time, but any thread may call `close`.

    It uses an `AsyncWatch` on the client's event loop, and a new one in a forked child.
    """

    _client: object = None
    """Reference to the client, which keeps the client open while this object exists."""

    def __init__(self, runner: Runner, cursor: WatchCursor, timeout: float) -> None:
        self._runner = runner
        self._cursor = cursor
        self._timeout = timeout
        self._batches: deque[WatchBatch] = deque()
        """The client can receive several batches at once, and stores them here until the caller requests them."""
        self._given_revision = 0
        self._engine: Engine | None = None
        self._watch: AsyncWatch | None = None
        self._failure: RequestError | None = None
        """Why the beginning could not be read."""
        if not cursor.knows_beginning:
            try:
                runner.run(self._see_beginning, timeout)
            except RequestError as error:
                self._failure = error

    async def _see_beginning(self, engine: Engine) -> None:
        """Read the revision after which the watch begins. This is done now, because the `with` block might begin much later."""
        self._cursor.begin(await engine.perform(calls.revision(self._cursor.key), self._timeout))

    @property
    def revision(self) -> int:
        """All changes up to this revision were returned to the caller; 0: unknown."""
        watch = self._watch
        if self._batches or watch is None:
            return self._given_revision
        return max(self._given_revision, watch.revision)

    @with_docstring_of(AsyncWatch.next)
    def next(self, *, timeout: Duration | None = None) -> WatchBatch:
        if not self._batches:

            async def fetch(watch: AsyncWatch) -> None:
                first = await watch.next(timeout=timeout)
                # Store the batches in this object instead of returning them. If a signal interrupted the waiting
                # thread, returned batches would be lost.
                self._batches.extend((first, *watch._buffered()))

            self._run(fetch, timeout)
        batch = self._batches.popleft()
        self._given_revision = max(self._given_revision, batch.revision)
        return batch

    @with_docstring_of(AsyncWatch.request_progress)
    def request_progress(self) -> None:
        self._run(AsyncWatch.request_progress, self._timeout)

    @with_docstring_of(AsyncWatch.close)
    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._runner.run_if_open(lambda engine: self._close(engine))

    async def _close(self, engine: Engine) -> None:
        if self._watch is not None and engine is self._engine:
            await self._watch.close()

    def __enter__(self) -> Self:
        try:
            self._run(AsyncWatch._start, self._timeout)
        except BaseException:
            # The exception usually comes from a signal handler, for example after Ctrl-C. Python does not call
            # `__exit__` if `__enter__` fails, so the watch must be closed here.
            self.close()
            raise
        return self

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return f"<raftkv watch of {self._cursor.subject}{' (closed)' if self._closed else ''}>"

    def _has_unread(self) -> bool:
        return bool(self._batches)

    def _run(self, work: Callable[[AsyncWatch], Coroutine[Any, Any, T]], timeout: Duration | None) -> T:
        async def with_watch(engine: Engine) -> T:
            # The method `_close` runs on the same event loop as this function, so the two never run at the same time.
            # If `_close` has already run, this function raises an error. If `_close` runs later, it also closes the
            # watch that this function has created.
            if self._closed:
                raise Cancelled("the watch is closed", outcome=Outcome.NOT_APPLIED)
            failure, self._failure = self._failure, None
            _raise_if_outage(failure)
            return await work(self._on(engine))

        return self._runner.run(with_watch, timeout)

    def _on(self, engine: Engine) -> AsyncWatch:
        """Return the asynchronous watch on this event loop, which continues the watch of an earlier event loop."""
        earlier = self._watch
        if earlier is not None and engine is self._engine:
            return earlier
        self._engine = engine
        self._watch = AsyncWatch(engine.watch_pool, self._cursor, self._timeout, earlier=earlier)
        return self._watch


def _raise_if_outage(failure: BaseException | None) -> None:
    """A watch whose beginning could not be read begins later than its caller expects. Other errors come again."""
    if isinstance(failure, Unavailable | DeadlineExceeded):
        raise failure
