"""The rows and charts of the manual. Each function gets the JSON of benchmarks, by the name of their part."""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any, Final

from benchmarks.failover.faults import FAULTS
from benchmarks.failover.minority import FAR_VOTER, ROLES
from benchmarks.failover.minority_cluster import LASTING_FAULTS
from benchmarks.harness import plots
from benchmarks.soak import report

Json = Mapping[str, Any]
Cell = str | float | None
Rows = Iterator[Sequence[Cell]]

SYSTEMS: Final = ("raftkv", "etcd")
_STEADY: Final = {
    "get_p50_ms": "get, p50 in ms",
    "write_p50_ms": "compare-and-put, p50 in ms",
    "write_p99_ms": "compare-and-put, p99 in ms",
    "cpu_percent": "members, % of a core",
}
_SUSTAINED: Final = (
    *("per_s", "p99_ms", "quiet_put_p99_ms", "node_cpu_us", "device_bytes", "private_mib"),
    *("elections", "refused", "errors", "flood_per_s", "flood_refused", "flood_refused_p99_ms", "flood_unsent"),
    *("flood_errors", "flood_quiet_errors", "flood_lost_leases", "normal_s"),
)


def cell(value: Cell) -> str:
    if value is None:
        return "-"
    if isinstance(value, str):
        return value
    return f"{value:,.0f}" if isinstance(value, int) or value >= 10 else f"{value:.2f}"


def _where(rows: Iterable[Json], **wanted: object) -> list[Json]:
    return [row for row in rows if wanted.items() <= row.items()]


def _distinct(rows: Iterable[Json], *names: str) -> list[tuple[Any, ...]]:
    return list(dict.fromkeys(tuple(row[name] for name in names) for row in rows))


def _with_ratio(ours: float, theirs: float) -> tuple[Cell, ...]:
    return ours, theirs, ours / theirs if theirs else None


def summary(results: Json) -> Rows:
    def link(text: str, anchor: str) -> str:
        return f"[{text}](docs/benchmarks.md#{anchor})"

    yield "three members and their clients on one host", *SYSTEMS
    if "outages" in results:
        for fault, verb in (("kill", "is killed"), ("sigstop", "hangs")):
            rows = [_where(results["outages"]["summary"], fault=fault, system=one)[0] for one in SYSTEMS]
            title = f"{link('failover', 'outages')}: ms without a write after the leader {verb}, median"
            yield title, *(row["outage_median_ms"] for row in rows)
    if "lasting" in results and all(both := _common_faults(results["lasting"]["lasting"])):
        title = f"{link('a sick member', 'lasting-faults')}: cases in which nine tenths of the write rate remain"
        yield title, *(f"{sum(row['share'] >= 0.9 for row in rows)} of {len(rows)}" for rows in both)
        yield "leases lost in all these cases", *(sum(row["leases_lost"] for row in rows) for rows in both)
    if "steady" in results:
        for rate, name in product(_rates(results), ("get_p50_ms", "write_p50_ms", "cpu_percent")):
            title = f"{link(f'{rate:,} requests a second', 'a-moderate-rate')}: {_STEADY[name]}"
            yield title, *(results["steady"]["rows"][f"{rate}: {one}"][name] for one in SYSTEMS)
    if "sustained" in results:
        seconds = 60 * results["sustained"]["plan"]["minutes"]
        title = f"puts per second, {link('sustained', 'sustained-load-and-floods')} for {seconds:g} s with compactions"
        yield title, *map(results["sustained"]["medians"]["put"].get("per_s", {}).get, SYSTEMS)


def _common_faults(rows: Sequence[Json]) -> list[list[Json]]:
    """Return each system's rows of those lasting faults that were measured on both."""
    sick = [row for row in rows if "share" in row and row["fault"] != "healthy"]
    common = [row for row in sick if len(_where(sick, fault=row["fault"], at=row["at"])) == len(SYSTEMS)]
    return [_where(common, system=one) for one in SYSTEMS]


def outages(results: Json) -> Rows:
    def times(row: Json) -> str:
        stuck = f"; {row['stuck']} until healed" if row["stuck"] else ""
        return f"{row['outage_median_ms']:,.0f} ({row['outage_max_ms']:,.0f}){stuck}"

    rows = [row for result in results.values() for row in result["summary"]]
    yield "fault of the leader", *(f"{one}: median (max), ms" for one in SYSTEMS)
    for load, fault in _distinct(rows, "load", "fault"):
        title = FAULTS[fault].title + ("" if load == "idle" else f", at {load} load")
        yield title, *(times(_where(rows, load=load, fault=fault, system=one)[0]) for one in SYSTEMS)
    yield "acknowledged writes lost", *(sum(row["lost"] for row in _where(rows, system=one)) for one in SYSTEMS)


def draw_outages(results: Json, path: Path) -> str:
    rounds = [one for result in results.values() for one in result["rounds"]]
    plots.outages(rounds, {name: fault.title for name, fault in FAULTS.items()}, path)
    return "The outage of each round, on a logarithmic scale"


def lasting(results: Json) -> Rows:
    rows = [row for row in results["lasting"]["lasting"] if row["fault"] != FAR_VOTER]
    columns = {f"{role}: {one}": _where(rows, at=role, system=one) for role, one in product(ROLES, SYSTEMS)}
    yield "share of the rate", *columns
    for (fault,) in _distinct(rows, "fault"):
        yield (
            LASTING_FAULTS[fault].title,
            *(next(map(_harm, _where(one, fault=fault)), None) for one in columns.values()),
        )
    measured = [[row for row in column if "failure" not in row] for column in columns.values()]
    yield "**leases lost**", *(sum(row["leases_lost"] for row in column) for column in measured)
    yield "**keys that expired early**", *(sum(row["expired_early"] for row in column) for column in measured)
    yield "**cases that need an operator**", *(sum(not row["has_healed"] for row in column) for column in measured)
    rates = [[row["rate_before"] for row in column] for column in measured]
    yield "**puts per second before**", *(statistics.median(some) if some else None for some in rates)


def _harm(row: Json) -> str:
    if "failure" in row:
        return "round failed"
    harms = {
        f"leases lost: {row['leases_lost']}": row["leases_lost"],
        f"early: {row['expired_early']}": row["expired_early"],
        "operator": not row["has_healed"],
    }
    return "; ".join([f"{row['share']:.2f}", *filter(harms.get, harms)])


def far_voter(results: Json) -> Rows:
    times = {row["system"]: row.get("outages_ms") for row in _where(results["lasting"]["lasting"], fault=FAR_VOTER)}
    columns = list(product(SYSTEMS, ("near", "far")))
    yield "median outage, ms", *(f"{one}: {place}" for one, place in columns)
    for name in ("SIGKILL", "SIGSTOP"):
        yield (
            name,
            *(statistics.median(times[one][f"{name}-{at}"]) if times[one] else "round failed" for one, at in columns),
        )


def _rates(results: Json) -> list[int]:
    return sorted({int(title.partition(":")[0]) for title in results["steady"]["rows"]})


def steady(results: Json) -> Rows:
    rows, rates = results["steady"]["rows"], _rates(results)
    yield "", *(title for rate in rates for title in (f"{rate:,} a second: raftkv", "etcd", "ratio"))
    for name, title in _STEADY.items():
        yield (
            title,
            *(value for rate in rates for value in _with_ratio(*(rows[f"{rate}: {one}"][name] for one in SYSTEMS))),
        )


def workers(results: Json) -> Rows:
    (rows,) = results["workers"]["processes"].values()
    yield "call", "per second", "p50, ms", "p99, ms", "requests", "log entries", "client, µs", "redis-py, µs"
    for call, row in rows.items():
        if "requests" in row:
            own = (row[name] for name in ("per_s", "p50_ms", "p99_ms", "requests", "entries", "client_us"))
            yield call, *own, rows.get(f"{call} (Redis)", {}).get("client_us")


def worker_ratios(results: Json) -> Rows:
    (rows,) = results["workers"]["processes"].values()
    yield "in the same runs", "ratio"
    yield from ((title, row["ratio"]) for title, row in rows.items() if "ratio" in row)


def sustained(results: Json) -> Rows:
    medians, late = results["sustained"]["medians"]["put"], f"over {results['sustained']['plan']['wait_s']:g}"
    yield "", *SYSTEMS
    for name in _SUSTAINED:
        row = {system: late if value is None else value for system, value in medians.get(name, {}).items()}
        yield report.TITLES[name], *map(row.get, SYSTEMS)


def draw_sustained(results: Json, path: Path) -> str:
    samples = {run["system"]: run["samples"] for run in results["sustained"]["runs"]}
    report.draw_clients(samples, "puts, while the history is compacted", path)
    return "The rate of puts and the latency of the quiet client over time"


def throughput(results: Json) -> Rows:
    rows = results["throughput"]["rows"]
    yield "calls per second", *SYSTEMS, "ratio"
    for operation, generator, size in _distinct(rows, "operation", "generator", "size"):
        same = _where(rows, operation=operation, generator=generator, size=size)
        title = f"{operation}, " + (f"h2load {size}" if generator == "h2load" else f"{int(size):,} Python callers")
        yield title, *_with_ratio(*(max(row["per_s"]["median"] for row in _where(same, system=one)) for one in SYSTEMS))


def calls(results: Json) -> Rows:
    yield "calls per second", *SYSTEMS, "ratio"
    for name, row in results["calls"]["rows"].items():
        yield name, *_with_ratio(*(row[one] for one in SYSTEMS))


def keys(results: Json) -> Rows:
    rows = [_where(results["keys"]["rows"], system=one)[-1] for one in SYSTEMS]
    yield f"a node with {rows[0]['keys']:,} keys", *SYSTEMS
    yield "private memory, MiB", *(row["nodes"][0]["private_mib"] for row in rows)
    yield "the same per key, bytes", *(row["nodes"][0]["private_mib"] * 2**20 / row["keys"] for row in rows)
    yield "mapped memory, MiB", *(row["nodes"][0]["mapped_mib"] for row in rows)
    yield "files, MiB", *(row["nodes"][0]["disk_mib"] for row in rows)
    yield "start after kill -9, s", *(row["start_s"]["after SIGKILL"] for row in rows)


def jobs(results: Json) -> Rows:
    rates = results["jobs"]["jobs_per_s"]
    yield "workers", "jobs per second"
    yield "8 processes", rates["processes"]
    yield "the same, finishing and adding in one transaction", rates["combined"]
    yield "64 tasks in one process", rates["tasks"]


def fires(results: Json) -> Rows:
    yield "", "median", "max"
    for name, title in (("lost_s", "seconds of writes lost"), ("announced_s", "seconds announced as uncertain")):
        yield title, results["fires"][name]["median"], results["fires"][name]["max"]
