"""Finds all job queues and namespaces of a store. Neither are registered, so this reads the keys, without values.

`job_store.py` has the layout of a queue, and defines its *areas* (prefixes), a job's KEY, and claims.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from raftkv.client.pages import Pages
from raftkv.client.scheduling.job_listing import JobReader, JobState
from raftkv.client.scheduling.job_store import JobStore, is_key
from raftkv.client.sending import Requester
from raftkv.pb import rpc_pb2
from raftkv.pb.job_keys import due_ns_of, queues_in
from raftkv.pb.key_queue_requests import end_of
from raftkv.pb.key_ranges import WHOLE_END


@dataclass(frozen=True, slots=True)
class QueueSummary:
    """`oldest_waiting_s` counts from the job's `put`, or from the end of its first delay, by the local clock."""

    name: str
    counts: dict[JobState, int]
    oldest_waiting_s: float | None


async def summary_of(sender: Requester, name: bytes) -> QueueSummary:
    """Describe one queue, which may be empty."""
    store = JobStore(name)
    reader = JobReader(sender, store, None)
    counts = await reader.counts()
    return QueueSummary(store.label, counts, await _oldest_waiting_s(reader, store) if counts["waiting"] else None)


async def find_queues(sender: Requester) -> dict[bytes, QueueSummary | None]:
    """Return the names of all queues, each with its summary if the search has shown it. The others need `summary_of`."""
    found: dict[bytes, QueueSummary | None] = {}

    def names_in(keys: list[bytes]) -> set[bytes]:
        names = set(queues_in(keys)[0])
        found.update({name: _summary_in(keys, JobStore(name)) for name in names})
        return names

    await search_keys(sender, names_in)
    return found


def _summary_in(keys: list[bytes], store: JobStore) -> QueueSummary | None:
    """Like `summary_of`, from a page of sorted keys. Returns None if the queue might continue on another page, or has
    claims, because only their values tell a running job from a paused one.
    """

    def names(area: bytes) -> list[bytes]:
        start = bisect_left(keys, area)
        if not keys[start].startswith(area):
            return []
        return [key[len(area) :] for key in keys[start : bisect_left(keys, end_of(area), start)]]

    if store.prefix <= keys[0] or keys[-1] < end_of(store.prefix) or names(store.taken):
        return None
    now = b"%016x" % time.time_ns()
    due = [name.partition(b"/")[2] for name in names(store.due) if name < now]
    waiting = [*filter(is_key, names(store.jobs)), *due]
    noted = set(names(store.failed_notes))
    counts: dict[JobState, int] = {
        "waiting": len(waiting),
        "running": 0,
        "delayed": len(names(store.delayed)) - len(due),
        "failed": sum(is_key(name) or name in noted for name in names(store.failed)),
    }
    return QueueSummary(store.label, counts, _age_s(waiting))


async def search_keys(sender: Requester, names_in: Callable[[list[bytes]], Iterable[bytes]]) -> set[bytes]:
    """Return the names that a function finds in the pages of all keys. Most jobs of a backlog are skipped."""
    names: set[bytes] = set()
    pages = _keys_from(b"\0")
    while (request := pages.next_page()) is not None:
        keys = [item.key for item in pages.got(await sender.send(request, None))]
        names.update(names_in(keys))
        _, after_backlog = queues_in(keys[-1:])
        pages.revision = 0  # A compaction must not end the search.
        if after_backlog:
            pages = _keys_from(after_backlog)
    return names


def _keys_from(start: bytes) -> Pages:
    return Pages(rpc_pb2.RangeRequest(key=start, range_end=WHOLE_END, keys_only=True))


async def _oldest_waiting_s(reader: JobReader, store: JobStore) -> float | None:
    waiting: list[bytes] = []
    for area, pages in reader.areas("waiting"):
        while (jobs := await reader.page(area, pages)) is not None:
            if keys := [job.key[len(store.prefix) :].partition(b"/")[2] for job in jobs if job.state == "waiting"]:
                waiting += keys
                break
    return _age_s(waiting)


def _age_s(keys: list[bytes]) -> float | None:
    """Return the age of the oldest of these KEYs."""
    oldest_ns = min(filter(None, map(due_ns_of, keys)), default=None)
    return None if oldest_ns is None else max(0.0, round((time.time_ns() - oldest_ns) / 1e9, 3))
