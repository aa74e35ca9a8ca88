"""Copies keys from one cluster to another, for `raftkv migrate`.

    all keys of the source at one revision ──┐
                                             ├─► differences ─► transactions, several in flight ──┐
    all keys of the destination ─────────────┘                                                    ├─► destination
    later changes of the source ─► whole revisions in order, as one transaction ──────────────────┘

Both clusters are read in parallel in key order. By comparing all keys, `Copy` can fill an empty cluster, continue after
an interruption, and prove at the end that both clusters are equal.

If servers fail, copying continues as soon as they are available again. If the destination permanently rejects a change,
the migration skips and records the change.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from raftkv.client import AsyncClient, AsyncWatch, KeyValue, TxnOperation, WatchBatch
from raftkv.client.transaction import TxnBuilder
from raftkv.errors import (
    NO_SPACE,
    TOO_MANY_REQUESTS,
    Compacted,
    DeadlineExceeded,
    InvalidArgument,
    RequestError,
    ResourceExhausted,
    Unavailable,
)

OPERATIONS_MAX: Final = 128
"""Maximum number of operations in a transaction, with the default flags of a server."""
NESTED_MAX: Final = 8
WHOLE_MAX: Final = NESTED_MAX * (OPERATIONS_MAX - NESTED_MAX)
"""Maximum number of changes in one transaction that contains nested transactions."""
TRANSACTION_BYTES: Final = 256 << 10
TRANSACTIONS_IN_FLIGHT: Final = 8
COMPARISONS_MAX: Final = 5
QUIET_S: Final = 0.5

_GONE: Final = (Unavailable, DeadlineExceeded)
"""Errors after which the server or the connection might recover, so that the request is repeated."""


@dataclass(frozen=True, slots=True)
class Change:
    """The new value of a key, or None if the key was deleted."""

    key: bytes
    value: bytes | None


@dataclass(slots=True)
class Side:
    """The number of keys in one of the two clusters, and a hash over these keys and their values."""

    keys: int = 0
    digest: Any = field(default_factory=hashlib.sha256)

    def add(self, item: KeyValue) -> None:
        self.keys += 1
        self.digest.update(b"%d %d %b%b" % (len(item.key), len(item.value), item.key, item.value))


@dataclass(slots=True)
class Comparison:
    """The result of comparing the keys of the source and the destination once.

    Attributes:
        revision: revision of the source at which the clusters were compared.
        different: number of keys that were different, and were written to the destination.
        leased: keys that have a lease in the source, by the ID of the lease.
    """

    source: Side = field(default_factory=Side)
    destination: Side = field(default_factory=Side)
    revision: int = 0
    different: int = 0
    leased: dict[int, list[bytes]] = field(default_factory=dict)

    @property
    def is_equal(self) -> bool:
        return not self.different and self.source.digest.digest() == self.destination.digest.digest()


class Copy:
    """Copies all keys with a given prefix from one cluster to another.

    Attributes:
        revision: revision of the source up to which everything was copied.
        looked_at: number of keys that the current comparison has read from the source.
        changes: number of changes that were copied after the first full copy.
        torn: number of revisions that were copied in several transactions, because they did not fit into one.
        left_out: keys that the destination has rejected, and the reasons.
    """

    def __init__(
        self, source: AsyncClient, destination: AsyncClient, prefix: bytes, *, tell: Callable[[str], None]
    ) -> None:
        self._source = source
        self._destination = destination
        self._prefix = prefix
        self._tell = tell
        self.revision = 0
        self.looked_at = 0
        self.changes = 0
        self.torn = 0
        self.left_out: dict[bytes, str] = {}

    # All keys.

    async def copy(self) -> None:
        """Make the destination equal to the state that the source had at one revision.

        Raises:
            RequestError: the source repeatedly compacts its history faster than it can be read.
        """
        furthest = attempts = 0
        while True:
            try:
                self.revision = (await self._make_equal()).revision
                return
            except Compacted as error:
                # A retry can get further, because it does not rewrite keys that are already equal. `attempts` counts
                # consecutive attempts that compared no more keys than the best one so far.
                attempts = 0 if self.looked_at > furthest else attempts + 1
                furthest = max(furthest, self.looked_at)
                if attempts == COMPARISONS_MAX:
                    raise RequestError(
                        f"{error}: compaction must keep the history until all keys have been read"
                    ) from error
                self._tell("the revision that was read has been compacted: reading the keys again")

    async def compare(self) -> Comparison:
        """Compare the destination with the source at `self.revision`, and write the differences, until both are equal."""
        revision = self.revision
        for _ in range(COMPARISONS_MAX):
            try:
                found = await self._make_equal(revision)
            except Compacted:
                revision = 0
                continue
            self.revision = revision = found.revision
            if found.is_equal:
                return found
            self._tell(f"{found.different:,} keys differed and were corrected: comparing again")
        raise RequestError("the destination still differs from the source: is another client writing to it?")

    async def _make_equal(self, revision: int = 0) -> Comparison:
        """Compare all keys of both clusters, and write the keys that differ to the destination."""
        found = Comparison()
        self.looked_at = 0
        source = self._source.range(prefix=self._prefix, revision=revision)
        destination = self._destination.range(prefix=self._prefix)
        in_flight = _InFlight()
        try:
            changes: list[Change] = []
            size = 0
            async for change in self._differences(source, destination, found):
                changes.append(change)
                size += len(change.key) + len(change.value or b"")
                if len(changes) == OPERATIONS_MAX or size >= TRANSACTION_BYTES:
                    await in_flight.add(self._write(changes))
                    changes, size = [], 0
            if changes:
                await in_flight.add(self._write(changes))
            await in_flight.settle()
        except Compacted:
            await in_flight.settle()  # Finish the running transactions before the keys are read again.
            raise
        finally:
            await in_flight.cancel()
        found.revision = source.revision
        return found

    async def _differences(
        self, source: AsyncIterator[KeyValue], destination: AsyncIterator[KeyValue], found: Comparison
    ) -> AsyncIterator[Change]:
        here, there = await self._next_to_copy(source), await self._next(destination)
        while here is not None or there is not None:
            if here is None or (there is not None and there.key < here.key):
                assert there is not None, "one of both sides has a key"
                found.destination.add(there)
                found.different += 1
                yield Change(there.key, None)
                there = await self._next(destination)
                continue
            found.source.add(here)
            self.looked_at += 1
            if here.lease:
                found.leased.setdefault(here.lease, []).append(here.key)
            is_there = there is not None and there.key == here.key
            if not is_there or there is None or there.value != here.value or there.lease not in (0, here.lease):
                # If the key is attached to a wrong lease in the destination, write the key again without a lease.
                # Otherwise, the destination would delete the key when the wrong lease expires. At the end of the
                # migration, the key is attached to the lease that it has in the source.
                found.different += 1
                yield Change(here.key, here.value)
            if is_there and there is not None:
                found.destination.add(there)
                there = await self._next(destination)
            here = await self._next_to_copy(source)

    async def _next_to_copy(self, items: AsyncIterator[KeyValue]) -> KeyValue | None:
        while (item := await self._next(items)) is not None and item.key in self.left_out:
            pass
        return item

    async def _next(self, items: AsyncIterator[KeyValue]) -> KeyValue | None:
        while True:
            try:
                return await anext(items, None)
            except _GONE as error:
                await self._try_again(error)

    async def _try_again(self, error: RequestError) -> None:
        self._tell(f"{error}: trying again")
        await asyncio.sleep(QUIET_S)

    # Changes.

    async def revision_here(self) -> int:
        """Return the destination's revision."""
        return await revision_of(self._destination)

    async def behind(self) -> int:
        """Return the number of revisions of the source that were not copied yet."""
        return await revision_of(self._source) - self.revision

    async def follow(self, is_to_end: asyncio.Event) -> None:
        """Copy the source's changes continuously. Once `is_to_end` is set, catch up with the source's revision at that
        moment, and return.
        """
        while True:
            try:
                async with self._source.watch(prefix=self._prefix, revision=self.revision + 1) as watch:
                    await self._follow(watch, is_to_end)
                return
            except Compacted:
                self._tell("changes were compacted before they could be copied: comparing all keys")
                await self.copy()
            except _GONE as error:
                await self._try_again(error)

    async def _follow(self, watch: AsyncWatch, is_to_end: asyncio.Event) -> None:
        end = 0
        while not end or self.revision < end:
            if not end and is_to_end.is_set():
                end = await revision_of(self._source)
            try:
                first = await watch.next(timeout=QUIET_S)
            except DeadlineExceeded:
                if end:
                    # After `QUIET_S` without an event, assume that all changes up to `end` have arrived. The final
                    # comparison checks this.
                    self.revision = end
                continue
            batches = [batch for batch in (first, *watch.buffered()) if not end or batch.revision <= end]
            for changes, revision in together(batches):
                await self._write(changes)
                self.changes += len(changes)
                self.revision = revision
            if not batches:
                self.revision = end

    # Writing.

    async def _write(self, changes: Sequence[Change]) -> None:
        """Write changes in one transaction if possible. If it is too large or is rejected, split it. A single change
        that is rejected is recorded in `left_out`.
        """
        if len(changes) > WHOLE_MAX:
            self.torn += 1
            for start in range(0, len(changes), WHOLE_MAX):
                await self._write(changes[start : start + WHOLE_MAX])
            return
        try:
            await self._commit(operations_of(changes))
        except (InvalidArgument, ResourceExhausted) as error:
            if error.message == NO_SPACE:
                raise
            if len(changes) > 1:
                middle = len(changes) // 2
                await self._write(changes[:middle])
                await self._write(changes[middle:])
                return
            self.left_out[changes[0].key] = error.message
            with suppress(InvalidArgument):  # The destination has rejected the new value, so delete the outdated value.
                await self._commit([self._destination.op.delete(changes[0].key)])
        else:
            if self.left_out:
                for change in changes:
                    self.left_out.pop(change.key, None)

    async def _commit(self, operations: Sequence[TxnOperation]) -> None:
        while True:
            try:
                await self._destination.txn().then(*operations).commit()
                return
            except _GONE as error:  # It is safe to write the same values twice.
                await self._try_again(error)
            except ResourceExhausted as error:
                if not error.message.startswith(TOO_MANY_REQUESTS):
                    raise
                await self._try_again(error)


class _InFlight:
    """Runs several transactions concurrently, at most TRANSACTIONS_IN_FLIGHT."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    async def add(self, work: Coroutine[Any, Any, None]) -> None:
        """Start a transaction, and wait until there is room for another. Raises the error of any that has failed."""
        self._tasks.add(asyncio.create_task(work))
        while len(self._tasks) >= TRANSACTIONS_IN_FLIGHT:
            await self._wait()

    async def settle(self) -> None:
        """Wait for all transactions."""
        while self._tasks:
            await self._wait()

    async def cancel(self) -> None:
        """Cancel the remaining transactions."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _wait(self) -> None:
        done, self._tasks = await asyncio.wait(self._tasks, return_when=asyncio.FIRST_COMPLETED)
        for error in [task.exception() for task in done]:
            if error is not None:
                raise error


def together(batches: Iterable[WatchBatch]) -> Iterator[tuple[list[Change], int]]:
    """Group changes into transactions, each with as many whole revisions as fit. Yields the changes of each
    transaction, and its last revision.
    """
    changes: dict[bytes, Change] = {}
    size = revision = 0
    for batch in batches:
        more = {event.key: Change(event.key, event.value if event.kind == "put" else None) for event in batch}
        more_size = sum(len(one.key) + len(one.value or b"") for one in more.values())
        if changes and (len(changes) + len(more) > OPERATIONS_MAX or size + more_size > TRANSACTION_BYTES):
            yield list(changes.values()), revision
            changes, size = {}, 0
        changes |= more
        size += more_size
        revision = batch.revision
    if changes:
        yield list(changes.values()), revision


def operations_of(changes: Sequence[Change]) -> list[TxnOperation]:
    """Convert changes to the operations of one transaction. More than OPERATIONS_MAX are split into nested
    transactions.
    """
    make = AsyncClient.op
    operations = [make.delete(one.key) if one.value is None else make.put(one.key, one.value) for one in changes]
    if len(operations) <= OPERATIONS_MAX:
        return operations
    size = OPERATIONS_MAX - NESTED_MAX
    return [make.txn(TxnBuilder().then(*operations[start : start + size])) for start in range(0, len(operations), size)]


async def revision_of(client: AsyncClient) -> int:
    """Return the current revision of a cluster."""
    one = client.range(limit=1, keys_only=True)
    async for _ in one:
        pass
    return one.revision
