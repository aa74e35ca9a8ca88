"""Copies keys from one cluster to another, for `raftkv migrate`.

    all keys of the source at one revision ──┐
                                             ├─► the first revision that differs ─► all steps from there on ──┐
    all keys of the destination ─────────────┘                                                                ├─► `Replay`
    later changes of the source ─► one step for each revision ────────────────────────────────────────────────┘

A *step* has the changes of one revision, which `Replay` writes as one transaction (`raftkv.cli.migrate.replay`).

Both clusters are read in parallel in key order. They are equal if they have the same keys, values and leases, and if the
revisions of the destination have the same order and are not lower. By comparing all keys, `Copy` can fill an empty
cluster, continue after an interruption, and prove at the end that both clusters are equal.

If servers fail, copying continues as soon as they are available again. If the destination permanently rejects a change,
the migration skips and records the change.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Final

from raftkv.cli.migrate.leases import OUTAGES, Leases
from raftkv.cli.migrate.replay import RETRY_S, Replay, counts_attempts, step_of
from raftkv.client import AsyncClient, AsyncWatch, KeyValue
from raftkv.errors import Compacted, DeadlineExceeded, PermissionDenied, RequestError

COMPARISONS_MAX: Final = 5
QUIET_S: Final = 0.5
_NEVER: Final = 1 << 63
"""Above all revisions."""


class Order:
    """Finds the first revision of the source from which the destination must be written again."""

    def __init__(self) -> None:
        self._first = _NEVER
        self._pairs: list[int] = []
        """A revision of the source and that of its copy, in one number to save memory."""
        self._jobs: list[tuple[int, int]] = []

    def add(self, here: KeyValue, there: KeyValue | None) -> None:
        """Record a key of the source and its copy."""
        is_job = counts_attempts(here)  # A queued job, whose version is its number of attempts plus one.
        if is_job:
            self._jobs.append((here.mod_revision, here.create_revision))
        if there is None or there.create_revision < here.create_revision or (is_job and there.version != here.version):
            self._first = min(self._first, here.create_revision)
            return
        self._pairs.append(here.create_revision * _NEVER + there.create_revision)
        if (there.value, there.lease) != (here.value, here.lease) or there.mod_revision < here.mod_revision:
            self._first = min(self._first, here.mod_revision)
        elif here.version > 1 or there.version > 1:
            self._pairs.append(here.mod_revision * _NEVER + there.mod_revision)

    def first_wrong(self) -> int:
        """Return the revision, or 0 if all copies are right."""
        first = self._first
        self._pairs.sort()
        for (earlier, earlier_copy), (later, later_copy) in pairwise(divmod(pair, _NEVER) for pair in self._pairs):
            if earlier < later and earlier_copy >= later_copy:
                first = min(first, later)
                break
        for mod_revision, create_revision in sorted(self._jobs, reverse=True):
            if mod_revision >= first:  # One more write would count as an attempt, so the job is created again.
                first = min(first, create_revision)
        return first % _NEVER


@dataclass(slots=True)
class Comparison:
    """The result of comparing the keys of the source and the destination once.

    Attributes:
        revision: revision of the source at which the clusters were compared.
        keys, digest: the number of keys in the source, and a hash over these keys and their values.
        leased: keys that have a lease in the source, by the ID of the lease.
        surplus: keys that only the destination has.
        first_wrong: see `Order`.
    """

    revision: int = 0
    keys: int = 0
    digest: Any = field(default_factory=hashlib.sha256)
    leased: dict[int, list[bytes]] = field(default_factory=dict)
    surplus: list[bytes] = field(default_factory=list)
    first_wrong: int = 0

    def add(self, item: KeyValue) -> None:
        self.keys += 1
        self.digest.update(b"%d %d %b%b" % (len(item.key), len(item.value), item.key, item.value))
        if item.lease:
            self.leased.setdefault(item.lease, []).append(item.key)


class Copy:
    """Copies all keys with a given prefix from one cluster to another.

    Attributes:
        revision: revision of the source up to which everything was copied.
        keys_read: number of keys that the current comparison has read from the source.
        changes: number of changes that were copied after the first full copy.
    """

    def __init__(
        self,
        source: AsyncClient,
        destination: AsyncClient,
        prefix: bytes,
        leases: Leases,
        *,
        tell: Callable[[str], None],
    ) -> None:
        self._source = source
        self._destination = destination
        self._prefix = prefix
        self._leases = leases
        self._tell = tell
        self.replay = Replay(destination, leases, tell=tell)
        self.revision = 0
        self.keys_read = 0
        self.changes = 0

    # All keys.

    async def copy(self) -> None:
        """Make the destination equal to the state that the source had at one revision.

        Raises:
            RequestError: the source repeatedly compacts its history faster than it can be read.
        """
        for attempts_left in reversed(range(COMPARISONS_MAX)):
            try:
                self.revision = (await self._make_equal()).revision
                return
            except Compacted as error:
                if not attempts_left:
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
            if not (found.surplus or found.first_wrong):
                return found
            self._tell("keys differed and were corrected: comparing again")
        raise RequestError("the destination still differs from the source: is another client writing to it?")

    async def hand_over(self, found: Comparison) -> int:
        """Renew the leases for the last time, and return how many of those with keys still exist.

        A migration of all keys also copies the leases without keys, such as idle sessions.
        """
        leases = set(found.leased)
        if not self._prefix:
            with suppress(PermissionDenied):  # Their holders find out at the next renewal.
                leases.update(await self.replay.retrying(self._source.leases))
        ended = await self.replay.retrying(lambda: self._leases.hand_over(leases))
        await self.replay.delete(key for lease in ended for key in found.leased.get(lease, ()))
        return len(found.leased.keys() - ended)

    async def _make_equal(self, revision: int = 0) -> Comparison:
        """Compare all keys of both clusters, and correct the destination."""
        self._leases.take_loss()  # The comparison finds the keys that have expired.
        found = await self._compared(revision)
        await self.replay.delete(found.surplus)
        if found.first_wrong:
            items = self._to_copy(self._source.range(prefix=self._prefix, revision=found.revision))
            await self.replay.write_keys(items, since=found.first_wrong, recreates=lambda _: True)
        return found

    async def _compared(self, revision: int) -> Comparison:
        found, order = Comparison(), Order()
        missing: dict[int, KeyValue] = {}  # For each lease, the oldest key that the destination lacks.
        self.keys_read = 0
        source = self._source.range(prefix=self._prefix, revision=revision)
        destination = self._through_outages(self._destination.range(prefix=self._prefix))
        there = await anext(destination, None)
        async for here in self._to_copy(source):
            while there is not None and there.key < here.key:
                found.surplus.append(there.key)
                there = await anext(destination, None)
            found.add(here)
            self.keys_read += 1
            if there is not None and there.key == here.key:
                order.add(here, there)
                there = await anext(destination, None)
            elif here.lease not in missing or here.create_revision < missing[here.lease].create_revision:
                missing[here.lease] = here
        if there is not None:
            found.surplus += [there.key, *[item.key async for item in destination]]
        ended = await self.replay.retrying(lambda: self._leases.check(missing.keys() - {0}))
        for lease in missing.keys() - ended:
            order.add(missing[lease], None)
        found.revision, found.first_wrong = source.revision, order.first_wrong()
        return found

    async def _to_copy(self, items: AsyncIterator[KeyValue]) -> AsyncIterator[KeyValue]:
        async for item in self._through_outages(items):
            if item.key not in self.replay.left_out:
                yield item

    async def _through_outages(self, items: AsyncIterator[KeyValue]) -> AsyncIterator[KeyValue]:
        while (item := await self.replay.retrying(lambda: anext(items, None))) is not None:
            yield item

    # Changes.

    async def follow(self, is_to_end: asyncio.Event) -> None:
        """Copy the source's changes continuously. Once `is_to_end` is set, catch up with the source's revision at that
        moment, and return.
        """
        while True:
            try:
                async with self._source.watch(prefix=self._prefix, revision=self.revision + 1) as watch:
                    if await self._follow(watch, is_to_end):
                        return
                self._tell("leases have expired at the destination: comparing all keys")
                await self.copy()
            except Compacted:
                self._tell("changes were compacted before they could be copied: comparing all keys")
                await self.copy()
            except OUTAGES as error:
                self._tell(f"{error}: trying again")
                await asyncio.sleep(RETRY_S)

    async def _follow(self, watch: AsyncWatch, is_to_end: asyncio.Event) -> bool:
        """Return False if the destination has lost keys."""
        end = 0
        while not end or self.revision < end:
            if self._leases.take_loss():
                return False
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
            batches = [batch for batch in (first, *watch._buffered()) if not end or batch.revision <= end]
            await self.replay.write(map(step_of, batches))
            self.changes += sum(map(len, batches))
            self.revision = batches[-1].revision if batches else end
        return True


async def revision_of(client: AsyncClient) -> int:
    """Return the current revision of a cluster."""
    one = client.range(limit=1, keys_only=True)
    async for _ in one:
        pass
    return one.revision
