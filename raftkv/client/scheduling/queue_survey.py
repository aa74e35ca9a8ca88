"""Finds all job queues of a store. Queues are not registered, so this reads the keys, without their values."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass
from typing import Final

from raftkv.client.pages import Pages
from raftkv.client.scheduling.job_listing import JobReader, JobState
from raftkv.client.scheduling.job_store import JobStore
from raftkv.client.sending import Sender
from raftkv.pb import rpc_pb2
from raftkv.pb.job_keys import due_ns_of
from raftkv.pb.key_ranges import WHOLE_END

_JOB: Final = re.compile(
    rb"/(?:(?P<unfinished>jobs/|jobs\.delayed/)|failed/)[0-9a-f]{16}(?:-[0-9a-f]{8}\Z|=)|/failed\.notes/"
)
"""Follows the name of a queue. A failed job with an ID of the user's choice is recognized by its notes."""
_AFTER_TIMES: Final = b"g"


@dataclass(frozen=True, slots=True)
class QueueSummary:
    """`oldest_waiting_s` counts from the job's `put`, or from the end of its first delay, by the local clock."""

    name: str
    counts: dict[JobState, int]
    oldest_waiting_s: float | None


async def survey(sender: Sender) -> list[QueueSummary]:
    """Return the queues that have jobs, by name."""
    summaries = []
    for store in map(JobStore, sorted(await _names(sender))):
        reader = JobReader(sender, store, None)
        counts = await reader.counts()
        if any(counts.values()):
            age_s = await _oldest_waiting_s(reader, store) if counts["waiting"] else None
            summaries.append(QueueSummary(store.label, counts, age_s))
    return summaries


async def _names(sender: Sender) -> set[bytes]:
    names: set[bytes] = set()
    pages = _keys_from(b"\0")
    while (request := pages.next_page()) is not None:
        found = None
        for item in pages.got(await sender.send(request, None)):
            if found := _JOB.search(item.key):
                names.add(item.key[: found.start()])
        pages.revision = 0  # A compaction must not end the search.
        if found and found["unfinished"]:  # Skip the rest of a backlog.
            pages = _keys_from(found.string[: found.end("unfinished")] + _AFTER_TIMES)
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
