"""Measure how latency, memory, disk space and the start of a node change with the number of keys, on raftkv and etcd in
turns.

Three new nodes are filled to each size, one size after the other, with values of 256 bytes. At each size, the benchmark
measures puts and linearizable gets of one caller and of 64 callers, and the memory and disk space of every node. Then
the benchmark stops a follower once with SIGTERM and once with SIGKILL, starts it again, and measures the time until it
serves. The load comes from a Python program, which uses raftkv's own client for raftkv, and a plain grpc.aio client for
etcd. Compare the figures for each number of keys with the figures for the smallest number.

With --versions, the benchmark measures a node with a long history instead (`benchmarks.long_history`).
"""

from __future__ import annotations

import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click
import uvloop

from benchmarks.harness import measure
from benchmarks.harness.runner import Result, against_option, benchmark, numbers, option
from benchmarks.harness.systems import note, running, turns
from benchmarks.loads.load import Load, compact_cluster, fill_cluster, load_cluster
from benchmarks.long_history import Shape, line, measure_history
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import LocalCluster
from tests.rigs.scratch import scratch_directory

DISK_BYTES_A_KEY = 1_500
"""Estimated disk space of a node for each key, including the log and a reserve."""
QUOTA_BYTES = 32 * 1024**3
"""etcd logs a warning about quotas of more than 8 GiB, but accepts them."""
CALLERS = (1, 64)
OPERATIONS = ("put", "get")
START_DEADLINE_S = 300.0


def one_size(cluster: LocalCluster, client: str, keys: int, seconds: float) -> dict[str, Any]:
    """Measure a cluster with this number of keys, and return all figures."""
    endpoints = measure.endpoints_leader_first(cluster)
    before = measure.leadership(cluster)
    latency: dict[str, dict[str, float]] = {}
    errors = 0
    for operation in OPERATIONS:
        for callers in CALLERS:
            load = Load(operation=operation, callers=callers, seconds=seconds, keys=keys)
            seen = uvloop.run(load_cluster(client, endpoints, load))
            errors += sum(seen.errors.values())
            latency[f"{operation} {callers}"] = {
                "p50_ms": round(seen.p50_ms, 3),
                "p99_ms": round(seen.p99_ms, 3),
                "per_s": round(seen.per_s, 1),
            }
        if operation == "put":
            uvloop.run(compact_cluster(endpoints))
    nodes = measure.figures(cluster)
    return {
        "keys": keys,
        "latency": latency,
        "nodes": [asdict(node) for node in nodes],
        "start_s": start_times(cluster),
        "errors": errors,
        "elections": measure.leadership(cluster).term - before.term,
    }


def start_times(cluster: LocalCluster) -> dict[str, float]:
    """Return the seconds that a follower needs to serve again, after SIGTERM and after SIGKILL."""
    leader = cluster.wait_for_leader()
    follower = next(name for name in cluster.names if name != leader)
    return {
        "after SIGTERM": time_start(cluster, follower, cluster.stop),
        "after SIGKILL": time_start(cluster, follower, cluster.kill),
    }


def time_start(cluster: LocalCluster, name: str, end: Callable[[str], None]) -> float:
    """Stop a node, start it again, and return the seconds from its start until it serves requests."""
    end(name)
    began = time.monotonic()
    cluster.start([name], deadline_s=START_DEADLINE_S)
    return round(time.monotonic() - began, 2)


def measure_system(system: str, sizes: Sequence[int], seconds: float) -> list[dict[str, Any]]:
    """Start three new nodes, fill them with each number of keys in turn, and return the figures for each number."""
    found, there = [], 0
    with running(system, quota_bytes=QUOTA_BYTES) as cluster:
        for keys in sizes:
            began = time.monotonic()
            filling = fill_cluster(
                measure.endpoints_leader_first(cluster),
                keys,
                first=there,
                note=lambda n: note(f"{system}: {n:>10,} keys"),
            )
            uvloop.run(filling)
            note(f"{system}: {keys:,} keys, {keys - there:,} of them put in {time.monotonic() - began:.0f} s")
            found.append(one_size(cluster, "client" if system == "raftkv" else "grpc", keys, seconds))
            note(size_line(system, found[-1]))
            there = keys
    return found


def summary(system: str, runs: Sequence[list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Return a row for each number of keys: medians of all runs, with memory and disk of the largest node."""
    rows = []
    for same in zip(*runs, strict=True):
        first = same[0]
        rows.append(
            {
                "system": system,
                "keys": first["keys"],
                "latency": {
                    load: {name: statistics.median(one["latency"][load][name] for one in same) for name in figures}
                    for load, figures in first["latency"].items()
                },
                "nodes": [
                    {
                        "name": "largest",
                        **{
                            name: statistics.median(max(node[name] for node in one["nodes"]) for one in same)
                            for name in ("private_mib", "mapped_mib", "disk_mib", "log_mib")
                        },
                    }
                ],
                "start_s": {how: statistics.median(one["start_s"][how] for one in same) for how in first["start_s"]},
                "errors": sum(one["errors"] for one in same),
                "elections": sum(one["elections"] for one in same),
            }
        )
    return rows


def ratios(rows: Sequence[dict[str, Any]]) -> dict[str, float]:
    """Return the median latencies with the most keys, divided by those with the fewest."""
    found = {}
    for system in dict.fromkeys(row["system"] for row in rows):
        mine = [row for row in rows if row["system"] == system]
        small, large = mine[0], mine[-1]
        for load, figures in small["latency"].items():
            if large is not small and figures["p50_ms"]:
                ratio = large["latency"][load]["p50_ms"] / figures["p50_ms"]
                found[f"{system} {load}"] = round(ratio, 2)
    return found


def size_line(system: str, row: dict[str, Any]) -> str:
    """Return the figures for one number of keys as text."""
    latency = "  ".join(
        f"{load} {figures['p50_ms']:.2f}/{figures['p99_ms']:.2f}" for load, figures in row["latency"].items()
    )
    most = {
        name: max(node[name] for node in row["nodes"]) for name in ("private_mib", "mapped_mib", "disk_mib", "log_mib")
    }
    starts = ", ".join(f"{seconds:.2f} {how}" for how, seconds in row["start_s"].items())
    return (
        f"{system:<7}{row['keys']:>11,} keys  p50/p99 ms: {latency}  private {most['private_mib']:.0f} MiB  "
        f"mapped {most['mapped_mib']:.0f}  disk {most['disk_mib']:.0f} ({most['log_mib']:.0f} log)  "
        f"start s: {starts}  errors {row['errors']}  elections {row['elections']}"
    )


def check_disk(keys: int) -> None:
    """Raise a ClickException if the disk has no room for three nodes with this number of keys."""
    needed, free = 3 * keys * DISK_BYTES_A_KEY, shutil.disk_usage(scratch_directory()).free
    if needed > free:
        raise click.ClickException(
            f"{keys:,} keys need {needed / 1e9:.0f} GB on three nodes, and {free / 1e9:.0f} are free"
        )


def history(systems: Sequence[str], shape: Shape, *, is_sizing: bool) -> Result:
    if shape.versions < shape.keys:
        raise click.BadParameter(f"{shape.versions:,} is less than the number of keys", param_hint="--versions")
    with tempfile.TemporaryDirectory(prefix="history-", dir=scratch_directory()) as directory:
        found = measure_history(systems, Path(directory), shape, is_sizing=is_sizing)
    lines = [line(system, title, figures) for system, rows in found.items() for title, figures in rows.items()]
    return Result({"shape": asdict(shape), "history": found}, ["", *lines])


@benchmark("growth")
@against_option
@option(
    "--keys",
    "sizes",
    callback=numbers,
    default="10000,100000,1000000",
    help="Numbers of keys to measure, one after the other.",
)
@option("--seconds", type=FiniteRange(1), default=5, help="Duration of each load, in seconds.")
@option("--repeats", type=click.IntRange(1), default=1, help="Number of runs on each system.")
@option(
    "--versions",
    type=click.IntRange(100),
    help="Measure the start and the hourly comparison of one node with this many versions of the largest --keys.",
)
@option("--value-bytes", type=click.IntRange(0, 14_000), default=200, help="Size of the values with --versions.")
@option("--cold", "is_cold", is_flag=True, help="With --versions, remove the files from the page cache before a start.")
@option(
    "--sizing", "is_sizing", is_flag=True, help="With --versions, measure only memory, disk and starts of this build."
)
def main(
    systems: list[str],
    sizes: list[int],
    seconds: float,
    repeats: int,
    *,
    versions: int | None,
    value_bytes: int,
    is_cold: bool,
    is_sizing: bool,
) -> Result:
    """Measure latency, memory, disk and start-up at growing numbers of keys of 256 bytes.

    The exit status is 1 if raftkv had an error or an election.

    \b
    python -m benchmarks.growth
    python -m benchmarks.growth --against etcd --repeats 3
    python -m benchmarks.growth --keys 10000,10000000        10 million keys: 45 GB of disk
    python -m benchmarks.growth --keys 10000 --versions 5000000 --against etcd
    """  # noqa: D301 - click reads the \b
    sizes = sorted(set(sizes))
    if versions is not None:
        shape = Shape(
            keys=sizes[-1],
            versions=versions,
            value_bytes=value_bytes,
            is_cold=is_cold,
            seconds=seconds,
            repeats=repeats,
        )
        return history(systems, shape, is_sizing=is_sizing)
    check_disk(sizes[-1])
    runs: dict[str, list[list[dict[str, Any]]]] = {system: [] for system in systems}
    for _, system in turns(systems, repeats):
        runs[system].append(measure_system(system, sizes, seconds))
    rows = [row for system in systems for row in summary(system, runs[system])]
    found = ratios(rows)
    lines = ["", *(size_line(row["system"], row) for row in rows)]
    if found:
        lines += ["", f"median latency at {sizes[-1]:,} keys over that at {sizes[0]:,}:"]
        lines += [f"  {load + ' callers':<28} {ratio:>5.2f}" for load, ratio in found.items()]
    is_good = not any(row["errors"] or row["elections"] for row in rows if row["system"] == "raftkv")
    return Result({"rows": rows, "ratios": found, "runs": runs}, lines, is_good)


if __name__ == "__main__":
    main()
