"""Measure the time from a put to its event, and the memory of a node with many watchers.

    python -m benchmarks.watch [--against etcd] [--watchers 1,1000] [--puts 500] [--repeats 3]
    python -m benchmarks.watch --rate 2000 --watchers 1000 --minutes 5

The first command measures latency, on raftkv and etcd in turns. Each watcher watches a single key, and one caller makes
puts to these keys, one after the other. The command measures the time from the start of the put until its event
arrives, and until the put's response arrives.

The second command makes puts at a constant rate, so that each put causes an event at one watcher, and records the
memory of the nodes over time.

All watchers are connected to the leader. The watchers, and the writer of the first command, are plain gRPC clients. The
writer of the second command is raftkv's client, which needs less processor time. The watchers and the writer share the
host with three nodes, so compare only figures of the same run.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import click
import grpc

from benchmarks.harness import measure, sampling
from benchmarks.harness.plots import panels, save
from benchmarks.harness.runner import Result, against_option, benchmark, numbers, option
from benchmarks.harness.systems import note, running, turns
from benchmarks.loads.load import latencies_ms
from benchmarks.watch.watchers import WAIT_S, Watchers, put_method, put_request, puts_at_rate
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import LocalCluster

WARM_UP_PUTS = 50
RATE_SHARE_MIN = 0.9
"""Minimum rate that the writer must reach, as a share of the requested rate."""
FIGURES = ("event_p50_ms", "event_p99_ms", "put_p50_ms", "put_p99_ms")


def latencies(endpoint: str, watchers: int, puts: int) -> dict[str, Any]:
    """Return the latencies of puts at one node, and the times until watchers received the events."""
    with grpc.insecure_channel(endpoint) as writing, grpc.insecure_channel(endpoint) as watching:
        put = put_method(writing)
        answered, arrived = [], []
        with Watchers(watching, watchers) as group:
            for number in range(WARM_UP_PUTS + puts):
                request = put_request(number % watchers)
                started = time.perf_counter()
                put(request, timeout=WAIT_S)
                answered.append(time.perf_counter() - started)
                at, key = group.arrivals.get(timeout=WAIT_S)
                assert key == request.key, f"{key!r} arrived instead of {request.key!r}"
                arrived.append(at - started)
    found: dict[str, Any] = {"watchers": watchers}
    for name, seconds in (("event", arrived), ("put", answered)):
        figures = latencies_ms(seconds[WARM_UP_PUTS:])
        found |= {f"{name}_{figure}": round(figures[figure], 2) for figure in ("p50_ms", "p99_ms")}
    return found


def measure_latency(systems: Sequence[str], counts: Sequence[int], puts: int, repeats: int) -> list[dict[str, Any]]:
    """Measure each number of watchers `repeats` times on each system, in turns, each time with new nodes."""
    runs: dict[tuple[int, str], list[dict[str, Any]]] = {}
    for turn, system in turns(systems, repeats):
        with running(system) as cluster:
            for watchers in counts:
                endpoint = measure.endpoints_leader_first(cluster)[0]
                before = measure.leadership(cluster)
                run = latencies(endpoint, watchers, puts)
                run["elections"] = measure.leadership(cluster).term - before.term
                runs.setdefault((watchers, system), []).append(run)
                note(f"{turn + 1}/{repeats} {system}: {run}")
    return [
        {
            "watchers": watchers,
            "system": system,
            **{name: statistics.median(run[name] for run in same) for name in FIGURES},
            "event_p50_ms_spread": [pick(run["event_p50_ms"] for run in same) for pick in (min, max)],
            "elections": sum(run["elections"] for run in same),
            "runs": same,
        }
        for (watchers, system), same in sorted(runs.items(), key=lambda item: (item[0][0], systems.index(item[0][1])))
    ]


def ratios(rows: Sequence[dict[str, Any]]) -> dict[str, float]:
    """For each number of watchers, return raftkv's median time from a put to its event, divided by etcd's."""
    medians = {(row["system"], row["watchers"]): row["event_p50_ms"] for row in rows}
    return {
        str(watchers): round(ms / medians["etcd", watchers], 2)
        for (system, watchers), ms in medians.items()
        if system == "raftkv" and medians.get(("etcd", watchers))
    }


def latency_line(row: dict[str, Any]) -> str:
    """Return one row of the result as text."""
    low, high = row["event_p50_ms_spread"]
    return (
        f"{row['watchers']:>6} watchers  {row['system']:<7} put to event p50 {row['event_p50_ms']:>7.2f} ms "
        f"({low:.2f} to {high:.2f})  p99 {row['event_p99_ms']:>7.2f} ms   put to answer p50 {row['put_p50_ms']:>7.2f} ms  "
        f"p99 {row['put_p99_ms']:>7.2f} ms   elections {row['elections']}"
    )


def memory_over_time(
    cluster: LocalCluster, watchers: int, rate: float, minutes: float, every_s: float
) -> tuple[list[dict[str, Any]], int, int]:
    """Return samples of the nodes' memory, the number of acknowledged puts, and the number of events that the watchers
    received.
    """
    endpoint = measure.endpoints_leader_first(cluster)[0]
    began, samples = time.monotonic(), []
    with (
        grpc.insecure_channel(endpoint) as watching,
        Watchers(watching, watchers, count_only=True) as group,
        puts_at_rate(endpoint, watchers, rate) as writing,
    ):
        while time.monotonic() - began < minutes * 60:
            time.sleep(max(0.0, began + (len(samples) + 1) * every_s - time.monotonic()))
            state = sampling.sample(cluster, time.monotonic() - began)
            samples.append(state | {"puts": writing.acknowledged, "events": group.count})
            note(_memory_line(samples[-1]))
        acknowledged = writing.stop()
        group.wait_for(acknowledged)
        return samples, acknowledged, group.count


def _memory_line(one: dict[str, Any]) -> str:
    nodes = "  ".join(f"{n} {node['private_mib']}+{node['mapped_mib']} MiB" for n, node in one["nodes"].items())
    return f"{one['at_s']:>7.1f} s  {one['puts']:>9,} puts  {one['events']:>9,} events  term {one['term']}  {nodes}"


def run_memory(system: str, watchers: int, rate: float, minutes: float, every_s: float) -> dict[str, Any]:
    """Measure the memory of one system's nodes over time."""
    with running(system) as cluster:
        samples, puts, events = memory_over_time(cluster, watchers, rate, minutes, every_s)
    verdicts = sampling.judge_nodes(samples, ["private_mib"])
    elections = sampling.elections(samples)
    reached = puts / samples[-1]["at_s"]
    good = all(verdict.flat for verdict in verdicts) and puts == events and not elections
    return {
        "rate": round(reached),
        "puts": puts,
        "events": events,
        "elections": elections,
        "good": good and reached >= RATE_SHARE_MIN * rate,
        "verdicts": [asdict(verdict) | {"flat": verdict.flat, "text": str(verdict)} for verdict in verdicts],
        "samples": samples,
    }


def memory_report(system: str, watchers: int, asked: float, found: dict[str, Any]) -> str:
    """Return the result for one system as text."""
    short = "" if found["rate"] >= RATE_SHARE_MIN * asked else f" (NOT the {asked:,.0f} asked for)"
    head = (
        f"{system}: {watchers:,} watchers, {found['rate']:,} puts/s{short}; {found['puts']:,} acknowledged, "
        f"{found['events']:,} events, elections {found['elections']}"
    )
    verdicts = (verdict["text"] for verdict in found["verdicts"])
    return "\n".join([head, *verdicts, "GOOD" if found["good"] else "NOT GOOD"])


def plot_memory(result: dict[str, Any], systems: Sequence[str], path: Path) -> Path:
    """Draw a panel for each system."""
    figure, axes = panels(len(systems))
    for axis, system in zip(axes, systems, strict=True):
        title = f"{system}: memory of each node under watchers"
        sampling.draw_nodes(axis, result[system]["samples"], title, "private_mib", "mapped_mib")
    return save(figure, path)


@benchmark("watch")
@against_option
@option("--watchers", callback=numbers, default="1,1000", help="Numbers of watchers to measure, one after the other.")
@option("--puts", type=click.IntRange(1), default=500, help="Number of puts in each run.")
@option(
    "--repeats", type=click.IntRange(1), default=3, help="Number of runs on each system for each number of watchers."
)
@option(
    "--rate",
    type=FiniteRange(min=1),
    default=None,
    help="Puts per second. With this flag, measure the nodes' memory over time instead of the latency.",
)
@option("--minutes", type=FiniteRange(min=0.1), default=5, help="Duration of the measurement with --rate, in minutes.")
@option("--every", type=FiniteRange(0.5), default=5, help="Seconds between samples.")
def main(
    systems: list[str], watchers: list[int], puts: int, repeats: int, rate: float | None, minutes: float, every: float
) -> Result:
    """Measure the time from a put to its event, or with --rate, the memory of nodes over time.

    The exit status is 1 if raftkv had an election; with --rate also if memory grows, an event is missing or the rate is
    not reached.

    \b
    python -m benchmarks.watch --against etcd
    python -m benchmarks.watch --rate 2000 --watchers 1000 --minutes 10
    """  # noqa: D301 - click reads the \b
    if rate is None:
        rows = measure_latency(systems, watchers, puts, repeats)
        by_count = ratios(rows)
        lines = ["", *map(latency_line, rows)]
        lines += [
            f"{n} watchers: raftkv / etcd from put to event, medians: {ratio:.2f}" for n, ratio in by_count.items()
        ]
        is_good = not any(row["elections"] for row in rows if row["system"] == "raftkv")
        return Result({"rows": rows, "ratios": by_count}, lines, is_good)
    sampling.check_enough(minutes, every)
    found = {system: run_memory(system, watchers[-1], rate, minutes, every) for system in systems}
    lines = [memory_report(system, watchers[-1], rate, found[system]) for system in systems]
    figures = {"rate": rate, "watchers": watchers[-1]} | found
    return Result(figures, lines, found["raftkv"]["good"], partial(plot_memory, found, systems))


if __name__ == "__main__":
    main()
