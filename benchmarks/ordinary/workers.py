"""Measure blocking worker processes, each of which has its own client and makes one call after the other.

The yardstick is redis-py on one Redis that syncs every write. Redis has no replicas, so only the clients compare.
"""

from __future__ import annotations

import multiprocessing
import time
from collections import defaultdict
from collections.abc import Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import ExitStack
from typing import Final

import click

from benchmarks.harness import measure
from benchmarks.harness.runner import Result, benchmark, numbers, option
from benchmarks.harness.systems import note, redis_running, turns
from benchmarks.loads.load import latencies_ms
from benchmarks.ordinary import costs
from benchmarks.ordinary.costs import Figures
from benchmarks.ordinary.worker_calls import REDIS_CALLS, THREADS, Work, prepare, repeat
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import LocalCluster
from tests.rigs.costs import counting

_COLUMNS: Final = {"per_s": "calls per second", "p50_ms": "p50, ms", "p99_ms": "p99, ms", "client_us": "client, µs"}
_RATIOS: Final = {
    "rate of increments of one counter, to puts": ("per_s", "increment", "put"),
    "p99 of these increments, to puts": ("p99_ms", "increment", "put"),
    "rate of cache.incr on one key, to separate keys": ("per_s", "cache-incr-shared", "cache-incr-own"),
    "rate of free locks, to puts": ("per_s", "lock", "put"),
    "rate of puts with a follower first, to the leader first": ("per_s", "put (follower first)", "put"),
    "client's CPU time for a get, to redis-py": ("client_us", "get", "get (Redis)"),
}


def measure_work(cluster: LocalCluster, workers: Sequence[Executor], work: Work, seconds: float) -> Figures:
    for prepared in [worker.submit(prepare, work) for worker in workers]:
        prepared.result()
    with counting(cluster) as spent:
        began = time.monotonic()
        results = [one.result() for one in [worker.submit(repeat, began + seconds) for worker in workers]]
        took_s = time.monotonic() - began
    latencies_s = [taken_s for some, _ in results for taken_s in some]
    calls = len(latencies_s)
    figures = {"per_s": calls / took_s, "client_us": 1e6 * sum(cpu_s for _, cpu_s in results) / calls}
    return figures | latencies_ms(latencies_s) | (spent.per_call(calls) if work.system == "raftkv" else {})


def ratios(rows: dict[str, Figures]) -> dict[str, Figures]:
    return {
        title: {"ratio": rows[call][figure] / rows[base][figure]}
        for title, (figure, call, base) in _RATIOS.items()
        if call in rows and base in rows
    }


@benchmark("workers")
@option("--against", type=click.Choice(["redis"]), help="Also measure redis-py and Redis, alternately with raftkv.")
@option("--call", "calls", multiple=True, type=click.Choice([*THREADS]), default=[*THREADS], help="Can be repeated.")
@costs.round_trip_option
@option("--follower-first", is_flag=True, help="Also measure each call with a follower as the first endpoint.")
@option("--processes", default="8", callback=numbers, help="Numbers of worker processes.")
@option("--seconds", type=FiniteRange(0.1), default=1.5, help="Duration of each run, in seconds.")
@option("--repeats", type=click.IntRange(1), default=3, help="Number of runs, of which the median counts.")
def main(
    against: str | None,
    calls: Sequence[str],
    *,
    round_trip_ms: float,
    follower_first: bool,
    processes: list[int],
    seconds: float,
    repeats: int,
) -> Result:
    """Measure gets, puts with a TTL, increments and free locks of blocking processes, on three members.

    \b
    python -m benchmarks.ordinary.workers --against redis
    python -m benchmarks.ordinary.workers --processes 1,8 --call put --call lock
    """  # noqa: D301 - click reads the \b
    runs: dict[tuple[int, str], list[Figures]] = defaultdict(list)
    with ExitStack() as stack:
        redis = (f"127.0.0.1:{stack.enter_context(redis_running('redis'))}",) if against else ()
        cluster = stack.enter_context(costs.running_counted("raftkv", round_trip_ms))
        works = {call: Work("raftkv", tuple(measure.endpoints_leader_first(cluster)), call) for call in calls}
        if follower_first:
            works |= {
                f"{one.call} (follower first)": one._replace(endpoints=one.endpoints[::-1]) for one in works.values()
            }
        works |= {f"{call} (Redis)": Work("redis", redis, call) for call in calls if redis and call in REDIS_CALLS}
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(["benchmarks.ordinary.costs", "benchmarks.loads.load"])
        workers = [stack.enter_context(ProcessPoolExecutor(1, context)) for _ in range(max(processes))]
        for count in processes:
            for turn, name in turns([*works], repeats):
                figures = measure_work(cluster, workers[:count], works[name], seconds)
                runs[count, name].append(figures)
                note(f"{turn + 1}/{repeats} {count} x {name}: {figures['per_s']:,.0f}/s")
    load = f"3 members, {round_trip_ms:g} ms apart; "
    load += f"medians of {repeats} runs of {seconds:g} s; the last five columns are per call"
    found, lines = {}, [f"load: {load}"]
    for count in processes:
        rows = {name: costs.medians(runs[count, name]) for name in works}
        found[count] = rows | ratios(rows)
        lines += costs.table(f"processes: {count}", _COLUMNS | costs.COLUMNS, rows)
        lines += costs.table(f"processes: {count}", {"ratio": "ratio"}, ratios(rows))
    return Result({"load": load, "processes": found}, lines)


if __name__ == "__main__":
    main()
