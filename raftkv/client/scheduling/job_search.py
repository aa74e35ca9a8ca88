"""Finds the free jobs of a queue, and moves delayed jobs to the waiting ones when they are due. A store that hands
out jobs (`job_orders`) needs the search only for those that have lost their workers.

While the queue has a backlog, the search reads it in pages. When no job is free, it watches the queue instead, and
takes new jobs from the events without another read.

Workers that all choose the oldest jobs would lose them to each other. After such a loss, a worker chooses a random part
of the page, and an idle worker waits a moment before it claims a new job. The worker that won the last job does not
wait, so its claim usually arrives in that moment, and the others send nothing.

A job is *free* if no worker has a claim on it. *Rivals* are the workers of other clients. `job_store.py` defines a
job's KEY, its *notes*, and *foreign* keys, which lie among the jobs but are none.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Iterable
from itertools import islice
from typing import Final

from raftkv.client.coordination.key_queue import watch_from
from raftkv.client.scheduling.claims import QueueRequests
from raftkv.client.scheduling.due_jobs import DueJobs
from raftkv.client.scheduling.job_store import Notes, Page, StoredJob, is_key, key_beyond
from raftkv.client.watches.watch_cursor import WatchBatch
from raftkv.client.watches.watching import AsyncWatch
from raftkv.errors import Compacted, DeadlineExceeded

PAGE: Final = 256
PAGE_MIN: Final = 32
PAGES_COUNTED: Final = 8
"""A read ends about this many pages ahead, because servers count all keys in a requested range."""
FRESH_S: Final = 1.0
"""Time for which a page is used. A search also begins at the oldest job this often, to find jobs that have returned."""
SPREAD: Final = 12
"""A worker with rivals chooses among this many times as many jobs as it needs."""
RIVALS_S: Final = 2.0
"""After losing a job, a worker assumes for this long that it has rivals. If it claims several jobs at a time, this time
begins again whenever a read shows that others have taken jobs of its last page. Otherwise, it would return to the oldest
jobs after each such time, and lose a whole batch.
"""
HESITATION_MIN_S: Final = 0.005
HESITATION_MAX_S: Final = 0.05
LOOKAHEAD_NS: Final = 60 * 10**9
"""A read includes the delayed jobs that are due within this time, so an idle worker must read again after it."""


class JobSearch:
    """The free jobs that one client has found in a queue. Only one task may use this object at a time.

    Attributes:
        backlog: number of free jobs that the last read has counted; 0 while the queue is watched.
        has_claims: whether a worker has had a job at the last read, or since.
        has_foreign: whether the last read has passed over foreign keys.
    """

    def __init__(self, requests: QueueRequests) -> None:
        self.backlog = 0
        self.has_claims = self.has_foreign = False
        self.due = DueJobs(requests)
        self._requests = requests
        self._store = requests.store
        self._free: dict[bytes, StoredJob] = {}
        self._events: AsyncWatch | None = None
        self._revision = 0
        self._start = b""
        self._end: bytes | None = None
        """The KEYs between which the next read looks first."""
        self._fresh_until = self._skips_until = self._rivals_until = 0.0
        self._due_ns = 0
        """Time at which the next delayed job might be due."""
        self._hesitation_s = 0.0
        """For how long this client waits before it claims a new job."""

    async def wait(self, wanted: int) -> bool:
        """Return True when a job is free, or False when `has_claims` becomes true. The caller could take `wanted` jobs."""
        while True:
            had_claims = self.has_claims
            if self._events is not None:
                await self._follow(self._events)
            elif not await self.has_free_job(wanted):
                self._events = watch_from(self._requests.engine_provider, self._revision + 1, prefix=self._store.prefix)
            if self._free or (self.has_claims and not had_claims):
                return bool(self._free)

    async def has_free_job(self, wanted: int) -> bool:
        """Return whether a job is free, without waiting for one."""
        if len(self._free) < min(wanted, self.backlog) or not self._free or time.monotonic() > self._fresh_until:
            await self._read(wanted)
        return bool(self._free)

    def has_abandoned_next(self) -> bool:
        """Return whether the oldest job that was found has lost its worker."""
        return any(job.notes.has_died for job in islice(self._free.values(), 1))

    async def start_over(self) -> None:
        """Forget all that was found, so that the next read begins at the oldest job."""
        self._free, self._start, self._end = {}, b"", None
        await self.stop_watching()

    async def promote_due(self, *, has_free_jobs: bool) -> int:
        """Move a page of due jobs to the waiting ones, and return their number. A search does so on its way."""
        return await self._promote((await self._page(b"", b"\0", 1)).due, has_free_jobs=has_free_jobs)

    def choose(self, count: int) -> list[StoredJob]:
        """Return up to `count` free jobs. They stay on the list until `forget` is called."""
        if time.monotonic() > self._rivals_until:
            return list(islice(self._free.values(), count))
        first = random.randrange(0, min(len(self._free), SPREAD * count), count)
        chosen = list(islice(self._free.values(), first, first + count))
        if self._events is None:
            self._fresh_until = 0.0  # The rivals take the other jobs of this page.
        return chosen

    def forget(self, jobs: Iterable[StoredJob]) -> None:
        for job in jobs:
            self._free.pop(job.key, None)

    def won(self) -> None:
        """Record that a claim has got all its jobs."""
        self._hesitation_s = 0.0

    def lost(self) -> None:
        """Record that another worker has taken a job first."""
        self._rivals_until = time.monotonic() + RIVALS_S
        self._fresh_until = 0.0
        if self._events is not None:
            self._hesitation_s = min(max(2 * self._hesitation_s, HESITATION_MIN_S), HESITATION_MAX_S)

    async def stop_watching(self) -> None:
        events, self._events = self._events, None
        if events is not None:
            self._free.clear()
            await events.close()

    async def _read(self, wanted: int) -> None:
        """Read the next free jobs."""
        passed_over, self._free = self._free, {}
        has_rivals = time.monotonic() <= self._rivals_until
        limit = min(PAGE, PAGE_MIN + SPREAD * wanted) if has_rivals else PAGE
        page, self.has_foreign = None, False
        if self._start and time.monotonic() < self._skips_until:
            page = await self._scan(self._start, limit)
        if page is None or not page.free:
            began = time.monotonic()
            page = await self._scan(b"", limit)
            # Thousands of jobs might be in a pause. Passing over them must not take more than a tenth of the time.
            self._skips_until = time.monotonic() + max(FRESH_S, 10 * (time.monotonic() - began))
        await self._promote(page.due, has_free_jobs=bool(page.free))
        self._free = {job.key: job for job in page.free}
        if has_rivals and wanted > 1 and page.free:
            last = page.free[-1].key
            if any(key < last and key not in self._free for key in passed_over):
                self._rivals_until = time.monotonic() + RIVALS_S
        self._fresh_until = time.monotonic() + FRESH_S
        self.backlog = page.free_count if page.free else 0
        self.has_claims = page.has_claims
        self._revision = page.revision

    async def _scan(self, start: bytes, limit: int) -> Page:
        """Return the first page from `start` on that has free jobs; if there is none, the first page."""
        end = self._end if self._end is not None and self._end > start else None
        page = first = await self._page(start, end, limit)
        while not page.free:
            if page.following is not None and page.free_count:
                start = page.following
            elif end is not None:
                start, end = end, None
            else:
                self._start, self._end = b"", None
                return first
            page = await self._page(start, end, PAGE)
        self._start = page.free[0].key if page.following is not None or page is not first else b""
        self._end = None if page.following is None else key_beyond(page.free[0].key, page.following, PAGES_COUNTED)
        return page

    async def _page(self, start: bytes, end: bytes | None, limit: int) -> Page:
        store, transact = self._store, self._requests.transact
        page = store.parse_page(await transact(store.page(start, end, limit, time.time_ns() + LOOKAHEAD_NS)))
        self.has_foreign |= page.has_foreign
        await asyncio.gather(*(transact(store.sweep(orphan)) for orphan in page.orphans))
        return page

    async def _promote(self, delayed: list[tuple[int, bytes]], *, has_free_jobs: bool) -> int:
        now_ns = time.time_ns()
        due = [(due_ns, key) for due_ns, key in delayed if due_ns <= now_ns]
        are_moved = await self.due.move(due, has_free_jobs=has_free_jobs)
        self._start = min([self._start, *(key for _, key in due)])
        if are_moved and len(due) < len(delayed):
            self._due_ns = delayed[len(due)][0]
        else:
            self._due_ns = now_ns if due else now_ns + LOOKAHEAD_NS // 2
        return len(due)

    async def _follow(self, events: AsyncWatch) -> None:
        """Update the free jobs from the watch. If its events are not enough for this, end the watch."""
        left_s = min(self._due_ns - time.time_ns(), LOOKAHEAD_NS) / 1e9
        is_current = left_s > 0 and self._apply(events._buffered())
        if is_current and not self._free:
            try:
                is_current = self._apply([await events.next(timeout=left_s), *events._buffered()])
            except (Compacted, DeadlineExceeded):
                is_current = False
        if is_current and self._free and self._hesitation_s:
            await asyncio.sleep(self._hesitation_s * random.uniform(1, 2))
            is_current = self._apply(events._buffered())
        if not is_current or len(self._free) > PAGE:
            await self.stop_watching()

    def _apply(self, batches: list[WatchBatch]) -> bool:
        """Apply changes to the free jobs. Returns False if a job has returned, because its events lack its state."""
        store, free = self._store, self._free
        for batch in batches:
            released, finished = set(), set()
            for event in batch:
                item, is_put = event.item, event.kind == "put"
                if item.key.startswith(store.jobs):
                    key = item.key[len(store.jobs) :]
                    if is_put and item.version == 1 and is_key(key):
                        free[key] = StoredJob(key, item)
                    else:
                        free.pop(key, None)
                        finished.add(key)
                elif not is_put:
                    if item.key.startswith(store.taken):
                        released.add(item.key[len(store.taken) :])
                elif item.key.startswith(store.taken):
                    self.has_claims = True
                elif item.key.startswith(store.due):
                    self._due_ns = min(self._due_ns, store.parse_due(item.key)[0])
                elif item.key.startswith(store.notes) and (job := free.get(item.key[len(store.notes) :])):
                    job.notes = Notes.parse(item.value)
            if released - finished:
                return False
        return True
