"""The queue of a lock as a *reader* sees it: a caller of `lock(name, shared=True)`. Its key's value says so
(`signatures.py`). Any other contender is a *writer*.

    NAME/4754   create revision 17   shared   holds
    NAME/4757                   21   shared   holds
    NAME/475a                   22            waits until it is first, like any holder of a lock
    NAME/475d                   25   shared   waits until 22 is deleted

Contenders join only at the end, so a reader that has no writer before it never gets one. A node of raftkv reports that in
its response to the entry, or when the last writer has left. With other servers, the reader reads the queue itself.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from raftkv.client import calls
from raftkv.client.calls import Key
from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.loop_tasks import EngineProvider
from raftkv.client.coordination.signatures import sign
from raftkv.client.values import KeyValue
from raftkv.errors import ConfigError
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2, store_pb2

SHORT_KEYS_MAX: Final = 32
"""One read returns this many earlier keys with their values. A longer queue is read in pages."""


class ReaderQueue(KeyQueue):
    """The queue of a shared lock, in which a contender is an owner if no writer is before it."""

    is_shared = True

    def _signature(self, since: float) -> bytes:
        return sign(since, is_shared=True)

    def _standing(self, done: store_pb2.LockResponse) -> tuple[bool, bool]:
        """Return whether the response shows that the reader holds the lock, and whether it shows that it must wait."""
        if done.HasField("is_behind_writer"):
            return not done.is_behind_writer, done.is_behind_writer
        return done.key_count == 1, False

    def _waiting(self, entry: QueueEntry) -> store_pb2.WaitForTurnRequest:
        return store_pb2.WaitForTurnRequest(
            prefix=self.prefix, lease=entry.lease, create_revision=entry.revision, is_reader=True
        )

    async def is_full(self) -> bool:
        """A writer that only waits is found by `is_first`."""
        _, first = await self.owner()
        return first is not None and not requests.is_shared(first.value)

    async def is_first(self, entry: QueueEntry) -> bool:
        return not entry.was_full and not await self._writers_before(entry, self._timeout)

    async def _watch_until_first(self, entry: QueueEntry) -> QueueEntry | None:
        while writers := await self._writers_before(entry, math.inf):
            for writer in writers:
                if not await self._has_left(writer):
                    break  # The events are compacted.
            else:
                return await self._read_entry(entry)
        return None if writers is None else entry

    async def _writers_before(self, entry: QueueEntry, timeout: float) -> list[QueueEntry] | None:
        """Return the earlier writers, the latest first.

        Returns None if the contender's own key is gone, because a later writer might then hold the lock.
        """
        read = rpc_pb2.RequestOp(request_range=requests.latest_before(self.prefix, entry.revision, SHORT_KEYS_MAX))
        request = requests.change(entry.key, entry.revision, read, lease=entry.lease)
        done = await self._read(lambda: calls.txn(request), timeout)
        if not done.succeeded:
            return None
        (latest,) = done.reads
        if not latest.more:
            return _writers(filter(self.has_contender, latest.items), done.revision)
        revision, contenders = await self.find(lambda: requests.all_contenders(self.prefix, with_values=True), timeout)
        if not any(map(entry.is_same, contenders)):
            return None
        return _writers((one for one in contenders if one.create_revision < entry.revision), revision)


def queue_of_lock(engine_provider: EngineProvider, name: Key, shared: object, *, timeout: float) -> KeyQueue:
    """Return the queue for the arguments of `lock`. Raises ConfigError unless `shared` is True or False."""
    if not isinstance(shared, bool):
        raise ConfigError(f"shared is {shared!r}; allowed: True or False")
    return (
        ReaderQueue(engine_provider, name, timeout=timeout)
        if shared
        else KeyQueue(engine_provider, name, timeout=timeout)
    )


def _writers(contenders: Iterable[KeyValue], seen_at: int) -> list[QueueEntry]:
    writers = sorted(
        (one for one in contenders if not requests.is_shared(one.value)), key=lambda one: -one.create_revision
    )
    return [QueueEntry(one.key, one.create_revision, one.lease, seen_at) for one in writers]
