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
from raftkv.client.coordination.asyncio_wrappers import AsyncLock
from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.local_mutex import Caller, running_task, this_task
from raftkv.client.coordination.locking import Lock
from raftkv.client.coordination.loop_tasks import CLEANUP_S, EngineProvider, perform_with_retries
from raftkv.client.coordination.signatures import sign
from raftkv.client.operation import RANGE, Operation
from raftkv.client.threads.blocks import if_interrupted, interrupt_safe_exit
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

    @interrupt_safe_exit
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._left(threading.current_thread()).__exit__(kind, error, trace)


class SlotQueue(KeyQueue):
    """The queue of a semaphore, whose first `slots` contenders are owners.

    A contender is a caller with a key in the queue (`coordination/key_queue.py`). If the server has no call that waits
    for a slot, as with etcd, it watches the whole queue, because any earlier contender might leave first.
    """

    def __init__(self, engine_provider: EngineProvider, name: Key, slots: int, *, timeout: float) -> None:
        super().__init__(engine_provider, name, timeout=timeout)
        self._slots = slots

    def _signature(self, since: float) -> bytes:
        """Return the value of a contender's key, which names its process and the number of slots."""
        return sign(since, self._slots)

    async def is_full(self) -> bool:
        """Any `slots` contenders show it, so all keys are read only if the first ones include other data."""
        has_enough, are_contenders = await perform_with_retries(self._engine_provider, self._sampling, self._timeout)
        if not has_enough or are_contenders:
            return has_enough
        _, contenders = await self._contenders(self._timeout)
        return len(contenders) >= self._slots

    def _sampling(self) -> Operation[tuple[bool, bool]]:
        """Ask whether the queue has at least `slots` keys, and whether its first keys are as many contenders."""

        def result(found: rpc_pb2.RangeResponse) -> tuple[bool, bool]:
            if found.count < self._slots:
                return False, False
            return True, sum(requests.is_contender(self.prefix, one) for one in found.kvs) == self._slots

        request = rpc_pb2.RangeRequest(key=self.prefix, range_end=requests.end_of(self.prefix), keys_only=True)
        request.limit = min(self._slots, requests.PAGE_KEYS)
        return Operation(RANGE, request.SerializeToString(), result)

    async def is_first(self, entry: QueueEntry) -> bool:
        _, contenders = await self._contenders(self._timeout)
        return len(_earlier(contenders, entry)) < self._slots

    async def _watch_until_first(self, entry: QueueEntry) -> QueueEntry | None:
        if owner := await self._among_oldest(entry):
            return owner
        while True:
            revision, contenders = await self._contenders(math.inf)
            if not any(entry.is_same(contender) for contender in contenders):
                return None
            waits_for = {contender.key: contender for contender in _earlier(contenders, entry)}
            try:
                return await self._has_room(entry, waits_for, revision)
            except Compacted:
                continue

    async def _has_room(self, entry: QueueEntry, waits_for: dict[bytes, KeyValue], revision: int) -> QueueEntry | None:
        """Wait until fewer than `slots` contenders are before this one. Returns None if its key was deleted."""
        if len(waits_for) < self._slots:
            return replace(entry, seen_at=revision)
        async with self.watch(None, revision=revision + 1) as events:
            async for batch in events:
                for event in batch:
                    if event.key == entry.key and not entry.is_same(event.item):
                        return None
                    contender = waits_for.get(event.key)
                    if contender is not None and not _is_same(contender, event.item):
                        del waits_for[event.key]
                if len(waits_for) < self._slots:
                    return replace(entry, seen_at=batch.revision)
        raise AssertionError("a watch ended without an error")

    async def _contenders(self, timeout: float) -> tuple[int, list[KeyValue]]:
        """Return the store's revision, and the keys of all contenders that the queue had at this revision."""
        return await self.find(lambda: requests.all_contenders(self.prefix), timeout)


def _earlier(contenders: list[KeyValue], entry: QueueEntry) -> list[KeyValue]:
    return [contender for contender in contenders if contender.create_revision < entry.revision]


def _is_same(contender: KeyValue, item: KeyValue) -> bool:
    """Whether `item` is a later version of `contender`: not created again, and on the same lease."""
    return (item.create_revision, item.lease) == (contender.create_revision, contender.lease)


def checked_slots(slots: int) -> int:
    """Return `slots`, or raise ConfigError unless it is a whole number greater than 0."""
    if not isinstance(slots, int) or isinstance(slots, bool) or slots < 1:
        raise ConfigError(f"slots is {slots!r}; it must be a whole number greater than 0")
    return slots
