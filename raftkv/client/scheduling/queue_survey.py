"""Finds all job queues and namespaces of a store. Neither are registered, so this reads the keys, without values."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from raftkv.client.pages import Pages
from raftkv.client.scheduling.job_listing import JobReader, JobState
from raftkv.client.scheduling.job_store import JobStore
from raftkv.client.sending import Requester
from raftkv.pb import rpc_pb2
from raftkv.pb.job_keys import due_ns_of, queues_in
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
    times_ns = []
    for area, pages in reader.areas("waiting"):
        while (jobs := await reader.page(area, pages)) is not None:
            if keys := [job.key[len(store.prefix) :].partition(b"/")[2] for job in jobs if job.state == "waiting"]:
                times_ns += [at_ns for key in keys if (at_ns := due_ns_of(key))]
                break
    return max(0.0, round((time.time_ns() - min(times_ns)) / 1e9, 3)) if times_ns else None
