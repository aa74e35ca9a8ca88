"""Reads the jobs of a queue with their states, for programs and for `raftkv queue`.

`job_store.py` has the layout of a queue. It defines an *area* (one of its prefixes), a job's KEY, its *notes* (its
history), the *claim* of a worker, and *foreign* keys, which lie in an area but are no jobs.
"""

from __future__ import annotations

import time
from collections.abc import Collection
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, Literal, get_args

from raftkv.client import calls
from raftkv.client.pages import PAGE_FIRST, Pages
from raftkv.client.scheduling.job_store import (
    NO_NOTES,
    JobStore,
    Notes,
    StoredJob,
    by_key,
    id_of,
    is_key,
    notes_of,
    ranges_in,
    shows_foreign,
    split_delayed,
)
from raftkv.client.sending import Requester
from raftkv.client.values import KeyValue, RangeResult
from raftkv.errors import ConfigError
from raftkv.pb import rpc_pb2

JobState = Literal["waiting", "running", "delayed", "failed"]
STATES: Final[tuple[JobState, ...]] = get_args(JobState)
JOBS_FIRST: Final = 16
"""Number of jobs in the first page, because their values can be large."""
KEYS_AT_ONCE: Final = 32
GET_COST: Final = 10
"""A get in a transaction costs as much as this many keys of a range."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobInfo(KeyValue):
    """A job as it is stored. `value`, `text` and `json()` return the value that was passed to `put`.

    Attributes:
        state: "delayed" also during the pause after a failure, and "running" also if a worker is about to begin it.
            The end of a delay is judged by the local clock.
        attempts: number of attempts that have begun. It is 0 for a failed job without notes.
        due_at: the end of the delay or pause.
        error, traceback, failed_at: the last failure, if there was one.
        worker: host and process ID of the worker that has the job, or else of the one in which it last failed.
    """

    id: str
    state: JobState
    attempts: int
    due_at: datetime | None
    error: str | None
    traceback: str | None
    failed_at: datetime | None
    worker: str | None


class JobReader:
    """Reads the jobs of one queue. `timeout` is the time limit of each request."""

    def __init__(self, sender: Requester, store: JobStore, timeout: float | None) -> None:
        self._sender = sender
        self._store = store
        self._timeout = timeout

    async def find(self, job_id: str, state: JobState | None) -> tuple[JobInfo, Notes] | None:
        """Return the job with an ID in a state. Without a state, an unfinished job precedes a failed one."""
        found = await (self._find_failed if checked_state(state) == "failed" else self._find_any)(job_id)
        return found if found is not None and state in (None, found[0].state) else None

    async def _find_any(self, job_id: str) -> tuple[JobInfo, Notes] | None:
        store, name = self._store, checked_id(job_id).encode()
        key = name
        while True:
            by_name = (store.ids + name, store.failed + name, store.failed_notes + name)
            by_job = (area + key for area in (store.jobs, store.taken, store.notes, store.delayed))
            index, failed, failed_notes, item, claim, notes, delayed = await self._get(*by_name, *by_job)
            if item is not None and is_key(key):
                return _queued(key, item, claim, notes)
            if delayed is not None:
                return _delayed(key, delayed)
            if index is None or index.value == key:
                return _failed(name, failed, failed_notes)
            key = index.value

    async def _find_failed(self, job_id: str) -> tuple[JobInfo, Notes] | None:
        store, name = self._store, checked_id(job_id).encode()
        failed, notes = await self._get(store.failed + name, store.failed_notes + name)
        return _failed(name, failed, notes)

    async def failed_again(self, job_id: str, after_revision: int) -> JobInfo | None:
        """Return a job that was given up after a revision, and is stored under its KEY because its ID was in use."""
        request = calls.range_request(prefix=self._store.failed, keys_only=True)
        request.min_mod_revision = after_revision + 1
        names = await self._read_all(self._store.failed, request)
        name = max((name for name in names if is_key(name) and id_of(name) == job_id.encode()), default=None)
        found = None if name is None else await self._find_failed(name.decode())
        return None if found is None else found[0]

    async def count(self) -> int:
        store = self._store
        delayed, *jobs = await self._read(self._counting(store.delayed), *store.samples(store.jobs))
        return await self._without_foreign(store.jobs, jobs) + delayed.count

    async def has_waiting(self) -> bool:
        """Return whether a job is waiting. Unlike `counts`, this reads no claims."""
        store = self._store
        due, *found = await self._read(
            self._counting(store.due), *store.samples(store.jobs), *store.samples(store.taken)
        )
        job_count = await self._without_foreign(store.jobs, found[:2])
        return due.count > 0 or job_count > await self._without_foreign(store.taken, found[2:])

    async def counts(self) -> dict[JobState, int]:
        store = self._store
        counted = map(self._counting, (store.delayed, store.due, store.failed, store.failed_notes, store.notes))
        first_claims, late_claim = store.samples(store.taken)
        first_claims.limit, first_claims.keys_only = KEYS_AT_ONCE, False
        delayed, due, failed, failed_notes, notes, *found = await self._read(
            *counted, first_claims, late_claim, *store.samples(store.jobs)
        )
        running, paused = await self._count_claims(found[:2], notes.count)
        return {
            "waiting": max(0, await self._without_foreign(store.jobs, found[2:]) - running - paused) + due.count,
            "running": running,
            "delayed": delayed.count - due.count + paused,
            "failed": failed.count if failed.count == failed_notes.count else await self._count_failed(),
        }

    async def _count_claims(self, samples: list[RangeResult], notes_count: int) -> tuple[int, int]:
        """Return the numbers of running and of paused jobs. A paused job has notes, so other claims need not be read."""
        store, first = self._store, samples[0]
        if not first.more:
            claims = by_key(store.taken, first.items)
        elif shows_foreign(store.taken, samples) or notes_count * GET_COST > first.count:
            claims = await self._read_all(store.taken, self._range(store.taken))
        else:
            keys = [store.taken + key for key in await self._names(store.notes)] if notes_count else []
            paused = 0
            for start in range(0, len(keys), KEYS_AT_ONCE):
                found = await self._get(*keys[start : start + KEYS_AT_ONCE])
                paused += sum(claim is not None and not claim.value for claim in found)
            return max(0, first.count - paused), paused
        are_running = [bool(claim.value) for key, claim in claims.items() if is_key(key)]
        return are_running.count(True), are_running.count(False)

    async def _without_foreign(self, area: bytes, samples: list[RangeResult]) -> int:
        """Return the number of KEYs in an area, given the results of `JobStore.samples`."""
        if not shows_foreign(area, samples):
            return samples[0].count
        return sum(map(is_key, await self._names(area)))

    async def _count_failed(self) -> int:
        names, noted = await self._names(self._store.failed), await self._names(self._store.failed_notes)
        return sum(is_key(name) or name in noted for name in names)

    async def _names(self, area: bytes) -> dict[bytes, KeyValue]:
        request = calls.range_request(prefix=area)
        request.keys_only = True
        return await self._read_all(area, request)

    def areas(self, state: JobState | None) -> list[tuple[bytes, Pages]]:
        """Return the prefixes that have the jobs in a state (None: in any state), each with its pages for `page`."""
        store = self._store
        areas = {
            None: (store.jobs, store.delayed, store.failed),
            "waiting": (store.jobs, store.due),
            "running": (store.taken,),
            "delayed": (store.taken, store.delayed),
            "failed": (store.failed,),
        }
        return [(area, Pages(self._range(area), page=JOBS_FIRST)) for area in areas[checked_state(state)]]

    async def page(self, area: bytes, pages: Pages) -> list[JobInfo] | None:
        """Return the next jobs of an area; None at its end."""
        found = await self.page_with_notes(area, pages)
        return None if found is None else [job for job, _ in found]

    async def page_with_notes(self, area: bytes, pages: Pages) -> list[tuple[JobInfo, Notes]] | None:
        pages.revision = 0  # Each page is read at the current revision, so a compaction cannot end a long listing.
        if (request := pages.next_page()) is None:
            return None
        store, result = self._store, await self._sender.send(request, self._timeout)
        items = by_key(area, pages.got(result))
        if area in (store.jobs, store.taken):
            items = {key: item for key, item in items.items() if is_key(key)}
        if not items:
            return []
        if area == store.delayed:
            return [_delayed(key, item) for key, item in items.items()]
        if area == store.due:
            return await self._due_jobs([store.parse_due(item.key)[1] for item in items.values()])
        if area == store.failed:
            notes = await self._beside(store.failed_notes, items)
            return [job for key, item in items.items() if (job := _failed(key, item, notes.get(key)))]
        if area == store.taken:
            return await self._claimed_jobs(items, result.revision)
        claims, notes = await self._beside(store.taken, items), await self._beside(store.notes, items)
        return [_queued(key, item, claims.get(key), notes.get(key)) for key, item in items.items()]

    async def _due_jobs(self, keys: list[bytes]) -> list[tuple[JobInfo, Notes]]:
        area = self._store.delayed
        items = await self._most_of(area, keys)
        found = [(key, items.get(key) or (await self._get(area + key))[0]) for key in keys]
        return [_delayed(key, item) for key, item in found if item is not None]

    async def _claimed_jobs(self, claims: dict[bytes, KeyValue], revision: int) -> list[tuple[JobInfo, Notes]]:
        """Return the jobs of claims that were read at `revision`. A job that has changed since is read with its claim."""
        store, found = self._store, []
        items, all_notes = await self._most_of(store.jobs, claims), await self._beside(store.notes, claims)
        for key in claims:
            item, claim, notes = items.get(key), claims.get(key), all_notes.get(key)
            if item is None or item.mod_revision > revision:
                item, claim, notes = await self._get(store.jobs + key, store.taken + key, store.notes + key)
            if item is not None:
                found.append(_queued(key, item, claim, notes))
        return found

    def _range(self, area: bytes) -> rpc_pb2.RangeRequest:
        """Read an area. Of the due times, read only those that have passed: their jobs wait for a worker."""
        if area == self._store.due:
            return calls.range_request(area, b"%b%016x" % (area, time.time_ns()))
        return calls.range_request(prefix=area)

    def _counting(self, area: bytes) -> rpc_pb2.RangeRequest:
        request = self._range(area)
        request.count_only = True
        return request

    async def _get(self, *keys: bytes) -> list[KeyValue | None]:
        return [found.first for found in await self._read(*map(calls.get_request, keys))]

    async def _read(self, *reads: rpc_pb2.RangeRequest) -> list[RangeResult]:
        request = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=read) for read in reads])
        return ranges_in(await self._sender.send(calls.txn(request), self._timeout))

    async def _beside(self, area: bytes, items: dict[bytes, KeyValue]) -> dict[bytes, KeyValue]:
        """Read the keys of another area that belong to a page of jobs."""
        return await self._read_all(area, calls.range_request(area + min(items), area + max(items) + b"\0"))

    async def _most_of(self, area: bytes, keys: Collection[bytes]) -> dict[bytes, KeyValue]:
        """Read the jobs with these KEYs as one range. It ends early if a backlog lies between them."""
        request = calls.range_request(area + min(keys), area + max(keys) + b"\0")
        request.limit = 2 * len(keys)
        return await self._read_all(area, request, JOBS_FIRST)

    async def _read_all(
        self, area: bytes, whole: rpc_pb2.RangeRequest, first_count: int = PAGE_FIRST
    ) -> dict[bytes, KeyValue]:
        pages = Pages(whole, page=first_count)
        found: dict[bytes, KeyValue] = {}
        while (request := pages.next_page()) is not None:
            found |= by_key(area, pages.got(await self._sender.send(request, self._timeout)))
            pages.revision = 0
        return found


def checked_state(state: JobState | None) -> JobState | None:
    if state is not None and state not in STATES:
        raise ConfigError(f"state is {state!r}; allowed: {', '.join(STATES)}, or None for all")
    return state


def checked_id(job_id: str) -> str:
    if not isinstance(job_id, str):
        raise ConfigError(f"the ID of a job is {job_id!r}; it must be a text")
    return job_id


def _queued(key: bytes, item: KeyValue, claim: KeyValue | None, stored: KeyValue | None) -> tuple[JobInfo, Notes]:
    notes = notes_of(item, stored)
    if claim is None:
        job = StoredJob.unclaimed(key, item, notes)
        return _info(item, item.value, job.id, "waiting", job.attempts, job.notes), notes
    job, worker = StoredJob(key, item, notes), claim.value.decode(errors="replace").rpartition(" ")[0]
    return _info(item, item.value, job.id, "running" if claim.value else "delayed", job.attempts, notes, worker), notes


def _delayed(key: bytes, item: KeyValue) -> tuple[JobInfo, Notes]:
    notes, value = split_delayed(item)
    state: JobState = "waiting" if notes.due_ns < time.time_ns() else "delayed"
    return _info(item, value, id_of(key).decode(), state, notes.earlier, notes), notes


def _failed(job_id: bytes, item: KeyValue | None, stored: KeyValue | None) -> tuple[JobInfo, Notes] | None:
    """Returns None for a missing or foreign key. Notes that are older than the job describe an earlier failure."""
    if item is None or (stored is None and not is_key(job_id)):
        return None
    notes = Notes.parse(stored.value) if stored is not None and stored.mod_revision >= item.mod_revision else NO_NOTES
    return _info(item, item.value, job_id.decode(), "failed", notes.earlier, notes), notes


def _info(
    item: KeyValue, value: bytes, job_id: str, state: JobState, attempts: int, notes: Notes, worker: str = ""
) -> JobInfo:
    return JobInfo(
        item.key,
        value,
        item.create_revision,
        item.mod_revision,
        item.version,
        id=job_id,
        state=state,
        attempts=attempts,
        due_at=_time(notes.due_ns) if state == "delayed" else None,
        error=notes.error,
        traceback=notes.traceback,
        failed_at=_time(notes.failed_ns),
        worker=worker or notes.worker,
    )


def _time(at_ns: int) -> datetime | None:
    return datetime.fromtimestamp(at_ns / 1e9, UTC) if at_ns else None
