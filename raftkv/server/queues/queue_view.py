"""Follows the queue of one lock, semaphore or election. The calls that wait in it at a node share one watch.

    watch of all keys of the queue ──► contenders in order ──► wakes the call that is next, and calls whose key is gone

Each *contender* (a client that holds or wants the lock) has one key, its entry in the queue. The cost of joining or
leaving does not depend on the length of the queue, and calls that are not next do no work.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right, insort
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from raftkv.errors import RequestError
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.server.queues.inner_watch import InnerWatch

EVENTS_AT_ONCE: Final = 1000
"""Number of events per iteration of the event loop. Each takes a few microseconds."""
READERS: Final = 0
"""The `slots` of a view for the readers of a shared lock, which wait only for earlier writers."""

Read = Callable[[], Awaitable[tuple[int, list[Any]]]]
"""Returns a revision of the store, and the keys of all queue entries at this revision. Readers need their values."""


class _Waiter(NamedTuple):
    created: int
    revision: int
    result: asyncio.Future[int]


class QueueView:
    """The entries of a queue, and the calls that wait until their entry is an owner. The view ends if the queue
    cannot be read or watched.

    Args:
        prefix: prefix of the queue's keys.
        read: reads the entries of the queue.
        watch: begins a watch.
        slots: number of entries that are owners at the same time, or `READERS`.
    """

    def __init__(
        self, prefix: bytes, read: Read, watch: Callable[[rpc_pb2.WatchCreateRequest], InnerWatch], slots: int = 1
    ) -> None:
        self._slots = slots
        self._prefix = prefix
        self._read = read
        self._watch = watch
        self._revision = 0
        """The revision up to which this object has processed the changes of the queue; 0 in the middle of one."""
        self._created: dict[bytes, int] = {}
        """The create revision of each queue entry, by key."""
        self._order: list[tuple[int, bytes]] = []
        """The create revisions and keys of the entries, sorted."""
        self._writers: list[tuple[int, bytes]] = []
        """In a view for readers, the entries that are not readers."""
        self._last_owner: tuple[int, bytes] = (0, b"")
        """In a view for readers, the entry up to which `_wake` has checked the calls."""
        self._waiting: dict[bytes, list[_Waiter]] = {}
        self._changed: set[bytes] = set()
        """Keys whose calls must be checked when the revision is complete."""
        self.error: RequestError | None = None
        """The error that has ended the view."""
        self._following = asyncio.create_task(self._follow(), name="raftkv-queue-view")

    @property
    def is_used(self) -> bool:
        """Whether a call waits."""
        return bool(self._waiting)

    @property
    def has_ended(self) -> bool:
        """Whether this object no longer receives the changes of the queue."""
        return self._following.done()

    def close(self) -> None:
        """Stop following the changes of the queue, because no call waits for them any more."""
        self._following.cancel()

    async def wait(self, key: bytes, created: int, revision: int) -> int:
        """Return a revision at which an entry is an owner; 0 if it was deleted, or this view has ended.

        Args:
            key: key of the entry.
            created: create revision of this key.
            revision: the earliest revision to return.
        """
        waiter = _Waiter(created, revision, asyncio.get_running_loop().create_future())
        waiting = self._waiting.setdefault(key, [])
        waiting.append(waiter)
        if self._revision:
            self._check(key, waiter)
        else:
            self._changed.add(key)
        try:
            return await waiter.result
        finally:
            waiting.remove(waiter)
            if not waiting:
                del self._waiting[key]

    async def _follow(self) -> None:
        try:
            while True:
                self._revision, contenders = await self._read()
                self._created = {one.key: one.create_revision for one in contenders}
                self._order = sorted((revision, key) for key, revision in self._created.items())
                self._writers = sorted((one.create_revision, one.key) for one in contenders if self._is_writer(one))
                self._changed = set(self._waiting)
                self._wake()
                if not await self._follow_from(self._revision + 1):
                    return
        except RequestError as error:
            self.error = error
        finally:
            for waiting in self._waiting.values():
                for waiter in waiting:
                    if not waiter.result.done():
                        waiter.result.set_result(0)

    async def _follow_from(self, revision: int) -> bool:
        """Process changes until the watch ends. Returns whether a compaction of the history has ended the watch."""
        end = requests.end_of(self._prefix)
        request = rpc_pb2.WatchCreateRequest(key=self._prefix, range_end=end, start_revision=revision, fragment=True)
        async with self._watch(request) as changes:
            while not (response := await changes.next()).canceled:
                self._revision = 0  # The rest of a revision can delete the entry that seems to be next.
                for number, event in enumerate(response.events, start=1):
                    self._apply(event.kv)
                    if number % EVENTS_AT_ONCE == 0:
                        await asyncio.sleep(0)
                if not response.fragment:
                    self._revision = response.events[-1].kv.mod_revision
                    self._wake()
            return response.compact_revision > 0 and not response.cancel_reason

    def _apply(self, item: mvcc_pb2.KeyValue) -> None:
        key = item.key
        if key in self._created:
            entry = (self._created.pop(key), key)
            _discard(self._order, entry)
            _discard(self._writers, entry)
            self._changed.add(key)
        if requests.is_contender(self._prefix, item):
            self._created[key] = item.create_revision
            insort(self._order, (item.create_revision, key))
            if self._is_writer(item):
                insort(self._writers, (item.create_revision, key))
            self._changed.add(key)

    def _is_writer(self, contender: mvcc_pb2.KeyValue) -> bool:
        return self._slots == READERS and not requests.is_shared(contender.value)

    def _owner_count(self) -> int:
        """Return the number of positions, from the first on, at which a call need not wait."""
        if self._slots != READERS:
            return self._slots
        return bisect_right(self._order, self._writers[0]) if self._writers else len(self._order)

    def _wake(self) -> None:
        """Check the calls of changed entries and of new owners."""
        changed, self._changed = self._changed, set()
        end = self._owner_count()
        if self._slots == READERS:
            start = bisect_right(self._order, self._last_owner)
            self._last_owner = self._order[end - 1] if end else (0, b"")
        else:  # Each change moves the others by at most one position.
            start = max(0, end - len(changed))
        for key in (*(key for _, key in self._order[start:end]), *changed):
            for waiter in self._waiting.get(key, ()):
                self._check(key, waiter)

    def _check(self, key: bytes, waiter: _Waiter) -> None:
        if waiter.result.done() or self._revision < waiter.created:
            return
        if self._created.get(key) != waiter.created:
            waiter.result.set_result(0)
        elif (
            self._revision >= waiter.revision and bisect_left(self._order, (waiter.created, key)) < self._owner_count()
        ):
            waiter.result.set_result(self._revision)


def _discard(entries: list[tuple[int, bytes]], entry: tuple[int, bytes]) -> None:
    position = bisect_left(entries, entry)
    if entries[position : position + 1] == [entry]:
        del entries[position]
