"""Decides whether a benchmark's figures mislead, for example because they describe the load generator, not the store."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv.lab.bench.tally import Tally
from raftkv.lab.bench.workloads import Plan

SATURATED_SHARE: Final = 0.75
"""A process or a host that is busy for this share of the time makes calls wait."""
NOTABLE_SHARE: Final = 0.15
"""The generator is a limit if it takes this share of a saturated host, or of the time of each call."""
NOTABLE_DELAY_S: Final = 0.1
LATE_SHARE_MAX: Final = 0.1
"""A server might have counted any of the calls in flight at the end, so their share is the uncertainty of the rate."""

Routes = Counter[tuple[str, str]]
"""The number of calls by their caller's own endpoint, and by the one to which it was connected when they began."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneratorUsage:
    """The load of a run on the generator and its host.

    Attributes:
        busy_share: of the time of the busiest process.
        cores: used by all processes, on average.
        host_cores: those that the generator may use.
        host_idle_cores: on average; None if unknown.
        lag_s: the longest delay of a call that the generator itself has caused.
        behind_s: how long the next call had been due when the load stopped.
    """

    busy_share: float
    cores: float
    host_cores: int
    host_idle_cores: float | None
    lag_s: float
    behind_s: float


def generator_limit(plan: Plan, strain: GeneratorUsage) -> str:
    """Return a warning if a faster generator would have measured clearly better figures, or else an empty string."""
    idle_cores = strain.host_idle_cores
    is_host_saturated = idle_cores is not None and 1 - idle_cores / strain.host_cores >= SATURATED_SHARE
    is_flat_out = not plan.rate or strain.behind_s >= NOTABLE_DELAY_S
    if is_flat_out and is_host_saturated and strain.cores / strain.host_cores >= NOTABLE_SHARE:
        why = f"it used {strain.cores:.1f} of the {strain.host_cores} cores of a busy host; give it a host of its own"
    elif strain.busy_share >= SATURATED_SHARE:
        why = f"a process was busy for {100 * strain.busy_share:.0f} % of the time; add --processes"
    elif is_flat_out and strain.cores / plan.callers >= NOTABLE_SHARE:
        why = f"it took {100 * strain.cores / plan.callers:.0f} % of the time of each call; add --callers"
    elif strain.lag_s >= NOTABLE_DELAY_S:
        why = f"it stalled for {strain.lag_s:.1f} s, which counts as latency; give it a host of its own"
    else:
        return ""
    return f"the generator was the limit: {why}"


def missed_rate(plan: Plan, strain: GeneratorUsage) -> str:
    """Return a warning if calls were overdue at the end, or else an empty string."""
    if strain.behind_s < NOTABLE_DELAY_S:
        return ""
    return (
        f"the run ended {strain.behind_s:.1f} s behind --rate {plan.rate}, and the percentiles lack the calls that "
        "were still due; lower --rate, or add --callers"
    )


def short_run(calls: Tally) -> str:
    """Return a warning if the rate is uncertain, or else an empty string."""
    if calls.late_count <= LATE_SHARE_MAX * calls.succeeded_in_time:
        return ""
    return (
        f"the run was too short: its rate lacks {calls.late_count:,} of {calls.succeeded:,} answers, which came after "
        "its end; raise --duration, or lower --callers"
    )


def calls_by_endpoint(endpoints: Sequence[str], routes: Routes) -> dict[str, int]:
    return {endpoint: sum(count for (_, used), count in routes.items() if used == endpoint) for endpoint in endpoints}


def missed_endpoints(endpoints: Sequence[str], routes: Routes) -> Iterator[str]:
    """Yield a warning for each endpoint that did not get its share of the calls."""
    for endpoint, call_count in calls_by_endpoint(endpoints, routes).items():
        moved_count = sum(count for (own, used), count in routes.items() if own == endpoint != used)
        if not call_count:
            yield f"{endpoint} got no calls"
        elif moved_count:
            yield f"{endpoint} failed or was silent, so {moved_count:,} of its calls went to other endpoints"


def usable_cores() -> set[int]:
    return os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else set(range(os.cpu_count() or 1))


def host_idle_s() -> float | None:
    """Return the idle time of all usable cores since the boot. Only Linux reports it."""
    try:
        rows = [line.split() for line in Path("/proc/stat").read_text().splitlines()]
    except OSError:
        return None
    names = {f"cpu{core}" for core in usable_cores()}
    idle_ticks = sum(int(row[4]) + int(row[5]) for row in rows if row[0] in names)  # Including the waits for disks.
    return idle_ticks / os.sysconf("SC_CLK_TCK") or None
