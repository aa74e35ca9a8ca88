"""Semaphores: locks with several holders at a time."""

from __future__ import annotations

import math
import threading
import weakref
from collections.abc import Callable
from dataclasses import replace
from types import TracebackType
from typing import Generic, TypeVar

from raftkv.client.calls import Key
from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.local_mutex import Caller, running_task, this_task
from raftkv.client.coordination.locking import AsyncLock, Lock
from raftkv.client.coordination.loop_tasks import CLEANUP_S, EngineProvider, repeated
from raftkv.client.coordination.signatures import sign
from raftkv.client.operation import RANGE, Operation
from raftkv.client.threads.blocks import guarded, if_interrupted
from raftkv.client.values import KeyValue
from raftkv.errors import Compacted, ConfigError
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2

L = TypeVar("L", AsyncLock, Lock)


class Slots(Generic[L]):
    """The slots of a semaphore that were taken through one Python object. `make` creates the lock for one slot."""

    def __init__(self, name: object, make: Callable[[], L]) -> None:
        self._name = name
        self._make: Callable[[], L] = make
        self._held: list[tuple[weakref.ref[Caller], L]] = []

    def _entered(self, caller: Caller, slot: L) -> L:
        self._held.append((weakref.ref(caller), slot))
        return slot

    def _left(self, caller: Caller | None) -> L:
        """Remove and return the slot that `caller` took last. If it has none, its block began in another thread or
        task, so return the slot that any caller took last.
        """
        of_caller = [held for held in self._held if held[0]() is caller]
        held = (of_caller or self._held)[-1]
        self._held.remove(held)
        return held[1]

    def __repr__(self) -> str:
        return f"<raftkv semaphore {self._name!r}{f' ({len(self._held)} held here)' if self._held else ''}>"


class AsyncSemaphore(Slots[AsyncLock]):
    """A semaphore. Create it with `AsyncClient.semaphore`. Concurrent `async with` blocks each get their own slot."""

    async def __aenter__(self) -> AsyncLock:
        return self._entered(this_task(), await self._make().__aenter__())

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._left(running_task()).__aexit__(kind, error, trace)


class Semaphore(Slots[Lock]):
    """A semaphore. Create it with `Client.semaphore`. Concurrent `with` blocks each get their own slot."""

    def __enter__(self) -> Lock:
        slot = self._make()
        if_interrupted(self, lambda: self._abandon(slot))
        return self._entered(threading.current_thread(), slot.__enter__())

    def _abandon(self, slot: Lock) -> None:
        for held in list(self._held):
            if held[1] is slot:
                self._held.remove(held)
        slot.release(timeout=CLEANUP_S)

    @guarded
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._left(threading.current_thread()).__exit__(kind, error, trace)


class SlotQueue(KeyQueue):
    """The queue of a semaphore, whose first `slots` members are owners.

    A member that cannot wait at a node watches the whole queue, because any earlier member might leave first.
    """

    def __init__(self, home: EngineProvider, name: Key, slots: int, *, timeout: float) -> None:
        super().__init__(home, name, timeout=timeout)
        self._slots = slots

    def _signature(self, since: float) -> bytes:
        return sign(since, self._slots)

    async def is_full(self) -> bool:
        """Any `slots` members show it, so all keys are read only if the first ones include other data."""
        has_enough, are_members = await repeated(self._home, self._sampling, self._timeout)
        if not has_enough or are_members:
            return has_enough
        _, members = await self._members(self._timeout)
        return len(members) >= self._slots

    def _sampling(self) -> Operation[tuple[bool, bool]]:
        """Ask whether the queue has at least `slots` keys, and whether its first keys are as many members."""

        def result(found: rpc_pb2.RangeResponse) -> tuple[bool, bool]:
            if found.count < self._slots:
                return False, False
            return True, sum(requests.is_member(self.prefix, one) for one in found.kvs) == self._slots

        request = rpc_pb2.RangeRequest(key=self.prefix, range_end=requests.end_of(self.prefix), keys_only=True)
        request.limit = min(self._slots, requests.PAGE_KEYS)
        return Operation(RANGE, request.SerializeToString(), result)

    async def is_first(self, place: QueueEntry) -> bool:
        _, members = await self._members(self._timeout)
        return len(_earlier(members, place)) < self._slots

    async def _watch_until_first(self, place: QueueEntry) -> QueueEntry | None:
        if owner := await self._among_oldest(place):
            return owner
        while True:
            revision, members = await self._members(math.inf)
            if not any(place.is_same(member) for member in members):
                return None
            waits_for = {member.key: member for member in _earlier(members, place)}
            try:
                return await self._has_room(place, waits_for, revision)
            except Compacted:
                continue

    async def _has_room(self, place: QueueEntry, waits_for: dict[bytes, KeyValue], revision: int) -> QueueEntry | None:
        """Wait until fewer than `slots` members are before this one. Returns None if its key was deleted."""
        if len(waits_for) < self._slots:
            return replace(place, seen_at=revision)
        async with self.watch(None, revision=revision + 1) as events:
            async for batch in events:
                for event in batch:
                    if event.key == place.key and not place.is_same(event.item):
                        return None
                    member = waits_for.get(event.key)
                    if member is not None and not _is_same(member, event.item):
                        del waits_for[event.key]
                if len(waits_for) < self._slots:
                    return replace(place, seen_at=batch.revision)
        raise AssertionError("a watch ended without an error")

    async def _members(self, timeout: float) -> tuple[int, list[KeyValue]]:
        """Return the store's revision, and the keys of all members that the queue had at this revision."""
        return await self.find(lambda: requests.all_members(self.prefix), timeout)


def _earlier(members: list[KeyValue], place: QueueEntry) -> list[KeyValue]:
    return [member for member in members if member.create_revision < place.revision]


def _is_same(member: KeyValue, item: KeyValue) -> bool:
    """Whether `item` is a later version of `member`: not created again, and on the same lease."""
    return (item.create_revision, item.lease) == (member.create_revision, member.lease)


def checked_slots(slots: int) -> int:
    """Return `slots`, or raise ConfigError unless it is a whole number greater than 0."""
    if not isinstance(slots, int) or isinstance(slots, bool) or slots < 1:
        raise ConfigError(f"slots is {slots!r}; it must be a whole number greater than 0")
    return slots
