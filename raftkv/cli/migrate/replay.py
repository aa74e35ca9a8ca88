"""Writes keys to another cluster in the order of their revisions, for `raftkv migrate` and `raftkv make-mirror`.

Locks, elections and semaphores sort their keys by create revision, and etcd's queues by mod revision. In raftkv's job
queues, a job and the key of the worker that has claimed it have the same mod revision. A copy cannot choose its
revisions, but it can keep their order:

    source        a created ── b created ── c, d created ── a changed
                      7            9             40             41
    destination     1001         1002           1003           1004

A *step* has the changes of one revision of the source, and becomes one transaction. A changed key is written twice, both
times with its present value.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, groupby, pairwise
from operator import itemgetter
from typing import Final, NamedTuple, TypeVar

from raftkv.cli.keys.spool import ITEM_BYTES, RUN_BYTES, Spool
from raftkv.cli.keys.work import is_claimable
from raftkv.cli.migrate.leases import OUTAGES, Leases
from raftkv.client import AsyncClient, KeyValue, WatchBatch
from raftkv.client.operation import TXN, Operation
from raftkv.errors import NO_SPACE, TOO_MANY_REQUESTS, InvalidArgument, NotFound, RequestError, ResourceExhausted
from raftkv.pb.rpc_pb2 import TxnRequest

T = TypeVar("T")

OPERATIONS_MAX: Final = 128
"""Maximum number of operations in a transaction, with the default flags of a server."""
NESTED_MAX: Final = 8
WHOLE_MAX: Final = NESTED_MAX * (OPERATIONS_MAX - NESTED_MAX)
"""Maximum number of changes in one transaction that contains nested transactions."""
WINDOW_CHANGES: Final = 1024
WINDOW_BYTES: Final = 1 << 20
"""Limits of the steps that are in flight together."""
VERSION_MAX: Final = 100
"""Workers move a job to a new key long before it has this version."""
RETRY_S: Final = 0.5


class Change(NamedTuple):
    """The new value of a key, or None if the key is deleted. With `is_creation`, the key must not exist before."""

    key: bytes
    value: bytes | None = None
    lease: int = 0
    is_creation: bool = False


Step = Sequence[Change]
_Row = tuple[bytes, int, bytes, bool, bytes]
"""The sort key, the lease, the value, `is_creation`, and the key."""


def counts_attempts(item: KeyValue) -> bool:
    """Return whether the key is a job, whose version must be kept because it counts the attempts."""
    return item.version <= VERSION_MAX and is_claimable(item.key)


def step_of(batch: WatchBatch) -> Step:
    return [
        Change(event.key, event.value, event.item.lease, event.item.version == 1)
        if event.kind == "put"
        else Change(event.key)
        for event in batch
    ]


class Replay:
    """Writes steps in order.

    Args:
        operations_max: a step with more changes is split into several transactions.
        tell: prints a message. With it, requests are repeated through outages, and rejected keys are left out. Without
            it, both raise their errors.

    Attributes:
        count: number of changes that were written.
        split_steps: number of steps that were split, because they had too many changes.
        left_out: keys that the destination has rejected, and the reasons.
    """

    def __init__(
        self,
        destination: AsyncClient,
        leases: Leases,
        *,
        operations_max: int = WHOLE_MAX,
        tell: Callable[[str], None] | None = None,
    ) -> None:
        self._destination = destination
        self._leases = leases
        self._operations_max = operations_max
        self._tell = tell
        self.count = 0
        self.split_steps = 0
        self.left_out: dict[bytes, str] = {}

    async def write_keys(
        self, items: AsyncIterable[KeyValue], *, since: int = 0, recreates: Callable[[KeyValue], bool]
    ) -> None:
        """Write the creations and last changes of keys, from the revision `since` on. All keys are read first.

        A key that the destination has is deleted before its creation if `recreates` is true for it.
        """
        with Spool[_Row]() as spool:
            rows: list[_Row] = []
            size = 0
            async for item in items:
                for row in _rows_of(item, since, recreates(item)):
                    rows.append(row)
                    size += ITEM_BYTES + len(item.key) + len(item.value)
                if size >= RUN_BYTES // 2:
                    spool.extend(rows)
                    rows, size = [], 0
            spool.extend(rows)
            await self.delete(key for _, _, _, is_creation, key in spool if is_creation)
            await self.write(
                [Change(key, value, lease, is_creation) for _, lease, value, is_creation, key in step]
                for _, step in groupby(spool, key=itemgetter(0))
            )

    async def delete(self, keys: Iterable[bytes]) -> None:
        """Delete keys in any order."""
        for window in _windows([Change(key)] for key in keys):
            changes, size = list(chain.from_iterable(window)), min(OPERATIONS_MAX, self._operations_max)
            await self._write_window([changes[start : start + size] for start in range(0, len(changes), size)])

    async def write(self, steps: Iterable[Step]) -> None:
        """Write each step in one transaction if possible. A key whose lease has ended at the source is deleted."""
        for window in _windows(chain.from_iterable(map(self._parts, steps))):
            await self._write_window(await self._with_leases(window, self._leases.copy))
            self.count += sum(map(len, window))

    async def retrying(self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat a call until the server is available."""
        while True:
            try:
                return await call()
            except (*OUTAGES, ResourceExhausted) as error:
                is_lasting = isinstance(error, ResourceExhausted) and not error.message.startswith(TOO_MANY_REQUESTS)
                if is_lasting or self._tell is None:
                    raise
                self._tell(f"{error}: trying again")
                await asyncio.sleep(RETRY_S)

    def _parts(self, step: Step) -> list[Step]:
        size = self._operations_max
        self.split_steps += len(step) > size
        return [step[start : start + size] for start in range(0, len(step), size)]

    async def _with_leases(
        self, steps: list[Step], grant: Callable[[Iterable[int]], Awaitable[set[int]]]
    ) -> list[Step]:
        leases = {change.lease for step in steps for change in step} - {0}
        ended = await self.retrying(lambda: grant(leases))
        if not ended:
            return steps
        return [[Change(change.key) if change.lease in ended else change for change in step] for step in steps]

    async def _write_window(self, steps: list[Step]) -> None:
        """Send steps together. raftkv almost always applies them in order, but does not promise it. If it has not, or if
        one has failed, write them again, one at a time. etcd takes no batches, and always gets one at a time.
        """
        if len(steps) > 1 and self._destination._sender.has_compound_commands():
            results = await asyncio.gather(*map(self._commit, steps), return_exceptions=True)
            for result in results:
                if isinstance(result, BaseException) and not isinstance(result, RequestError):
                    raise result
            revisions = [result for result in results if isinstance(result, int)]
            if len(revisions) == len(steps) and all(earlier <= later for earlier, later in pairwise(revisions)):
                self._accept(chain.from_iterable(steps))
                return
            await self.delete({change.key for step in steps for change in step if change.is_creation})
        for step in steps:
            await self._write_step(step)

    async def _write_step(self, step: Step) -> None:
        """If a step is rejected, split it. A single change that is rejected is recorded in `left_out`."""
        try:
            await self.retrying(lambda: self._commit(step))  # It is safe to write the same values twice.
        except NotFound:  # The copy of a lease has expired.
            await asyncio.sleep(RETRY_S)
            await self._write_step((await self._with_leases([step], self._leases.check))[0])
        except (InvalidArgument, ResourceExhausted) as error:
            if error.message == NO_SPACE:
                raise
            if len(step) > 1:
                await self._write_step(step[: len(step) // 2])
                await self._write_step(step[len(step) // 2 :])
                return
            if self._tell is None:
                raise
            self.left_out[step[0].key] = error.message
            with suppress(InvalidArgument):  # The destination has rejected the new value, so delete the outdated value.
                await self.retrying(lambda: self._commit([Change(step[0].key)]))
        else:
            self._accept(step)

    def _accept(self, changes: Iterable[Change]) -> None:
        if self.left_out:
            for change in changes:
                self.left_out.pop(change.key, None)

    def _commit(self, step: Step) -> Awaitable[int]:
        """Send one transaction. The result is its revision."""
        operation = Operation[int](TXN, request_of(step).SerializeToString(), lambda done: done.header.revision)
        return self._destination._sender.send(operation, None)


def request_of(step: Step) -> TxnRequest:
    """Return the transaction for a step. More than OPERATIONS_MAX changes are split into nested transactions."""
    request = TxnRequest()
    if len(step) > OPERATIONS_MAX:
        size = OPERATIONS_MAX - NESTED_MAX
        for start in range(0, len(step), size):
            request.success.add(request_txn=request_of(step[start : start + size]))
        return request
    for key, value, lease, _ in step:
        if value is None:
            request.success.add().request_delete_range.key = key
        else:
            put = request.success.add().request_put
            put.key, put.value, put.lease = key, value, lease
    return request


def _rows_of(item: KeyValue, since: int, recreates: bool) -> Iterator[_Row]:
    def row(revision: int, repetition: int = 0, *, is_creation: bool = False) -> _Row:
        return revision.to_bytes(8) + repetition.to_bytes(1), item.lease, item.value, is_creation, item.key

    if item.create_revision >= since:
        yield row(item.create_revision, is_creation=recreates)
        if item.version > 2 and counts_attempts(item):
            yield from (row(item.create_revision, repetition) for repetition in range(1, item.version - 1))
    if item.mod_revision >= since and item.mod_revision > item.create_revision:
        yield row(item.mod_revision)


def _windows(steps: Iterable[Step]) -> Iterator[list[Step]]:
    window: list[Step] = []
    count = size = 0
    for step in steps:
        window.append(step)
        count += len(step)
        size += sum(len(change.key) + len(change.value or b"") for change in step)
        if count >= WINDOW_CHANGES or size >= WINDOW_BYTES:
            yield window
            window, count, size = [], 0, 0
    if window:
        yield window
