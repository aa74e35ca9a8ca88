"""Metrics about the job queues and the schedules (periodic tasks) that applications keep in the store.

`/metrics` needs no login, so only `--metrics-names` makes names appear as labels. All other queues share the label
`queue=""`, which has the sum of their jobs and the greatest of their ages, and so do schedules. The alerts therefore
work with and without names, and the number of series is bounded.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, TypeVar

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from raftkv.errors import Outcome, Unavailable
from raftkv.pb.job_keys import TAKEN
from raftkv.pb.key_queue_requests import end_of
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.server import Sources
from raftkv.server.inventory import MALFORMED, Inventory, Paced, import_client
from raftkv.server.metrics.names import OUR_HELP
from raftkv.server.own_reads import OwnReads

if TYPE_CHECKING:
    from raftkv.client.scheduling.queue_survey import QueueSummary
    from raftkv.client.scheduling.registry import StoredSchedule

T = TypeVar("T", "QueueSummary", "StoredSchedule")

SURVEYED_MAX: Final = 1000
"""Maximum number of queues, and of schedules, that the metrics cover. Each costs a read."""
LABELLED_MAX: Final = 100
"""Maximum number of queues, and of schedules, that have their own label."""
LABEL_CHARACTERS_MAX: Final = 200
STATES: Final = ("waiting", "running", "delayed", "failed")
WAIT_S: Final = 0.2
"""A scrape waits this long for new values, and then gets those of the previous one."""
SPENT_S_MAX: Final = 1.2
"""The measured time includes the requests that were served meanwhile. This limits the pause to a minute."""
STALE_S: Final = 300.0


@dataclass(slots=True)
class Survey:
    """The queues and schedules at the time `at`, by the monotonic clock. `cut` tells of each if some are missing."""

    cut: dict[str, bool]
    queues: list[QueueSummary] = field(default_factory=list)
    schedules: list[StoredSchedule] = field(default_factory=list)
    longest_running_s: dict[str, float] = field(default_factory=dict)
    """By the name of each queue in which a job runs."""
    at: float = field(default_factory=time.monotonic)


class RunningTimes:
    """Measures how long jobs run. A job's *claim* is the key that shows which worker has it. It contains no time, so
    the measurement begins when a survey first finds it.
    """

    def __init__(self, reads: OwnReads) -> None:
        self._reads = reads
        self._found_at: dict[tuple[bytes, int], float] = {}
        """By the key and the revision of each claim."""

    async def measure(self, names: Sequence[bytes]) -> list[float]:
        """Return the seconds of the longest job in each of these queues. The claims of other queues are dropped."""
        found_at = {}
        longest_s = []
        for name in names:
            prefix = name + b"/" + TAKEN
            response = await self._reads.read(RangeRequest(key=prefix, range_end=end_of(prefix)))
            now = earliest = time.monotonic()
            for claim in RangeResponse.FromString(response).kvs:
                if claim.value:  # An empty claim is a pause between two attempts.
                    identity = (claim.key, claim.mod_revision)
                    found_at[identity] = self._found_at.get(identity, now)
                    earliest = min(earliest, found_at[identity])
            longest_s.append(now - earliest)
        self._found_at = found_at
        return longest_s


class ApplicationCollector(Collector):
    """Collects on the event loop only. Await `poll` before each collection."""

    def __init__(self, sources: Sources, inventory: Inventory) -> None:
        self._node = sources.node
        self._inventory = inventory
        self._reads = OwnReads(sources.node)
        self._named_max = LABELLED_MAX if sources.config.metrics_names else 0
        self._running_times = RunningTimes(self._reads)
        self._paced = Paced(self._read)
        self._survey: Survey | None = None

    async def poll(self) -> None:
        """A member that does not serve reports nothing, because its store might be outdated."""
        survey = await self._paced.poll(WAIT_S) if self._node.serving.is_serving else None
        self._survey = survey if survey is not None and time.monotonic() - survey.at < STALE_S else None

    async def _read(self) -> tuple[Survey, float]:
        queues, schedules = await self._inventory.queues.poll(None), await self._inventory.schedules.poll(None)
        if queues is None or schedules is None:
            raise Unavailable("the node could not search its store", outcome=Outcome.NOT_APPLIED)
        queues, schedules = queues.first(SURVEYED_MAX), schedules.first(SURVEYED_MAX)
        survey = Survey({"queues": queues.is_cut, "schedules": schedules.is_cut})
        if not (queues.names or schedules.names):
            return survey, 0.0
        await import_client()
        from raftkv.client.scheduling.queue_survey import summary_of
        from raftkv.client.scheduling.registry import stored_schedule

        began = time.process_time()
        busy: dict[str, bytes] = {}
        for name in queues.names:
            with suppress(*MALFORMED):
                summary = await summary_of(self._reads, name)
                survey.queues.append(summary)
                if summary.counts["running"]:
                    busy[summary.name] = name
        survey.longest_running_s = dict(zip(busy, await self._running_times.measure(list(busy.values())), strict=True))
        for name in schedules.names:
            with suppress(*MALFORMED):
                survey.schedules += filter(None, [await stored_schedule(self._reads, name)])
        return survey, min(time.process_time() - began, SPENT_S_MAX)

    def describe(self) -> list[Metric]:
        return []

    def collect(self) -> Iterator[Metric]:
        survey = self._survey or Survey({})
        queues = _by_label(survey.queues, self._named_max) if self._survey else {}
        yield from _of_queues(queues, survey.longest_running_s)
        yield from _of_schedules(_by_label(survey.schedules, self._named_max))
        cut = _family("application_truncated", "kind")
        for kind, is_cut in survey.cut.items():
            cut.add_metric((kind,), is_cut)
        yield cut


def _by_label(found: Sequence[T], named_max: int) -> dict[str, list[T]]:
    groups: defaultdict[str, list[T]] = defaultdict(list, {"": []})
    for position, one in enumerate(found):
        groups[one.name[:LABEL_CHARACTERS_MAX] if position < named_max else ""].append(one)
    return groups


def _of_queues(groups: dict[str, list[QueueSummary]], running_s: dict[str, float]) -> Iterator[Metric]:
    jobs = _family("queue_jobs", "queue", "state")
    oldest, unattended = _family("queue_oldest_waiting_seconds", "queue"), _family("queue_unattended_seconds", "queue")
    running = _family("queue_longest_running_seconds", "queue")
    for label, queues in groups.items():
        for state in STATES:
            jobs.add_metric((label, state), sum(one.counts[state] for one in queues))
        oldest.add_metric((label,), max((one.oldest_waiting_s or 0 for one in queues), default=0))
        idle = (one for one in queues if not one.counts["running"])
        unattended.add_metric((label,), max((one.oldest_waiting_s or 0 for one in idle), default=0))
        running.add_metric((label,), max((running_s.get(one.name, 0) for one in queues), default=0))
    yield from (jobs, oldest, unattended, running)


def _of_schedules(groups: dict[str, list[StoredSchedule]]) -> Iterator[Metric]:
    succeeded = _family("schedule_last_success_timestamp_seconds", "schedule")
    overdue = _family("schedule_overdue_seconds", "schedule")
    for label, schedules in groups.items():
        if schedules:
            succeeded.add_metric(
                (label,), min(one.last_success.timestamp() if one.last_success else 0 for one in schedules)
            )
        if known := [one.overdue_s for one in schedules if one.overdue_s is not None]:
            overdue.add_metric((label,), max(known))
    yield from (succeeded, overdue)


def _family(name: str, *labels: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"raftkv_{name}", OUR_HELP[f"raftkv_{name}"], labels=labels)
