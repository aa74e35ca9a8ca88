"""Check that memory, files and latency of three nodes stay constant during a long run with a constant load.

First, the benchmark measures the maximum rate. Then the callers make puts at a fixed share of the maximum rate. Every
few seconds, the benchmark compacts the history and takes a sample. No figure may rise in the second half of the samples
(`benchmarks.flatness`).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

import click
import uvloop

from benchmarks import measure, sampling
from benchmarks.flatness import Verdict, judge
from benchmarks.load import KEYS, Load, Run, fill_cluster, run_load
from benchmarks.plots import SERIES, Line, lines, panels, save
from benchmarks.runner import Result, benchmark, option
from benchmarks.stores import FAILURES, OwnStore, failure_text
from benchmarks.systems import COMMANDS, note, running
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import LocalCluster

RATE_SHARE_MIN = 0.9
"""Minimum rate that the load must reach, as a share of the requested rate. If the load is slower, the run fails."""
LATENCY_FLOORS_MS = {"p50_ms": 1.0, "p99_ms": 10.0}


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The load and the duration of a run.

    Attributes:
        share: rate of the load, as a share of the maximum rate. With 1, the rate has no limit.
        calibrate_s: seconds for which the maximum rate is measured. The rate is lower while nodes remove compacted
            history.
    """

    operation: str
    callers: int
    minutes: float
    share: float
    every_s: float
    compact_every_s: float
    calibrate_s: float


async def soak(cluster: LocalCluster, endpoints: list[str], plan: Plan) -> dict[str, Any]:
    """Fill a running cluster with keys, put the load on it, and return the samples and the results of all checks."""
    await fill_cluster(endpoints, KEYS)
    store = OwnStore(endpoints)
    not_compacted: list[str] = []
    compactor = asyncio.create_task(_compact(store, plan.compact_every_s, not_compacted))
    try:
        rate = 0.0
        if plan.share < 1:
            full = await run_load(
                [store], Load(callers=plan.callers, operation=plan.operation, seconds=plan.calibrate_s)
            )
            rate = full.per_s * plan.share
            note(f"full rate {full.per_s:,.0f}/s; {rate:,.0f}/s from now on, for {plan.minutes:g} minutes")
        load = Load(callers=plan.callers, operation=plan.operation, rate=rate)
        before = await asyncio.to_thread(measure.leadership, cluster)
        async with Run([store], load) as run:
            samples = await _samples(cluster, run, plan, compactor)
        after = await asyncio.to_thread(measure.leadership, cluster)
        missing = measure.missing_revisions(before, after, acknowledged=run.writes, failed=run.failures)
    finally:
        compactor.cancel()
        await asyncio.gather(compactor, return_exceptions=True)
        await store.close()
    reached = sum(one["per_s"] for one in samples) / len(samples)
    return {
        "rate": round(rate),
        "reached": round(reached),
        "missing_revisions": missing,
        "not_compacted": not_compacted,
        "samples": samples,
    }


async def _samples(cluster: LocalCluster, run: Run, plan: Plan, compactor: asyncio.Task[None]) -> list[dict[str, Any]]:
    began, found = time.monotonic(), []
    while time.monotonic() - began < plan.minutes * 60:
        seen = await run.lap(plan.every_s)
        if compactor.done():
            compactor.result()
        state = await asyncio.to_thread(sampling.sample, cluster, time.monotonic() - began)
        found.append(
            state
            | {
                "per_s": round(seen.per_s),
                "p50_ms": seen.p50_ms,
                "p99_ms": seen.p99_ms,
                "max_ms": round(seen.max_ms, 1),
            }
            | {"errors": seen.errors, "longest_gap_ms": round(seen.longest_gap_ms, 1)}
        )
        note(_sample_line(found[-1]))
    return found


async def _compact(store: OwnStore, every_s: float, failed: list[str]) -> None:
    """Compact the history regularly. After a failed compaction, the run continues, but counts as failed."""
    while True:
        await asyncio.sleep(every_s)
        try:
            await store.compact()
        except FAILURES as error:
            failed.append(failure_text(error))
            note(f"not compacted: {failed[-1]}")


def _sample_line(one: dict[str, Any]) -> str:
    nodes = "  ".join(
        f"{name} {node['private_mib']:.0f}+{node['mapped_mib']:.0f} MiB, disk {node['disk_mib']:.0f}"
        for name, node in one["nodes"].items()
    )
    return (
        f"{one['at_s'] / 60:>6.1f} min {one['per_s']:>8,}/s  p50 {one['p50_ms']:>6.2f}  p99 {one['p99_ms']:>7.2f} ms  "
        f"errors {sum(one['errors'].values())}  term {one['term']}  {nodes}"
    )


def judge_all(samples: Sequence[dict[str, Any]]) -> list[Verdict]:
    """Check whether the latency and every figure of every node stay constant."""
    times = [one["at_s"] for one in samples]
    latency = [
        judge(name.removesuffix("_ms"), times, [one[name] for one in samples], unit="ms", floor=floor)
        for name, floor in LATENCY_FLOORS_MS.items()
    ]
    return [*latency, *sampling.judge_nodes(samples)]


def plot(samples: Sequence[dict[str, Any]], path: Path) -> Path:
    """Draw rate, latency, memory and files over time."""
    figure, (rate, latency, memory, files) = panels(4, height=2.1)
    minutes = [one["at_s"] / 60 for one in samples]

    def line(name: str, number: int) -> Line:
        return Line(name=name.removesuffix("_ms"), x=minutes, y=[one[name] for one in samples], colour=SERIES[number])

    lines(rate, "operations a second", [line("per_s", 0)], x="minutes", y="operations/s")
    lines(latency, "latency", [line("p50_ms", 0), line("p99_ms", 1)], x="minutes", y="ms")
    sampling.draw_nodes(memory, samples, "memory of each node", "private_mib", "mapped_mib")
    sampling.draw_nodes(files, samples, "files of each node", "disk_mib", "log_mib")
    return save(figure, path)


@benchmark("soak")
@option("--minutes", type=FiniteRange(min=0.1), default=30, help="Duration of the constant load, in minutes.")
@option(
    "--load",
    "share",
    type=FiniteRange(min=0, max=1, min_open=True),
    default=0.7,
    help="Load as a share of the maximum rate, which is measured first. With 1, the rate has no limit.",
)
@option("--callers", type=click.IntRange(1), default=1000, help="Number of concurrent callers.")
@option("--operation", type=click.Choice(["put", "mixed"]), default="put")
@option("--every", type=FiniteRange(0.5), default=5, help="Seconds between samples.")
@option("--compact-every", type=FiniteRange(0.5), default=10, help="Seconds between compactions.")
@option(
    "--calibrate", type=FiniteRange(1), default=60, help="Duration of the measurement of the maximum rate, in seconds."
)
@option(
    "--system",
    "systems",
    callback=lambda _ctx, _parameter, name: [name],
    type=click.Choice(list(COMMANDS)),
    default="raftkv",
    help="System to measure.",
)
def main(
    minutes: float,
    share: float,
    callers: int,
    operation: str,
    every: float,
    compact_every: float,
    calibrate: float,
    systems: list[str],
) -> Result:
    """Put a load on three nodes for a long time, and check that memory, files and latency stay constant. The exit
    status is 1 if one of these figures grows, or if there was an election, an error or a lost write.

    \b
    python -m benchmarks.soak
    python -m benchmarks.soak --minutes 3 --load 1         full load
    python -m benchmarks.soak --minutes 120 --operation mixed
    """  # noqa: D301 - click reads the \b
    sampling.check_enough(minutes, every)
    plan = Plan(
        operation=operation,
        callers=callers,
        minutes=minutes,
        share=share,
        every_s=every,
        compact_every_s=compact_every,
        calibrate_s=calibrate,
    )
    (system,) = systems
    result: dict[str, Any] = {"system": system, "plan": asdict(plan)}
    with running(system) as cluster:
        result |= uvloop.run(soak(cluster, measure.endpoints_leader_first(cluster), plan))
    verdicts = judge_all(result["samples"])
    elections = sampling.elections(result["samples"])
    errors = sum(sum(one["errors"].values()) for one in result["samples"]) + len(result["not_compacted"])
    kept_up = result["reached"] >= RATE_SHARE_MIN * result["rate"]
    good = (
        all(verdict.flat for verdict in verdicts)
        and kept_up
        and not (elections or errors or result["missing_revisions"])
    )
    result |= {"verdicts": [asdict(verdict) | {"flat": verdict.flat} for verdict in verdicts], "good": good}
    short = "" if kept_up else f", NOT the {result['rate']:,}/s asked for"
    text = [
        *map(str, verdicts),
        f"rate {result['reached']:,}/s{short}",
        f"elections {elections}   errors {errors}   missing revisions {result['missing_revisions']}",
        "GOOD" if good else "NOT GOOD",
    ]
    return Result(result, text, good, partial(plot, result["samples"]))


if __name__ == "__main__":
    main()
