"""Follows the queue of one lock or election. All calls that wait in this queue at a node share one watch.

    watch of all keys of the queue ──► members in order ──► wakes the call that is next, and calls whose key is gone

The cost of joining or leaving therefore does not depend on the length of the queue, and calls that are not next do no
work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from heapq import heappop, heappush
from typing import Any, Final

from raftkv.errors import STOPPED, RequestError
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2
from raftkv.server.queues.inner_watch import InnerWatch

EVENTS_AT_ONCE: Final = 1000
"""Number of events per iteration of the event loop. Each takes a few microseconds."""

Read = Callable[[], Awaitable[tuple[int, list[Any]]]]
"""Returns a revision of the store, and the keys of all queue entries at this revision."""


class QueueView:
    """The entries of a queue, and the calls that wait until their entry is the first one. The view ends if the queue
    cannot be read or watched.

    Args:
        prefix: prefix of the queue's keys.
        read: reads the entries of the queue.
        watch: begins a watch.
    """

    def __init__(self, prefix: bytes, read: Read, watch: Callable[[rpc_pb2.WatchCreateRequest], InnerWatch]) -> None:
        self._prefix = prefix
        self._read = read
        self._watch = watch
        self._revision = 0
        """The revision up to which this object has processed the changes of the queue."""
        self._created: dict[bytes, int] = {}
        """The create revision of each queue entry, by key."""
        self._order: list[tuple[int, bytes]] = []
        """A heap of the queue entries by create revision, which can also contain deleted entries."""
        self._waiting: dict[bytes, list[asyncio.Future[None]]] = {}
        self.is_stopped = False
        """Whether the node stops, and therefore accepts no more watches."""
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

    async def wait(self, key: bytes, created: int, revision: int) -> None:
        """Wait until the entry `key` is the first in the queue or was deleted, or until this view ends.

        The caller must read the queue again afterwards, because the view might lack the latest changes.

        Args:
            key: key of the entry.
            created: create revision of this key.
            revision: revision at which the caller has seen another entry before this one.
        """
        is_gone = self._revision >= created and self._created.get(key) != created
        if is_gone or (self._revision >= revision and self._first == key):
            return
        changed = asyncio.get_running_loop().create_future()
        waiting = self._waiting.setdefault(key, [])
        waiting.append(changed)
        try:
            await changed
        finally:
            waiting.remove(changed)
            if not waiting:
                del self._waiting[key]

    @property
    def _first(self) -> bytes | None:
        order = self._order
        while order and self._created.get(order[0][1]) != order[0][0]:
            heappop(order)
        return order[0][1] if order else None

    async def _follow(self) -> None:
        try:
            while True:
                self._revision, members = await self._read()
                self._created = {one.key: one.create_revision for one in members}
                self._order = sorted((revision, key) for key, revision in self._created.items())
                self._wake(self._waiting.keys() - self._created.keys())
                if not await self._follow_from(self._revision + 1):
                    return
        except RequestError as error:
            # The waiting calls are woken, read the queue themselves, and get the same error. A stopping node still
            # answers reads, however, so `is_stopped` tells them to end.
            self.is_stopped = error.message == STOPPED
        finally:
            self._wake(list(self._waiting))

    async def _follow_from(self, revision: int) -> bool:
        """Process changes until the watch ends. Returns whether a compaction of the history has ended the watch."""
        end = requests.end_of(self._prefix)
        request = rpc_pb2.WatchCreateRequest(key=self._prefix, range_end=end, start_revision=revision, fragment=True)
        async with self._watch(request) as changes:
            while not (response := await changes.next()).canceled:
                gone = []
                for number, event in enumerate(response.events, start=1):
                    key, created = event.kv.key, event.kv.create_revision
                    if not requests.is_member(self._prefix, event.kv):
                        if self._created.pop(key, None) is not None:
                            gone.append(key)
                    elif self._created.get(key) != created:
                        self._created[key] = created
                        heappush(self._order, (created, key))
                    if number % EVENTS_AT_ONCE == 0:
                        await asyncio.sleep(0)
                # If another part of the response follows, the last revision might be incomplete, so do not count this
                # revision yet.
                self._revision = response.events[-1].kv.mod_revision - response.fragment
                self._wake(gone)
            return response.compact_revision > 0

    def _wake(self, gone: Iterable[bytes]) -> None:
        """Wake the calls whose entries were deleted, and the calls whose entry is now the first one."""
        first = self._first
        for key in (*gone, *([] if first is None else [first])):
            for changed in self._waiting.get(key, ()):
                if not changed.done():
                    changed.set_result(None)
