"""The queue of a lock as a *reader* sees it: a caller of `lock(name, shared=True)`, whose signature has a mark.

    NAME/4754   create revision 17   shared   holds
    NAME/4757                   21   shared   holds
    NAME/475a                   22            waits until it is first, like any holder of a lock
    NAME/475d                   25   shared   waits until 22 is deleted

Any member without the mark is a *writer*, so programs that know no shared locks need no change. Members join only at the
end. A reader that has no writer before it therefore never gets one, and a later reader can stop its search there.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from raftkv.client import calls
from raftkv.client.calls import Key
from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.loop_tasks import EngineProvider, repeated
from raftkv.client.coordination.signatures import is_shared, sign
from raftkv.client.operation import Operation
from raftkv.client.values import KeyValue, RangeResult, TxnResult
from raftkv.errors import ConfigError
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2

SHORT_KEYS_MAX: Final = 32
"""One read returns this many earlier keys. Of a longer queue, a server finds only the last one without reading all."""
LONG_QUEUES_MAX: Final = 256
"""The client clears its `KnownHolders` at this size."""

KnownHolders = dict[bytes, tuple[tuple[int, int], ...]]
"""For the prefix of each long queue, the leases and create revisions of up to `SHORT_KEYS_MAX` readers that held the
lock. A revision alone could belong to a writer after a restore. Threads share it, and replace whole values.
"""


class ReaderQueue(KeyQueue):
    """The queue of a shared lock, in which a member is an owner if no writer is before it."""

    is_shared = True

    def __init__(self, home: EngineProvider, name: Key, known: KnownHolders, *, timeout: float) -> None:
        super().__init__(home, name, timeout=timeout)
        self._known = known

    def _signature(self, since: float) -> bytes:
        return sign(since, is_shared=True)

    async def is_full(self) -> bool:
        """A writer that only waits is found by `is_first`."""
        _, first = await self.owner()
        return first is not None and not is_shared(first.value)

    async def is_first(self, place: QueueEntry) -> bool:
        return not await self._writers_before(place, self._timeout)

    def confirming(self, place: QueueEntry) -> Operation[QueueEntry | None]:
        def owner(response: rpc_pb2.TxnResponse) -> QueueEntry | None:
            done = calls.txn_result(response)
            is_owner = done.succeeded and self._writers_in(done, place) == []
            return replace(place, seen_at=done.revision) if is_owner else None

        reading = self._reading_latest(place)
        return Operation(reading.kind, reading.request, owner)

    async def _wait_for_turn(self, place: QueueEntry) -> QueueEntry | None:
        while writers := await self._writers_before(place, math.inf):
            for writer in writers:
                if not await self._has_left(writer):
                    break  # The events are compacted.
            else:
                return await self._look(place)
        return None if writers is None else place

    async def _writers_before(self, place: QueueEntry, timeout: float) -> list[QueueEntry] | None:
        """Return the earlier writers, the latest first; None if the member's own key is gone."""
        done = await repeated(self._home, lambda: self._reading_latest(place), timeout)
        if not done.succeeded:
            return None
        writers = self._writers_in(done, place)
        return await self._search_all(place, timeout) if writers is None else writers

    def _reading_latest(self, place: QueueEntry) -> Operation[TxnResult]:
        count = 1 if self.prefix in self._known else SHORT_KEYS_MAX
        return _reading(place, requests.latest_before(self.prefix, place.revision, count))

    def _writers_in(self, done: TxnResult, place: QueueEntry) -> list[QueueEntry] | None:
        """Like `_writers_before`, from the response to `_reading_latest`. None means that it does not suffice."""
        latest = _range_in(done)
        members = list(filter(self.has_member, latest.items))
        if not latest.more:
            self._known.pop(self.prefix, None)
            return _writers(members, done.revision)
        if members and _identity(members[0]) in self._known.get(self.prefix, ()):
            self._remember([place, members[0]])
            return []
        return None

    async def _search_all(self, place: QueueEntry, timeout: float) -> list[QueueEntry] | None:
        """Like `_writers_before`. The keys are listed first, because data below the lock's name can be large."""
        _, members = await self.find(lambda: requests.all_members(self.prefix), timeout)
        known = self._known.get(self.prefix, ())
        cleared = max((one.create_revision for one in members if _identity(one) in known), default=0)
        earlier = [one for one in members if one.create_revision < place.revision]
        unknown = [one for one in earlier if one.create_revision > cleared]
        request = requests.values_of(unknown) if unknown else rpc_pb2.RangeRequest(key=place.key)
        done = await repeated(self._home, lambda: _reading(place, request), timeout)
        if not done.succeeded:
            return None
        members = sorted(filter(self.has_member, _range_in(done).items), key=_age)
        writers = _writers(members, done.revision)
        if len(earlier) < SHORT_KEYS_MAX:
            self._known.pop(self.prefix, None)
        elif not writers:
            self._remember([place, *members])
        return writers

    def _remember(self, holders: Iterable[QueueEntry | KeyValue]) -> None:
        if len(self._known) >= LONG_QUEUES_MAX and self.prefix not in self._known:
            self._known.clear()
        latest = dict.fromkeys((*map(_identity, holders), *self._known.get(self.prefix, ())))
        self._known[self.prefix] = tuple(latest)[:SHORT_KEYS_MAX]


def queue_of_lock(home: EngineProvider, name: Key, shared: object, known: KnownHolders, *, timeout: float) -> KeyQueue:
    """Return the queue for the arguments of `lock`. Raises ConfigError unless `shared` is True or False."""
    if not isinstance(shared, bool):
        raise ConfigError(f"shared is {shared!r}; allowed: True or False")
    return ReaderQueue(home, name, known, timeout=timeout) if shared else KeyQueue(home, name, timeout=timeout)


def _reading(place: QueueEntry, request: rpc_pb2.RangeRequest) -> Operation[TxnResult]:
    """Read only while the member has its key. Otherwise, a later writer might already hold the lock."""
    read = rpc_pb2.RequestOp(request_range=request)
    return calls.txn(requests.change(place.key, place.revision, read, lease=place.lease))


def _range_in(done: TxnResult) -> RangeResult:
    (found,) = done.reads
    return found


def _writers(members: Iterable[KeyValue], seen_at: int) -> list[QueueEntry]:
    writers = sorted((one for one in members if not is_shared(one.value)), key=_age)
    return [QueueEntry(one.key, one.create_revision, one.lease, seen_at) for one in writers]


def _age(member: KeyValue) -> int:
    return -member.create_revision


def _identity(member: QueueEntry | KeyValue) -> tuple[int, int]:
    return member.lease, member.revision if isinstance(member, QueueEntry) else member.create_revision
