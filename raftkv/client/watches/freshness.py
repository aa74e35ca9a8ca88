"""Finds out when the values of a mirror (`mirroring.py`) were last current, and whether the store has lost revisions.

    linearizable read, sent at time T ─► revision R ─► the watch reports all changes up to R ─► current at T

This holds however slow the link is, and however far behind the watch's member is.

A restored store has another history, and might already have passed the mirror's revision. With raftkv, its watch then
ends (`raftkv.net.timelines`), but etcd keeps no record of restores. So whenever its watch has resumed, a mirror also
compares its newest keys and its number of keys with those of the store at the same revision. A small mirror thus
compares everything. A large one misses a history that differs only in older values.
"""

from __future__ import annotations

import asyncio
import heapq
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from raftkv.client import calls
from raftkv.client.coordination.lease_validity import now
from raftkv.client.transport.engine import Engine
from raftkv.client.values import KeyValue
from raftkv.client.watches.key_history import reports_progress_early
from raftkv.client.watches.watch_cursor import WatchBatch, WatchCursor
from raftkv.client.watches.watching import AsyncWatch
from raftkv.errors import Compacted, FutureRevision, RequestError

CHECK_S: Final = 1.0
"""Interval between the reads of the store's revision."""
PENDING_MAX: Final = 120
"""Maximum number of reads whose revision the watch has not reached. Dropping the oldest only overstates the age."""
SAMPLE_BYTES: Final = 64 << 10
"""Size of the newest keys that are compared. After a failover, all mirrors read this much at once."""
ITEM_BYTES: Final = 64
"""Size of a key in addition to its name and value."""

_reads: weakref.WeakKeyDictionary[Engine, tuple[float, asyncio.Task[int]]] = weakref.WeakKeyDictionary()
"""The last read of the store's revision, and when it was sent. The mirrors of a client share it."""


@dataclass(frozen=True, slots=True)
class _Sample:
    """The number of a mirror's keys at `revision`, and those among them that were put at `since` or later."""

    revision: int
    count: int
    since: int
    newest: dict[bytes, KeyValue]


class Freshness:
    """The checks of a mirror, from one read of all its keys until the store goes back, as after a restore.

    Args:
        engine: sends the reads.
        prefix: the mirror's keys.
        timeout: seconds for each read.
        on_current: called with a time, by `now`, at which the values that were taken so far were current.

    Attributes:
        is_progress_exact: whether the server's reports of progress follow all earlier events; None: not known yet.
    """

    def __init__(self, engine: Engine, prefix: bytes, timeout: float, on_current: Callable[[float], None]) -> None:
        self.is_progress_exact: bool | None = None
        self._engine = engine
        self._prefix = prefix
        self._timeout = timeout
        self._on_current = on_current
        self._checked_at = now()
        self._pending: deque[tuple[float, int]] = deque([(self._checked_at, 0)], PENDING_MAX)
        self._watch: AsyncWatch | None = None
        self._cursor: WatchCursor | None = None
        self._resume_count = 0
        self._unverified: _Sample | None = None
        """What the mirror had when its watch resumed."""
        self._revision = 0
        self._reached_at = 0.0
        self._items: dict[bytes, KeyValue] = {}

    def watches_with(self, watch: AsyncWatch, cursor: WatchCursor) -> None:
        """Record the watch that follows a read of all keys."""
        self._watch, self._cursor, self._resume_count = watch, cursor, 0

    def took(self, batch: WatchBatch, items: dict[bytes, KeyValue]) -> None:
        """Record that the mirror has applied a batch, which can be a report of progress, and now has `items`."""
        self._items, former_revision = items, self._revision
        if batch.is_snapshot:
            self._unverified = None
            while self._pending and self._pending[-1][1] > batch.revision:  # It might be from a history that is gone.
                self._pending.pop()
        if batch.is_snapshot or batch.revision > self._revision:
            self._revision, self._reached_at = batch.revision, now()
        self._note_resume(former_revision)
        self._confirm()

    async def until_diverged(self) -> str:
        """Check regularly. Returns the reason when the mirror must read all keys again."""
        while True:
            await asyncio.sleep(self._checked_at + CHECK_S - now())
            if self._cursor is not None and self._cursor.is_interrupted:
                self._checked_at = now()  # Without a quorum, the retries of a read would delay serializable calls.
                continue
            self._checked_at, reading = self._shared_read()
            if not (revision := await asyncio.shield(reading)):
                continue
            if revision < self._revision and self._reached_at < self._checked_at:
                return f"the store has gone back from revision {self._revision} to {revision}"
            self._note_resume(self._revision)
            if self._unverified is not None and (why := await self._verify(self._unverified)):
                return why
            self._pending.append((self._checked_at, revision))
            self._confirm()
            if self._pending and self._watch is not None and self._cursor is not None and self._cursor.is_created:
                await self._request_progress(self._watch)

    async def _request_progress(self, watch: AsyncWatch) -> None:
        if self.is_progress_exact is None:
            with suppress(RequestError):  # The next check asks again.
                self.is_progress_exact = not await reports_progress_early(self._engine, self._timeout)
        await watch.request_progress()

    def _confirm(self) -> None:
        while self._pending and self._unverified is None and self._pending[0][1] <= self._revision:
            self._on_current(self._pending.popleft()[0])

    def _note_resume(self, former_revision: int) -> None:
        """Take a sample if the watch has resumed. Keys after `former_revision` come from the new server."""
        if self._cursor is not None and self._cursor.resume_count != self._resume_count and self._unverified is None:
            self._resume_count = self._cursor.resume_count
            items = reversed(self._items.values())  # A heap finds the newest ones fastest if they come first.
            since = _sample_start(item for item in items if item.mod_revision <= former_revision)
            newest = {key: item for key, item in self._items.items() if item.mod_revision >= since}
            self._unverified = _Sample(self._revision, len(self._items), since, newest)

    async def _verify(self, sample: _Sample) -> str:
        """Return why the store's history might differ from the mirror's; empty if it does not, or if no server answers."""
        request = calls.range_request(prefix=self._prefix, revision=sample.revision, limit=len(sample.newest) + 1)
        request.min_mod_revision = sample.since
        try:
            found = await self._engine.perform(calls.range_page(request), self._timeout)
        except FutureRevision:
            return f"the store has gone back before revision {sample.revision}"
        except Compacted:
            return f"revision {sample.revision} was compacted while the watch was interrupted"
        except RequestError:
            return ""
        if found.count != sample.count or {item.key: item for item in found.items} != sample.newest:
            return f"the store has other keys at revision {sample.revision} than before"
        if self._unverified is sample:
            self._unverified = None
        return ""

    def _shared_read(self) -> tuple[float, asyncio.Task[int]]:
        read = _reads.get(self._engine)
        if read is None or read[0] <= self._checked_at:
            read = _reads[self._engine] = now(), asyncio.create_task(self._read_revision())
        return read

    async def _read_revision(self) -> int:
        """Return the store's revision, or 0 if it cannot be read."""
        request = calls.range_request(prefix=self._prefix, limit=1)
        request.range_end, request.count_only = b"", True  # One key that the mirror's user may read.
        with suppress(RequestError):
            return (await self._engine.perform(calls.range_page(request), self._timeout)).revision
        return 0


def _sample_start(items: Iterable[KeyValue]) -> int:
    """Return the first of the newest revisions whose keys fit into `SAMPLE_BYTES`, or else the newest one."""
    newest, size = heapq.nlargest(SAMPLE_BYTES // ITEM_BYTES, items, key=lambda item: item.mod_revision), 0
    for item in newest:
        size += ITEM_BYTES + len(item.key) + len(item.value)
        if size > SAMPLE_BYTES:
            return min(item.mod_revision + 1, newest[0].mod_revision)
    return 0
