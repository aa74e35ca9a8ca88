"""Measure how long a node that was down needs to catch up with the other nodes, while writes continue."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click

from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note, running
from raftkv.lab.cluster import LocalCluster, probe
from raftkv.lab.drill.traffic import Traffic

CAUGHT_UP_ENTRIES = 20
"""Number of log entries that a follower may be behind in normal operation."""
READ_BACK_DEADLINE_S = 120.0


@contextmanager
def traffic_on(cluster: LocalCluster, writers: int) -> Iterator[Traffic]:
    """Run clients that write keys and record each acknowledged write, until the `with` block ends."""
    with Traffic(list(cluster.endpoints.values()), writers=writers, pause_s=0.0, timeout_s=10.0) as traffic:
        traffic.start()
        yield traffic


def behind(cluster: LocalCluster, name: str) -> int:
    """Return the number of entries that a node has yet to apply, or `sys.maxsize` if the node does not respond."""
    answers = probe.statuses(cluster.endpoints)
    applied = {node: answer.applied_index for node, answer in answers.items() if isinstance(answer, probe.NodeAnswer)}
    return max(applied.values()) - applied[name] if name in applied else sys.maxsize


@benchmark("catch-up")
@option("--writes", type=click.IntRange(1), default=200_000, help="Number of writes that the stopped node misses.")
@option("--writers", type=click.IntRange(1), default=200, help="Number of concurrent callers.")
def main(writes: int, writers: int) -> Result:
    """Measure how long a killed follower needs to catch up after its restart, while writes continue.

    The exit status is 1 if an acknowledged write is lost.

    \b
    python -m benchmarks.catch_up
    python -m benchmarks.catch_up --writes 1000000
    """  # noqa: D301 - click reads the \b
    with running("raftkv") as cluster, traffic_on(cluster, writers) as traffic:
        follower = next(name for name in cluster.names if name != cluster.wait_for_leader())
        cluster.kill(follower)
        goal = traffic.counts.acknowledged + writes
        while traffic.counts.acknowledged < goal:
            traffic.check()
            note(f"{follower} is down; {traffic.counts.acknowledged:>9,} acknowledged, {traffic.rate():,.0f} a second")
            time.sleep(1.0)
        began = time.monotonic()
        cluster.restart(follower)
        while behind(cluster, follower) > CAUGHT_UP_ENTRIES:
            traffic.check()
            time.sleep(0.02)
        seconds = time.monotonic() - began
        rate = traffic.acknowledged_since(began) / seconds
        traffic.stop()
        verdict = traffic.read_back(deadline_s=READ_BACK_DEADLINE_S)
    figures = {"writes": writes, "seconds": round(seconds, 2), "rate": round(rate)}
    figures |= {"acknowledged": verdict.acknowledged, "lost": len(verdict.lost)}
    lines = [
        f"{follower} missed {writes:,} writes, and had them {seconds:.2f} s after its start, at {rate:,.0f} puts/s",
        f"{verdict.acknowledged:,} acknowledged, {len(verdict.lost)} lost",
    ]
    return Result(figures, lines, verdict.good)


if __name__ == "__main__":
    main()
