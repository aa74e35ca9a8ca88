"""Measure what three nodes sustain while their history is compacted, and how they behave under overload.

    python -m benchmarks.soak --against etcd                                     all loads and trials
    python -m benchmarks.soak --against etcd --operation put                     one load, without trials
    python -m benchmarks.soak --operation kubernetes --minutes 0.7 --compact-every 5     raftkv alone, briefly
    python -m benchmarks.soak --minutes 0.3 --trial flood --flood-seconds 10     a trial after the load

etcd is the first program of that name on the PATH. A compaction removes the history before the previous compaction, so
the second compaction is the first that has work to do. Rates describe the second half of the run. The check
for growth needs a quiet host and `--minutes 8`, because a shorter run can end before the index levels off.

After a flood, the cluster is *normal* again when no call fails, with at least half of the sustained rate and at most
twice its p99.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import Any

import click
import uvloop

from benchmarks.harness.runner import Result, against_option, benchmark, option
from benchmarks.harness.systems import COMMANDS, QUOTA_BYTES, note, running, turns
from benchmarks.soak import report as soak_report
from benchmarks.soak.data import SHAPES, Shape
from benchmarks.soak.run import TRIALS, Plan, Soak
from raftkv.cli.options import FiniteRange
from tests.rigs.scratch import scratch_directory

ALL_LOADS = ("put", "million", "kubernetes", "large")
DISK_FACTOR = 6
"""Disk space that three nodes need for their databases, logs and a snapshot, as a multiple of the stored values."""


def shapes_of(operations: Sequence[str], keys: int | None, size_gb: float) -> dict[str, Shape]:
    """Return the data of each load, or raise a UsageError if the disk is too small for one of them."""
    shapes = {}
    for name in operations:
        shape = SHAPES[name]
        shapes[name] = shape.with_size(size_gb * 1e9) if name == "large" else replace(shape, keys=keys or shape.keys)
        needed, free = DISK_FACTOR * shapes[name].stored_bytes, shutil.disk_usage(scratch_directory()).free
        if needed > free:
            raise click.UsageError(
                f"the load {name} needs {needed / 1e9:,.0f} GB of disk space, but {free / 1e9:,.0f} GB are free: "
                f"lower {'--size-gb' if name == 'large' else '--keys'}"
            )
    return shapes


def run_once(system: str, shape: Shape, plan: Plan) -> dict[str, Any]:
    with running(system, quota_bytes=QUOTA_BYTES + shape.stored_bytes) as cluster:
        note(f"{system}: {shape}")
        soak = Soak(cluster, shape, plan)
        uvloop.run(soak.run())
    return {"system": system, "figures": soak.figures} | soak.details


def report(runs: Sequence[dict[str, Any]], shapes: dict[str, Shape], systems: Sequence[str], plan: Plan) -> Result:
    text, tables = [], {}
    for name, shape in shapes.items():
        table = soak_report.medians([run for run in runs if run["operation"] == name], systems)
        text += soak_report.table_lines(f"{name}: {shape}", table, systems)
        tables[name] = {figure: soak_report.without_infinity(row) for figure, row in table.items()}
    text.append("")
    for run in runs:
        verdicts = soak_report.verdicts(run["samples"])
        run["verdicts"] = [asdict(verdict) | {"flat": verdict.flat} for verdict in verdicts]
        run["complaints"] = soak_report.complaints(run)
        text += [f"{run['system']}, {run['operation']}: {complaint}" for complaint in run["complaints"]]
    if not any(run["verdicts"] for run in runs):
        text.append("too few samples to tell whether memory, files and latency stay constant")
    good = not any(run["complaints"] for run in runs if run["system"] == systems[0])
    figures = {"plan": plan, "loads": shapes, "medians": tables, "good": good}
    figures["runs"] = [run | {"figures": soak_report.without_infinity(run["figures"])} for run in runs]
    chart = partial(soak_report.draw, runs, {name: str(shape) for name, shape in shapes.items()})
    return Result(figures, [*text, "GOOD" if good else "NOT GOOD"], good, chart)


@benchmark("soak")
@against_option
@option("--system", type=click.Choice(list(COMMANDS)), default="raftkv", help="System to measure alone.")
@option(
    "--operation",
    "operations",
    type=click.Choice(list(SHAPES)),
    multiple=True,
    help="Load to measure; can be repeated. put: 256 B on 100,000 keys. million: on a million keys. kubernetes: compare "
    "and put 2 KB. large: the same with 2 to 20 KB, and much history. mixed: nine gets for each put.",
)
@option(
    "--trial",
    "trials",
    type=click.Choice(TRIALS),
    multiple=True,
    help="Trial after each load; can be repeated. member-down: a follower is down for a while. flood: calls arrive at "
    "three times the sustained rate. restart: a follower starts after kill -9.",
)
@option("--minutes", type=FiniteRange(min=0.01), default=10, help="Duration of each load, rounded to whole samples.")
@option("--repeats", type=click.IntRange(1), default=1, help="Runs of each load and system. The table has the medians.")
@option("--keys", type=click.IntRange(1), help="Number of keys, for all loads except large.")
@option("--size-gb", type=FiniteRange(min=0.001), default=8, help="Size of the load large. Half of it is history.")
@option(
    "--load",
    "share",
    type=FiniteRange(min=0, max=1, min_open=True),
    default=1,
    help="Load as a share of the maximum rate, which is measured first. With 1, the rate has no limit.",
)
@option(
    "--calibrate", "calibrate_s", type=FiniteRange(1), default=60, help="Seconds to measure the maximum for --load."
)
@option("--callers", type=click.IntRange(1), default=960, help="Number of concurrent calls.")
@option("--connections", type=click.IntRange(1, 900), default=30, help="Connections, spread over all members.")
@option("--every", "every_s", type=FiniteRange(0.5), default=10, help="Seconds between samples.")
@option("--compact-every", "compact_every_s", type=FiniteRange(0.5), default=20, help="Seconds between compactions.")
@option("--down-seconds", "down_s", type=FiniteRange(0), default=10, help="Time for which a member is down.")
@option("--flood-seconds", "flood_s", type=FiniteRange(1), default=60, help="Duration of the flood.")
@option("--wait-seconds", "wait_s", type=FiniteRange(1), default=120, help="Longest wait for the recovery in a trial.")
def main(
    systems: list[str],
    system: str,
    operations: Sequence[str],
    trials: Sequence[str],
    repeats: int,
    keys: int | None,
    size_gb: float,
    **options: Any,
) -> Result:
    """Put a load on three nodes for a long time, while the history is compacted and a quiet client makes a put and a get
    every 50 ms. The table describes the second half of that time.

    Without options, it runs --operation put. --against without --operation and --trial measures all loads except
    mixed, each with all trials, which takes two hours. etcd is the first program of that name on the PATH.

    The exit status is 1 if raftkv's memory, files or latency grow during a load, or if there is an election, an error, a
    lost lease or a lost write. The trials are only measured.

    \b
    python -m benchmarks.soak --against etcd
    python -m benchmarks.soak --against etcd --operation put --repeats 3
    python -m benchmarks.soak --operation kubernetes --minutes 0.7 --compact-every 5
    python -m benchmarks.soak --minutes 1 --trial flood --trial member-down
    python -m benchmarks.soak --operation large --size-gb 1 --trial restart
    python -m benchmarks.soak --minutes 120 --operation mixed --load 0.7
    """  # noqa: D301 - click reads the \b
    if len(systems) == 1:
        systems = [system]
    elif system != "raftkv":
        raise click.UsageError("--against compares with raftkv: leave out --system")
    elif not operations and not trials:
        operations, trials = ALL_LOADS, TRIALS
    shapes = shapes_of(operations or ["put"], keys, size_gb)
    plan = Plan(trials=list(dict.fromkeys(trials)), **options)
    note(f"loads: {', '.join(shapes)}, for {plan.minutes:g} minutes each; trials: {', '.join(plan.trials) or 'none'}")
    runs = [
        {"operation": name} | run_once(measured, shape, plan)
        for name, shape in shapes.items()
        for _, measured in turns(systems, repeats)
    ]
    return report(runs, shapes, systems, plan)


if __name__ == "__main__":
    main()
