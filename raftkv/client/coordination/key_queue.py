"""A queue of keys in the store, in which contenders wait for the first place. See `raftkv.pb.key_queue_requests`.

A *contender* holds or waits for a lock, or is a candidate in an election. Its *signature* names its process
(`signatures.py`). A *reader* wants a shared lock, and a *writer* an exclusive one. With raftkv, a contender waits in
one long call to a node, `WaitForTurn`; with etcd, it watches the key before its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from operator import index
from typing import Any, Final, TypeVar

from raftkv.client import calls
from raftkv.client.calls import Key, to_bytes
from raftkv.client.coordination.leasing import LeaseKeeper
from raftkv.client.coordination.loop_tasks import EngineProvider, log, perform_with_retries
from raftkv.client.coordination.signatures import leader_key, sign
from raftkv.client.operation import LOCK, Kind, Operation
from raftkv.client.transaction import Condition
from raftkv.client.transport.outcomes import CallFailed
from raftkv.client.values import KeyValue, RangeResult, TxnResult
from raftkv.client.watches.watch_cursor import WatchCursor, watch_request
from raftkv.client.watches.watching import AsyncWatch
from raftkv.errors import TOO_MANY_REQUESTS, Code, Compacted, FutureRevision, LeaseLost, RequestError, ResourceExhausted
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import paths, rpc_pb2, store_pb2

T = TypeVar("T")

WAIT_FOR_TURN: Final = Kind(
    name="wait_for_turn", path=paths.WAIT_FOR_TURN, parse=store_pb2.WaitForTurnResponse.FromString, reads=True
)
WAIT_CALL_S: Final = 86_400.0
"""Time limit of a call that waits at a node."""
_SLOTS_MAX: Final = 2**32 - 1
WATCH_START_S: Final = 1e6
"""Time for a server to accept a watch of a queue: practically no limit, since the loss of the lease ends the wait."""
BUSY_PAUSE_S: Final = 0.5
NODE_WAITS_MAX: Final = 3
"""A waiter whose node fails asks up to this many nodes, before it waits with a watch."""
LONG_WAIT_S: Final = 1.0
"""After a shorter wait, the time at which an owner has entered the queue stands for the time at which it became one."""
COPY_DISTANCE_MIN: Final = 10_000_000
"""A key that `raftkv migrate` has copied has a create revision far more than this above the original's. No contender
misses as many revisions within its TTL.
"""


@dataclass(frozen=True, slots=True)
class QueueEntry:
    """A contender's key.

    Attributes:
        key: the contender's key.
        revision: revision at which the key was created.
        lease: the ID of the lease to which the key is attached.
        seen_at: latest revision at which the client has seen the key.
        was_free: whether the response to `enter` has shown that the contender is an owner.
        was_full: whether it has shown more keys than there can be owners, or a writer before a reader.
        has_waited: whether the contender has waited for `LONG_WAIT_S` or longer.
    """

    key: bytes
    revision: int
    lease: int
    seen_at: int
    was_free: bool = False
    was_full: bool = False
    has_waited: bool = False

    def fence(self, namespace: bytes) -> Condition:
        """Return a condition that makes a transaction fail if the contender has left the queue."""
        is_attached = requests.attached_to(self.key, self.lease)
        return Condition(requests.created_at(self.key, self.revision), (is_attached,), namespace)

    def is_same(self, item: KeyValue) -> bool:
        """Return whether `item` is this contender's key and is still attached to the contender's lease."""
        return (item.key, item.create_revision, item.lease) == (self.key, self.revision, self.lease)

    def is_copy(self, item: KeyValue) -> bool:
        """Return whether `item` is this contender's key after a migration, which keeps the lease and the order of keys."""
        is_far = item.create_revision >= self.revision + COPY_DISTANCE_MIN
        return is_far and (item.key, item.lease) == (self.key, self.lease)


class OtherMode(RuntimeError):
    """A lease has one key in a queue, so it cannot be both a reader and a writer."""

    def __init__(self, prefix: bytes) -> None:
        super().__init__(f"the lock {prefix[:-1]!r} cannot be shared and exclusive on one lease: release it first")


class KeyQueue:
    """A queue in the store, whose contenders are keys that begin with the same name.

    Args:
        engine_provider: sends the requests of the client.
        name: prefix of the keys, without the slash at its end.
        timeout: seconds for each call.
        is_election: whether contenders have values. Otherwise, their keys contain signatures.
    """

    is_shared = False
    """Whether this client's contender is a reader; see `reader_queue.py`."""
    _slots = 1
    """The number of contenders that are owners at the same time."""

    def __init__(
        self, engine_provider: EngineProvider, name: Key, *, timeout: float, is_election: bool = False
    ) -> None:
        self.prefix = requests.prefix_of(to_bytes(name, "name"))
        self._is_election = is_election
        self._engine_provider = engine_provider
        self._timeout = timeout

    def has_contender(self, item: KeyValue) -> bool:
        """Return whether `item` is the key of a contender of this queue."""
        return requests.is_contender(self.prefix, item)

    def _signature(self, since: float) -> bytes:
        return sign(since)

    def _stored(self, value: bytes) -> bytes:
        return value if self._is_election else self._signature(time.time())

    def signing(self, entry: QueueEntry, since: float) -> Operation[TxnResult] | None:
        """Return the request that records since when a contender is an owner; None if its key already shows that."""
        if not (self._is_election or entry.has_waited):
            return None
        key = leader_key(entry.lease) if self._is_election else entry.key
        put = rpc_pb2.RequestOp(request_put=calls.put_request(key, self._signature(since), lease=entry.lease))
        return calls.txn(requests.change(entry.key, entry.revision, put, lease=entry.lease))

    def entering(self, lease: LeaseKeeper, value: bytes) -> Operation[tuple[QueueEntry | None, int]]:
        """Return raftkv's compound command that adds a key, and finds out whether it is an owner. It also grants a
        *presumed* lease, which has only an ID so far. Its result is the entry (None if the key existed), and the lease's
        TTL. Needs `Engine.has_compound_commands`.
        """
        lease_id, ttl = (lease.id, lease.ttl) if lease.is_presumed else (index(lease), 0)

        def result(done: store_pb2.LockResponse) -> tuple[QueueEntry | None, int]:
            key, created = requests.key_of(self.prefix, lease_id), done.create_revision
            was_free, was_full = self._standing(done)
            entry = QueueEntry(key, created, lease_id, created, was_free, was_full)
            return entry if created else None, done.ttl

        request = store_pb2.LockRequest(prefix=self.prefix, lease=lease_id, grant_ttl=ttl, value=self._stored(value))
        return Operation(LOCK, request.SerializeToString(), result)

    def _standing(self, done: store_pb2.LockResponse) -> tuple[bool, bool]:
        """Return `was_free` and `was_full` of a new entry."""
        return 0 < done.key_count <= self._slots, done.key_count > self._slots

    def leaving(self, entry: QueueEntry) -> Operation[bool]:
        """Like `entering`, for a request that revokes the contender's lease. Its result is whether the key existed."""
        request = store_pb2.LockRequest(prefix=self.prefix, lease=entry.lease, leaves=True)
        return Operation(LOCK, request.SerializeToString(), lambda done: done.create_revision == entry.revision)

    async def enter(self, lease: LeaseKeeper, value: bytes, *, spent_s: float = 0.0) -> tuple[QueueEntry, bytes]:
        """Add a key on `lease` to the queue, unless this key exists already. Returns its entry and its stored value.

        `spent_s` is the part of the timeout that an earlier attempt has used.
        """
        if lease.is_presumed or self._engine_provider.current_engine().has_compound_commands:
            entry, ttl = await lease.unanswered.send(lambda: self.entering(lease, value), self._timeout - spent_s)
            if lease.confirm(ttl):
                lease.start_on(self._engine_provider.current_engine())
            if entry is not None:
                return entry, value
        lease_id = index(lease)
        request = requests.enter(self.prefix, lease_id, self._stored(value))
        request.usesReserve = True  # A full store accepts it, too.
        key = request.compare[0].key
        while True:
            done = await lease.unanswered.send(lambda: calls.txn(request), self._timeout)
            if done.succeeded:
                return QueueEntry(key, done.revision, lease_id, done.revision), value
            (found,) = done.responses
            assert isinstance(found, RangeResult), f"a get was answered by {found!r}"
            assert found.first is not None, f"{key!r} does not exist, though the same transaction found it"
            if self.has_contender(found.first):
                if not self._is_election and requests.is_shared(found.first.value) != self.is_shared:
                    raise OtherMode(self.prefix)
                stored = found.first.value if self._is_election else value
                return QueueEntry(key, found.first.create_revision, lease_id, done.revision), stored
            await perform_with_retries(
                self._engine_provider, lambda: calls.txn(requests.if_attached(key, lease_id)), self._timeout
            )

    async def entered(
        self, entering: asyncio.Future[tuple[QueueEntry, bytes]], lease: LeaseKeeper, *, timeout: float
    ) -> QueueEntry | None:
        """Return the entry that an earlier `enter` has created, even if it got no response; None if there is none."""
        if not entering.done():
            await asyncio.wait((entering,))
        timeout = await lease.unanswered.settle(timeout)  # Waits until no earlier request can still add the key.
        if not entering.cancelled():  # If the event loop has ended, the call was cancelled.
            if isinstance(entering.exception(), OtherMode):
                return None
            with contextlib.suppress(RequestError):
                return entering.result()[0]
        key = requests.key_of(self.prefix, lease.id)
        item = await perform_with_retries(self._engine_provider, lambda: calls.get(key), timeout)
        return None if item is None else QueueEntry(key, item.create_revision, item.lease, item.mod_revision)

    async def set_value(self, entry: QueueEntry, lease: LeaseKeeper, value: bytes, timeout: float) -> None:
        """Change the value of the contender's key.

        Raises:
            LeaseLost: the contender is not in the queue any more.
        """
        put = rpc_pb2.RequestOp(request_put=calls.put_request(entry.key, value, lease=lease))
        request = requests.change(entry.key, entry.revision, put, lease=entry.lease)
        # This transaction is not sent again if it might already have been applied, because a repetition could overwrite
        # a later value.
        done = await self._engine_provider.current_engine().perform(calls.txn(request), timeout)
        if not done.succeeded:
            raise LeaseLost(f"the key {entry.key!r} is gone: another client might be the owner now")

    async def is_first(self, entry: QueueEntry) -> bool:
        """Return whether no contender is ahead of this one. This does not check that its own key exists."""
        _, before = await self._last_before(entry, timeout=self._timeout)
        return before is None

    async def wait_until_owner(self, entry: QueueEntry) -> QueueEntry | None:
        """Wait until this contender is an owner. Returns its updated entry; None if its key was deleted."""
        began = time.monotonic()
        owner = await self._wait_until_first(entry)
        return replace(owner, has_waited=True) if owner and time.monotonic() - began >= LONG_WAIT_S else owner

    async def _wait_until_first(self, entry: QueueEntry) -> QueueEntry | None:
        owner = None
        if self._engine_provider.current_engine().has_batches:  # The server is raftkv.
            owner = None if entry.was_full else await self._among_oldest(entry)
            owner = owner or await self._wait_at_node(entry)
        return owner or await self._watch_until_first(entry)

    async def _among_oldest(self, entry: QueueEntry) -> QueueEntry | None:
        """Return the updated entry if one read shows that it is an owner. Unlike a listing, this read is cached by the
        server, and lets it answer the next `enter` by itself.
        """
        oldest = await self._read(lambda: calls.range_page(requests.oldest(self.prefix, self._slots)), math.inf)
        return replace(entry, seen_at=oldest.revision) if any(map(entry.is_same, oldest.items)) else None

    async def _wait_at_node(self, entry: QueueEntry) -> QueueEntry | None:
        """Return the updated entry when a node reports that it is an owner. None leaves all else to `_watch_until_first`,
        which waits through outages, and raises lasting errors.
        """
        request = self._waiting(entry).SerializeToString()
        for _ in range(NODE_WAITS_MAX):
            try:
                seen = (
                    await self._engine_provider.current_engine().watch_pool().wait(WAIT_FOR_TURN, request, WAIT_CALL_S)
                )
            except CallFailed as failed:
                if failed.failure.code is Code.RESOURCE_EXHAUSTED:
                    log.info("%r waits with a watch: %s", entry.key, failed.failure.message)
                # The read waits until the cluster serves again.
                if failed.failure.is_transient and await self._read_entry(entry) is not None:
                    continue
                return None
            return replace(entry, seen_at=max(entry.seen_at, seen.revision)) if seen.revision else None
        return None

    def _waiting(self, entry: QueueEntry) -> store_pb2.WaitForTurnRequest:
        return store_pb2.WaitForTurnRequest(
            prefix=self.prefix, lease=entry.lease, create_revision=entry.revision, slots=min(self._slots, _SLOTS_MAX)
        )

    async def _watch_until_first(self, entry: QueueEntry) -> QueueEntry | None:
        """Like `wait_until_owner`, with only the calls of etcd."""
        while True:
            revision, first = await self.owner(timeout=math.inf)
            if first is not None and entry.is_same(first):
                return replace(entry, seen_at=revision)
            (_, before), seen = await asyncio.gather(self._last_before(entry), self._read_entry(entry))
            if seen is None:
                return None
            if (ahead := before or first) is not None:
                await self._has_left(QueueEntry(ahead.key, ahead.create_revision, ahead.lease, revision))

    async def owner(self, *, timeout: float | None = None, at: int = 0) -> tuple[int, KeyValue | None]:
        """Return the revision of the read, and the key of the queue's first contender at this revision. See `find`."""
        return await self.find(lambda: requests.owner(self.prefix), self._timeout if timeout is None else timeout, at)

    async def is_full(self) -> bool:
        """Return whether a client that enters the queue now would have to wait for the lock or election."""
        return (await self.owner())[1] is not None

    async def deleted(self, entry: QueueEntry) -> QueueEntry | None:
        """Wait until the contender's key is deleted or detached from its lease. This might have happened already.

        If a migration has replaced the key by a copy, return the entry of that.
        """
        seen: QueueEntry | None = entry
        while seen is not None and seen.revision == entry.revision:
            seen = None if await self._has_left(seen) else await self._read_entry(seen, or_copy=True)
        return seen

    async def leave(self, entry: QueueEntry, *, timeout: float, revokes: bool = False) -> bool:
        """Delete the contender's key. Returns False if another client has deleted the key.

        With `revokes`, which needs `Engine.has_compound_commands`, the same request revokes the key's lease.
        """
        attempts = 0

        def attempt() -> Operation[Any]:
            nonlocal attempts
            attempts += 1
            if revokes:
                return self.leaving(entry)
            return calls.txn(requests.leave(entry.key, entry.revision, lease=entry.lease))

        done = await perform_with_retries(self._engine_provider, attempt, timeout)
        if not revokes and not done.succeeded:
            item = await perform_with_retries(self._engine_provider, lambda: calls.get(entry.key), timeout)
            if item is not None and entry.is_copy(item):
                return await self.leave(replace(entry, revision=item.create_revision), timeout=timeout)
        # An earlier attempt might have deleted the key, although its response was lost.
        return (done if revokes else done.succeeded) or attempts > 1

    def watch(self, key: bytes | None, *, revision: int) -> AsyncWatch:
        """Watch one key, or all keys of this queue."""
        return watch_from(self._engine_provider, revision, key=key, prefix=self.prefix if key is None else None)

    async def _last_before(self, entry: QueueEntry, *, timeout: float = math.inf) -> tuple[int, KeyValue | None]:
        """Return the revision at which the queue was read, and the key directly before the contender's key."""
        return await self.find(lambda: requests.last_before(self.prefix, entry.revision), timeout)

    async def _read_entry(self, entry: QueueEntry, *, or_copy: bool = False) -> QueueEntry | None:
        """Return a contender's current key; None if the contender has left."""
        request = rpc_pb2.RangeRequest(key=entry.key)  # With `keys_only`, etcd 3.7 leaves out the lease.
        found = await self._read(lambda: calls.range_page(request), math.inf)
        item = found.first
        if item is None or not (entry.is_same(item) or (or_copy and entry.is_copy(item))):
            return None
        return replace(entry, revision=item.create_revision, seen_at=found.revision)

    async def _has_left(self, entry: QueueEntry) -> bool:
        """Wait until a contender has left the queue. Returns False if the events that would show it are compacted."""
        try:
            async with self.watch(entry.key, revision=entry.seen_at + 1) as events:
                async for batch in events:
                    if not all(event.kind == "put" and entry.is_same(event.item) for event in batch):
                        return True
        except Compacted:
            return False
        raise AssertionError("a watch ended without an error")

    async def find(self, search: Callable[[], requests.Search], timeout: float, at: int = 0) -> tuple[int, Any]:
        """Search for a key. Returns the revision of the search, and the key that was found, or None.

        The revision is `at` if the store has it, and otherwise the current one.
        """
        while True:
            steps = search()
            request, revision = next(steps), at
            request.revision = at
            try:
                while True:
                    found = await self._read(partial(calls.range_page, request), timeout)
                    revision = revision or found.revision
                    request = steps.send((revision, found.items))
            except StopIteration as end:
                return revision, end.value
            except (Compacted, FutureRevision):  # A restore from a snapshot can take revisions back.
                at = 0

    async def _read(self, make: Callable[[], Operation[T]], timeout: float) -> T:
        """Like `perform_with_retries`, but also repeat a read that a busy node refuses. A waiter would otherwise lose its place."""
        end = time.monotonic() + timeout
        while True:
            try:
                return await perform_with_retries(self._engine_provider, make, end - time.monotonic())
            except ResourceExhausted as error:
                if not error.message.startswith(TOO_MANY_REQUESTS) or end - time.monotonic() <= BUSY_PAUSE_S:
                    raise
            await asyncio.sleep(BUSY_PAUSE_S)


def watch_from(
    engine_provider: EngineProvider, revision: int, *, key: bytes | None = None, prefix: bytes | None = None
) -> AsyncWatch:
    """Watch one key, or all keys with a prefix, from a given revision until the client is closed."""
    request = watch_request(key, None, prefix=prefix, revision=revision, previous=False, only=None)
    cursor = WatchCursor(request, progress=False, history=engine_provider.current_engine().history)
    return AsyncWatch(lambda: engine_provider.current_engine().watch_pool(), cursor, WATCH_START_S)
