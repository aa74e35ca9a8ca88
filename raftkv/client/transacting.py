"""Transactions that read keys before they write: `transact`, and a `txn` that contains increments.

    read at one revision ─► decide ─► write, if nothing that was read has changed ─► otherwise again

After a conflict, the transactions of one client that use the same keys run one after the other. If n callers changed
the same keys at the same time, they would need about n² / 2 attempts. A transaction *has its turn* while it holds the
client's mutex for this (`Sender.contention`).

`settled` awaits a result only if it is awaitable (`threads/forwarding.py`).
"""

from __future__ import annotations

import asyncio
import time
import weakref
from collections.abc import Callable, Iterable
from datetime import datetime
from typing import TYPE_CHECKING, Any, SupportsIndex, TypeVar

from raftkv.client import calls
from raftkv.client.calls import Key, Value, to_bytes
from raftkv.client.counters import number_in, put_of, unchanged
from raftkv.client.limits import timeout_until
from raftkv.client.sending import Sender
from raftkv.client.threads.forwarding import settled
from raftkv.client.transaction import OPERATIONS, TxnBuilder, TxnOperation
from raftkv.client.values import IncrementResult, KeyValue, RangeResult, TxnResult
from raftkv.durations import Duration
from raftkv.errors import Compacted, DeadlineExceeded, FailedPrecondition, NotFound, Outcome
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.client.scheduling.job_queue import AsyncJobQueue, JobQueue

T = TypeVar("T")


class AttemptBase:
    """The reads and writes of one attempt; see `AsyncAttempt`.

    Attributes:
        revision: revision of all reads in this attempt; 0 before the first read.
    """

    def __init__(self, transaction: _Transaction) -> None:
        self._transaction = transaction
        self._read = transaction.known.copy()
        self._own: dict[bytes, KeyValue | None] = {}
        self._writes: dict[bytes, TxnOperation] = {}
        self._jobs: dict[object, TxnOperation] = {}
        self.revision = transaction.known_revision

    async def _find(self, key: Key) -> KeyValue | None:
        """Read a key. If this attempt has already written the key, the result contains the new value."""
        data = to_bytes(key)
        if data in self._own:
            return self._own[data]
        if data not in self._read:
            item, revision = await self._transaction.read(data, self.revision)
            if self.revision not in (0, revision):
                # Several first reads ran at the same time, and another one has set the revision of this attempt.
                item, revision = await self._transaction.read(data, self.revision)
            self._read[data], self.revision = item, revision
        return self._read[data]

    def put(self, key: Key, value: Value, *, lease: SupportsIndex = 0, ttl: Duration | None = None) -> None:
        """Store a value when the transaction is committed. `lease` and `ttl` are as for `AsyncClient.put`."""
        operation = OPERATIONS.put(key, value, lease=lease, ttl=ttl)
        request = operation._op.request_put
        self._own[request.key] = KeyValue(request.key, request.value, 0, 0, 0, request.lease)
        self._write(request.key, operation)

    def delete(self, key: Key) -> None:
        """Delete a key when the transaction is committed."""
        operation = OPERATIONS.delete(key)
        self._own[operation._op.request_delete_range.key] = None
        self._write(operation._op.request_delete_range.key, operation)

    def add_job(
        self,
        queue: JobQueue | AsyncJobQueue,
        value: Value,
        *,
        id: str | None = None,  # noqa: A002 - as in `JobQueue.put`
        delay: Duration | None = None,
        at: datetime | None = None,
    ) -> None:
        """Add a job to `queue` when the transaction is committed. The other arguments are those of the queue's `put`."""
        operation = queue.adding(value, id=id, delay=delay, at=at)
        # As with `put`, the first job with an ID stays. A transaction could not write the key of the ID twice.
        self._jobs.setdefault(len(self._jobs) if id is None else (queue._store.name, id), operation)

    def _write(self, key: bytes, operation: TxnOperation) -> None:
        """Add a write. It replaces an earlier write to the same key: a transaction can change a key only once."""
        self._writes.pop(key, None)
        self._writes[key] = operation

    async def _commit(self) -> bool:
        """Apply the writes. Returns False if a key that was read has changed."""
        if not (self._writes or self._jobs):
            return True
        builder = TxnBuilder(self._transaction.namespace)
        builder.when(*(unchanged(key, item) for key, item in self._read.items()))
        builder.then(*self._writes.values(), *self._jobs.values()).otherwise(*map(OPERATIONS.get, self._read))
        done = await self._transaction.commit(builder)
        if done.succeeded:
            self._transaction.succeeded(self._read)
        else:
            self._transaction.conflicted(list(self._read), done)
        return done.succeeded


class AsyncAttempt(AttemptBase):
    """One attempt of `AsyncClient.transact`. All reads see one revision, and all writes are applied at its end."""

    async def get(self, key: Key) -> KeyValue | None:
        """Read a key, including this attempt's own writes. Returns None if it does not exist."""
        return await self._find(key)

    async def require(self, key: Key) -> KeyValue:
        """Do the same as `get`, but raise KeyError if the key does not exist."""
        found = await self._find(key)
        if found is None:
            raise KeyError(key)
        return found


class _Transaction:
    """One call of `transact`, which can make several attempts to apply the transaction.

    Attributes:
        known: keys with their values, which were read after the last conflict.
        known_revision: revision at which these keys were read; 0 if there are none.
        is_over: set before `end`, because a signal can interrupt a call, but not an assignment.
    """

    def __init__(self, sender: Sender, seconds: float) -> None:
        self.known: dict[bytes, KeyValue | None] = {}
        self.known_revision = 0
        self.is_over = False
        self._sender = sender
        self._end = time.monotonic() + seconds
        self._turn = 0
        """The number with which this transaction holds the mutex; 0 if it does not."""
        self._has_lost = False
        """Whether it has had a conflict with another client."""

    @property
    def namespace(self) -> bytes:
        return self._sender.engine_provider.namespace

    @property
    def left_s(self) -> float:
        return timeout_until(self._end)

    async def send(self, builder: TxnBuilder) -> TxnResult:
        return await self._sender.send(calls.txn(builder._request), self.left_s)

    async def commit(self, builder: TxnBuilder) -> TxnResult:
        return await commit(self._sender, builder, self.left_s)

    async def read(self, key: bytes, revision: int) -> tuple[KeyValue | None, int]:
        """Read a key at `revision` (0: the current revision). Returns the item and the revision of the read."""
        if revision:
            return await self._sender.send(calls.get(key, revision=revision), self.left_s), revision
        if not self._turn and self._sender.contention.is_expected(key):
            await self._take_turn()
        await self.give_way(key)
        done = await self.send(TxnBuilder().then(OPERATIONS.get(key)))
        return _items(done)[0], done.revision

    def learn(self, keys: list[bytes], found: TxnResult) -> None:
        """Store the keys that a transaction has read, so that the next attempt can use them."""
        self.known, self.known_revision = dict(zip(keys, _items(found), strict=True)), found.revision

    def conflicted(self, keys: list[bytes], found: TxnResult) -> None:
        """Record a conflict, and keep the keys that the failed transaction has read for the next attempt."""
        self._sender.contention.note(keys)
        if self._turn:
            # Until this transaction has its turn, other transactions of the same client can cause conflicts.
            self._has_lost = True
            for key in keys:
                self._sender.backoff.lost(key)
        self.learn(keys, found)

    def succeeded(self, keys: Iterable[bytes]) -> None:
        """Record that the transaction was applied without a conflict on these keys."""
        if not self._has_lost:
            for key in keys:
                self._sender.backoff.won(key)

    async def give_way(self, key: bytes) -> None:
        """If other clients also change this key, pause before the first attempt."""
        pause_s = min(self._sender.backoff.pause_s(key), self.left_s / 2)
        if pause_s and not self._has_lost:
            await self._sender.run(lambda _: asyncio.sleep(pause_s))

    async def prepare_again(self) -> None:
        """Prepare the next attempt after a conflict, and wait for this client's other conflicting transactions.

        Raises:
            DeadlineExceeded: there is no time left for another attempt. The transaction was not applied.
        """
        if time.monotonic() >= self._end:
            raise DeadlineExceeded(
                "the deadline passed: other clients kept changing these keys", outcome=Outcome.NOT_APPLIED
            )
        if not self._turn:
            await self._take_turn()
            self.forget()  # Other callers might have changed the keys while this transaction waited.

    def forget(self) -> None:
        """Discard what was read, so that the next attempt reads all keys again."""
        self.known, self.known_revision = {}, 0

    async def _take_turn(self) -> None:
        turn, caller, left_s = self._sender.contention.mutex, self._sender.caller(), self.left_s
        alive = weakref.ref(self)

        async def take(_: object) -> int:
            async with asyncio.timeout(left_s):
                return await turn.take(caller, lambda: (transaction := alive()) is None or transaction.is_over)

        try:
            self._turn = await self._sender.run(take, self.left_s)
        except TimeoutError:
            raise DeadlineExceeded(
                "the deadline passed: this client's other transactions were still using these keys",
                outcome=Outcome.NOT_APPLIED,
            ) from None

    async def end(self) -> None:
        """End the turn of this transaction, so that the next waiting transaction can begin."""
        if self._turn:
            turn, number = self._sender.contention.mutex, self._turn

            async def give_back(_: object) -> None:
                turn.give_back(number)

            await self._sender.run(give_back)


async def transact(
    sender: Sender, attempt: Callable[[_Transaction], Any], function: Callable[[Any], Any], timeout: Duration | None
) -> Any:
    """See `AsyncClient.transact`. `attempt` creates a new argument for each call of `function`."""
    transaction = _Transaction(sender, sender.seconds(timeout))
    try:
        while True:
            current = attempt(transaction)
            try:
                result = await settled(function(current))
                if await current._commit():
                    return result
            except Compacted:
                transaction.forget()
            await transaction.prepare_again()
    finally:
        transaction.is_over = True
        await transaction.end()


async def commit(sender: Sender, builder: TxnBuilder, timeout: Duration | None) -> TxnResult:
    """Apply a transaction; see `AsyncTxn.commit`."""
    if builder._expiring:
        return await _commit_with_ttls(sender, builder, timeout)
    if builder._counters:
        return await _commit_with_counters(sender, builder, timeout)
    return await sender.send(calls.txn(builder._request), timeout)


def counter_minimum_error(subject: object) -> FailedPrecondition:
    """Return the error of a transaction that has failed only because a counter would fall below its `least` value."""
    return FailedPrecondition(f"a counter would fall below its least value: {subject!r} has written nothing")


async def _commit_with_ttls(sender: Sender, builder: TxnBuilder, timeout: Duration | None) -> TxnResult:
    """Apply a copy of a transaction, in which the puts with a TTL have shared leases. If one of these has expired or
    was revoked, take new ones.
    """
    end = time.monotonic() + sender.seconds(timeout)
    leased = TxnBuilder()
    leased._request.CopyFrom(builder._request)
    leased._counters = builder._counters
    is_repeated = False
    while True:
        for put in builder._expiring:
            put.find_in(leased._request).lease = await sender.shared_lease(put.ttl, end)
        try:
            return await commit(sender, leased, timeout_until(end))
        except NotFound as error:
            is_of_caller = is_repeated and _has_lease(builder._request)
            if is_of_caller or not sender.expiry.may_repeat(error, end):
                raise
        is_repeated = True


async def _commit_with_counters(sender: Sender, builder: TxnBuilder, timeout: Duration | None) -> TxnResult:
    """Apply a transaction that contains `op.increment`. The client reads the counters first, and repeats the
    transaction if a counter has changed in the meantime.

    If a counter would fall below its `least` value, the transaction fails as if a condition did not hold.
    """
    wanted, changes = builder._request, builder._counters
    keys = [change.key for change in changes.values()]
    reads = [OPERATIONS.get(key)._op for key in keys]
    transaction = _Transaction(sender, sender.seconds(timeout))
    try:
        await transaction.give_way(keys[0])
        while True:
            if not transaction.known:
                transaction.learn(keys, await transaction.send(TxnBuilder().then(*map(OPERATIONS.get, keys))))
            known = transaction.known
            numbers = {position: number_in(known[change.key]) + change.by for position, change in changes.items()}
            is_allowed = all(
                change.least is None or numbers[position] >= change.least for position, change in changes.items()
            )
            attempt = TxnBuilder().when(*(unchanged(key, item) for key, item in known.items()))
            attempt._request.usesReserve = wanted.usesReserve  # Whether a full store still accepts it.
            if is_allowed:
                attempt._request.compare.extend(wanted.compare)
                attempt._request.success.extend(wanted.success)
                for position, change in changes.items():
                    attempt._request.success[position].request_put.CopyFrom(
                        put_of(change.key, known[change.key], numbers[position])
                    )
                failed = rpc_pb2.TxnRequest(compare=wanted.compare, success=reads, failure=wanted.failure)
                attempt._request.failure.add().request_txn.CopyFrom(failed)
            else:
                attempt._request.success.extend(wanted.failure)
                attempt._request.failure.extend(reads)
            done = await transaction.send(attempt)
            if done.succeeded:
                transaction.succeeded(keys)
                return _counted(done, numbers) if is_allowed else TxnResult(False, done.revision, done.responses)
            if is_allowed:
                (nested,) = done.responses
                assert isinstance(nested, TxnResult), "a nested transaction has a result of its own"
                if not nested.succeeded:
                    return TxnResult(False, done.revision, nested.responses)
                done = TxnResult(False, done.revision, nested.responses)
            transaction.conflicted(keys, done)
            await transaction.prepare_again()
    finally:
        transaction.is_over = True
        await transaction.end()


def _counted(done: TxnResult, numbers: dict[int, int]) -> TxnResult:
    """Replace the responses of the counters' puts by their new values, which are given by position."""
    responses = list(done.responses)
    for position, number in numbers.items():
        responses[position] = IncrementResult(done.revision, number)
    return TxnResult(True, done.revision, tuple(responses))


def _items(done: TxnResult) -> list[KeyValue | None]:
    """Return the keys that a transaction has read."""
    found = [response.first for response in done.responses if isinstance(response, RangeResult)]
    assert len(found) == len(done.responses), "every get must return a range result"
    return found


def _has_lease(request: rpc_pb2.TxnRequest) -> bool:
    return any(
        one.request_put.lease or (one.HasField("request_txn") and _has_lease(one.request_txn))
        for one in (*request.success, *request.failure)
    )
