"""The rows and charts of the manual. A table gets one run, and a chart all runs, by the name of their part.

Peak loads show no latencies, because those are waits for a core. The last release is left to `benchmarks.compare`.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, Final

from benchmarks.failover.faults import FAULTS
from benchmarks.failover.minority_cluster import LASTING_FAULTS
from benchmarks.figures.parts import BACKLOGS, LATENCY_RATE, MEMORY_LOADS
from benchmarks.harness import plots
from benchmarks.hiccups.rows import ROWS
from benchmarks.mixes.report import ratio_text
from benchmarks.mixes.rig import MIXES
from benchmarks.soak import report
from benchmarks.usable_space import PATTERNS, usable_percent

Json = Mapping[str, Any]
Cell = str | float | tuple[float | None, ...] | None
Rows = Iterator[Sequence[Cell]]

SYSTEMS: Final = ("raftkv", "etcd")
_FAILED: Final = "round failed"
LATENCIES: Final = {
    "get_p50_ms": "get, p50 in ms",
    "get_p99_ms": "get, p99 in ms",
    "write_p50_ms": "compare-and-put, p50 in ms",
    "write_p99_ms": "compare-and-put, p99 in ms",
}
STEADY: Final = LATENCIES | {"cpu_percent": "members, % of a core"}
FLEET: Final = {
    "served_s": "served after, s",
    "real_served_s": "the slowest real client, s",
    "write_s": "longest write, s",
    "lost_leases": "lost leases",
    "needless_elections": "needless elections",
    "cpu_s": "members' CPU time, s",
}
FLEET_TIMES: Final = ("served_s", "real_served_s", "write_s")
"""These are measured only after a fault."""
_FLEET_SUMMARY: Final = {
    "served_s": "seconds until 99 % of the clients have seen the next put",
    "write_s": "seconds without a write",
    "lost_leases": "clients that lose their lease",
}
_SUSTAINED: Final = (
    *("per_s", "node_cpu_us", "device_bytes", "private_mib", "elections", "refused", "errors", "flood_per_s"),
    *("flood_refused", "flood_unsent", "flood_errors", "flood_quiet_errors", "flood_lost_leases", "normal_s"),
)
_SERVICE_FAULTS: Final = {
    "switchover": "SIGTERM to the wrapper",
    "server-killed": "gunicorn's master is killed",
    "wrapper-killed": "the wrapper is killed",
    "wrapper-stopped": "the wrapper is stopped",
    "host-dead": "the host dies",
    "host-cut": "the host is cut off",
    "store-killed": "the store returns after 15 s",
}
_BACKLOG: Final = {
    "lost_leases": "lost leases, of six",
    "longest_put_s": "longest put, s",
    "dead_lease_delay_s": "delay of the dead holder's lease, s",
    "load_s": "whole load, s",
}
_MEMORY: Final = {
    "peak_mib": "peak, MiB",
    "ended_members": "ended members",
    "lost_locks": "lost locks",
    "refused": "refused calls",
}
_HISTORY: Final = {
    ("start after a kill", "wall_s"): "start after kill -9, s",
    ("start at the worst moment", "wall_s"): "the same with a stale cache, s",
    ("first start, without a cache", "wall_s"): "the same without a cache, s",
    ("after the writes", "private_mib"): "private memory after the writes, MiB",
    ("after a start", "private_mib"): "private memory after a start, MiB",
    ("after a start", "disk_mib"): "files, MiB",
}


def _number(value: float, like: float) -> str:
    return f"{value:,.0f}" if isinstance(value, int) or like >= 10 else f"{value:.2f}"


def spread(cells: Sequence[Cell]) -> str:
    """Return the runs of one cell as "median (min-max)", followed by the texts of runs that have no number."""
    texts = []
    if numbers := sorted(cell for cell in cells if isinstance(cell, int | float)):
        middle = statistics.median(numbers)
        if all(isinstance(number, int) for number in numbers):
            middle = math.ceil(middle)
        median, least, most = (_number(value, middle) for value in (middle, numbers[0], numbers[-1]))
        texts.append(median if least == most else f"{median} ({least}-{most})")
    if tuples := [cell for cell in cells if isinstance(cell, tuple)]:
        texts.append(" / ".join(map(spread, zip(*tuples, strict=True))))
    texts += dict.fromkeys(cell for cell in cells if isinstance(cell, str))
    return "; ".join(texts) if texts else "-"


def merged(tables: Iterable[Rows]) -> list[list[str]]:
    """Merge the rows that have the same title."""
    by_title: dict[Cell, list[Sequence[Cell]]] = {}
    for row in chain.from_iterable(tables):
        by_title.setdefault(row[0], []).append(row)
    return [list(map(spread, zip(*rows, strict=True))) for rows in by_title.values()]


def _where(rows: Iterable[Json], **wanted: object) -> list[Json]:
    return [row for row in rows if wanted.items() <= row.items()]


def _distinct(rows: Iterable[Json], *names: str) -> list[tuple[Any, ...]]:
    return list(dict.fromkeys(tuple(row[name] for name in names) for row in rows))


def _with_ratio(ours: float, theirs: float) -> tuple[Cell, ...]:
    return ours, theirs, ours / theirs if theirs else None


def _errors_of_etcd_clients(cells: Sequence[Json], kind: str) -> Cell:
    """Raftkv's client is left out, because it can repeat a write only with raftkv."""
    if any("failure" in cell for cell in cells):
        return _FAILED
    return sum(count for one in cells for text, count in one["errors"][kind].items() if text.startswith(("go", "json")))


def _in_flight(cells: Sequence[Json]) -> Cell:
    return sum(one.get("in_flight", 0) for one in cells)


def _fleet_figure(result: Json, cell: Json, name: str) -> Cell:
    if "failure" in cell:
        return _FAILED
    if cell["scenario"] == "idle" and name in FLEET_TIMES:
        return None
    return f"over {result['limit_s']:g}" if cell[name] is None else cell[name]


def fleet_summary(results: Json) -> Rows:
    result = results["fleet"]
    cells = [_where(result["cells"], system=one)[0] for one in SYSTEMS]
    yield f"[{cells[0]['title']}](docs/benchmarks.md#failover-with-many-clients)", *SYSTEMS
    for name, title in _FLEET_SUMMARY.items():
        yield title, *(_fleet_figure(result, cell, name) for cell in cells)


def fleet(results: Json) -> Rows:
    (result,) = results.values()
    yield "", *FLEET.values()
    for cell in result["cells"]:
        if cell["system"] in SYSTEMS:
            yield f"{cell['title']}: {cell['system']}", *(_fleet_figure(result, cell, name) for name in FLEET)


def _outage(row: Json) -> Cell:
    return "until healed" if row["stuck"] else float(row["outage_median_ms"])


def outages(results: Json) -> Rows:
    rows = results["outages"]["summary"]
    yield "fault of the leader", *(f"{one}, ms" for one in SYSTEMS)
    for (fault,) in _distinct(rows, "fault"):
        yield FAULTS[fault].title, *(_outage(_where(rows, fault=fault, system=one)[0]) for one in SYSTEMS)
    yield "acknowledged writes lost", *(sum(row["lost"] for row in _where(rows, system=one)) for one in SYSTEMS)


def draw_outages(results: Json, path: Path) -> str:
    rounds = [one for result in results["outages"] for one in result["rounds"]]
    plots.outages(rounds, {name: fault.title for name, fault in FAULTS.items()}, path)
    return "The outage of each round, on a logarithmic scale"


def hiccups(results: Json) -> Rows:
    def counts(cell: Json) -> Cell:
        return _FAILED if "failure" in cell else (cell["failed"], cell["ended"])

    cells = results["hiccups"]["cells"]
    columns = [_where(cells, system=one) for one in SYSTEMS]
    yield "failed calls / ended waiters", *SYSTEMS
    for (name,) in _distinct(cells, "row"):
        yield ROWS[name].title, *(next(map(counts, _where(column, row=name)), None) for column in columns)
    yield "**calls in flight at a stopping member**", *map(_in_flight, columns)
    for kind, title in (("failed", "failed calls"), ("ended", "ended waiters")):
        totals = (_errors_of_etcd_clients(column, kind) if column else None for column in columns)
        yield f"**all cases: {title} of etcd's clients**", *totals


def lasting(results: Json) -> Rows:
    rows = results["lasting"]["lasting"]
    yield "", "share", "patient share", "Go: failed, %", "leases lost", "early TTLs", "needs an operator"
    for row in rows:
        title = f"{row['at']}, {LASTING_FAULTS[row['fault']].title}: {row['system']}"
        if "failure" in row:
            yield title, _FAILED, *[None] * 5
        else:
            harms = row["leases_lost"], row["expired_early"], "no" if row["has_healed"] else "yes"
            yield title, row["share"], row["patient_share"], 100 * row["go_failed"], *harms


def _rates(result: Json) -> list[int]:
    return sorted({int(title.partition(":")[0]) for title in result["rows"]})


def latency(results: Json) -> Rows:
    (result,) = results.values()
    yield f"{LATENCY_RATE} requests a second", *SYSTEMS
    for name, title in LATENCIES.items():
        times_ms = (result["rows"][f"{LATENCY_RATE}: {one}"][name] for one in SYSTEMS)
        yield f"{result['round_trip_ms']:g} ms apart: {title}", *times_ms


def cpu_time(results: Json) -> Rows:
    (result,) = results.values()
    yield "three members together, % of a core", *SYSTEMS
    for rate in _rates(result):
        shares = (result["rows"][f"{rate}: {one}"]["cpu_percent"] for one in SYSTEMS)
        yield f"{result['round_trip_ms']:g} ms apart: {rate:,} requests a second", *shares


def workers(results: Json) -> Rows:
    (rows,) = results["workers"]["processes"].values()
    yield "call", "per second", "requests", "log entries", "client, µs", "redis-py, µs"
    for call, row in rows.items():
        if "requests" in row:
            own = (row[name] for name in ("per_s", "requests", "entries", "client_us"))
            yield call, *own, rows.get(f"{call} (Redis)", {}).get("client_us")


def sustained(results: Json) -> Rows:
    medians, late = results["sustained"]["medians"]["put"], f"over {results['sustained']['plan']['wait_s']:g}"
    yield "", *SYSTEMS
    for name in _SUSTAINED:
        row = {system: late if value is None else value for system, value in medians.get(name, {}).items()}
        yield report.TITLES[name], *map(row.get, SYSTEMS)


def throughput(results: Json) -> Rows:
    rows = _where(results["throughput"]["rows"], generator="client")
    yield "calls per second", *SYSTEMS, "ratio"
    for operation, size in _distinct(rows, "operation", "size"):
        same = _where(rows, operation=operation, size=size)
        title = f"{operation}, {int(size):,} Python callers"
        yield title, *_with_ratio(*(max(row["per_s"]["median"] for row in _where(same, system=one)) for one in SYSTEMS))


def _callers(count: int) -> str:
    return "1 caller" if count == 1 else f"{count} callers"


def mixes(results: Json) -> Rows:
    cells, shown = results["mixes"]["cells"], ("per_s", "cpu_us")
    yield "operations per second", *SYSTEMS, "ratio", "ratio of CPU time"
    for (callers,) in sorted(_distinct(cells, "callers"), reverse=True):
        who = _callers(callers)
        ours, theirs = (_where(cells, callers=callers, system=one) for one in SYSTEMS)
        for our, their in zip(ours, theirs, strict=True):
            rates = ("errors" if cell["errors"] else cell["per_s"] for cell in (our, their))
            yield f"{who}: {MIXES[our['mix']]}", *rates, *(ratio_text([our], name) for name in shown)
        means = (ratio_text(ours, name) for name in shown)
        yield f"**{who}: geometric mean of all mixes**", None, None, *means


def interpreters(results: Json) -> Rows:
    result = results["interpreters"]
    title = f"Python {result['machine']['python']}, divided by {result['other_python']}"
    cells = _where(result["cells"], system="raftkv")
    yield "geometric mean of all mixes, 64 callers", "ratio of rates", "ratio of CPU time"
    yield title, ratio_text(cells, "per_s"), ratio_text(cells, "cpu_us")


def draw_mixes(results: Json, path: Path) -> str:
    cells = [cell for result in results["mixes"] for cell in result["cells"] if cell["system"] in SYSTEMS]
    ratios: dict[str, dict[str, list[float]]] = {}
    for callers, mix in sorted(_distinct(cells, "callers", "mix"), reverse=True):
        both = _where(cells, callers=callers, mix=mix)
        runs = [cell["ratios"]["per_s"] for cell in _where(both, system="raftkv")]
        has_failed = any(cell["errors"] for cell in both) or not all(runs)
        ratios.setdefault(_callers(callers), {})[MIXES[mix]] = [] if has_failed else runs
    plots.rate_ratios(ratios, path)
    return "The rate of each mix of requests, divided by etcd's"


def keys(results: Json) -> Rows:
    rows = [_where(results["keys"]["rows"], system=one)[-1] for one in SYSTEMS]
    yield f"a node with {rows[0]['keys']:,} keys", *SYSTEMS
    yield "private memory, MiB", *(row["nodes"][0]["private_mib"] for row in rows)
    yield "the same per key, bytes", *(row["nodes"][0]["private_mib"] * 2**20 / row["keys"] for row in rows)
    yield "mapped memory, MiB", *(row["nodes"][0]["mapped_mib"] for row in rows)
    yield "files, MiB", *(row["nodes"][0]["disk_mib"] for row in rows)
    yield "start after kill -9, s", *(row["start_s"]["after SIGKILL"] for row in rows)


def usable_space(results: Json) -> Rows:
    rows = results["usable-space"]["rows"]
    yield f"lasting values, in a quota of {results['usable-space']['quota_mib']} MiB", *(f"{one}, %" for one in SYSTEMS)
    for pattern, (title, _) in PATTERNS.items():
        yield title, *(usable_percent(_where(rows, system=one, pattern=pattern)[0]) for one in SYSTEMS)


def jobs(results: Json) -> Rows:
    rates = results["jobs"]["jobs_per_s"]
    yield "workers", "jobs per second"
    yield "8 processes", rates["processes"]
    yield "the same, finishing and adding in one transaction", rates["combined"]
    yield "64 tasks in one process", rates["tasks"]


def fires(results: Json) -> Rows:
    yield "", "raftkv"
    for name, title in (("lost_s", "seconds of writes lost"), ("announced_s", "seconds announced as uncertain")):
        yield title, results["fires"][name]["max"]


def service(results: Json) -> Rows:
    def seconds(one: Json) -> tuple[Cell, Cell]:
        none = f"{one['none_s']:.1f}+" if one["instances"] == 0 else one["none_s"]
        two = f"{one['two_s']:.1f}+" if one["instances"] > 1 else one["two_s"]
        return none, two

    rounds = results["service"]["rounds"]
    yield "fault", "`raftkv lock --service`: none", "two", "`etcdctl lock`: none", "two"
    for kind in rounds["raftkv"]:
        for ours, theirs in zip(*(rounds[one][kind] for one in SYSTEMS), strict=True):
            yield _SERVICE_FAULTS[kind], *seconds(ours), *seconds(theirs)


def backlog(results: Json) -> Rows:
    yield "raftkv / etcd", *_BACKLOG.values()
    for load, runs in results["backlog"]["runs"].items():
        for ours, theirs in zip(*(runs[one] for one in SYSTEMS), strict=True):
            yield BACKLOGS[load], *((ours[name], theirs[name]) for name in _BACKLOG)


def memory(results: Json) -> Rows:
    """A system has no figures for the loads after one from which it has not recovered."""
    yield "raftkv / etcd", *_MEMORY.values()
    for load, runs in results["memory"]["runs"].items():
        yield MEMORY_LOADS[load], *(tuple(runs.get(one, {}).get(name) for one in SYSTEMS) for name in _MEMORY)


def history(results: Json) -> Rows:
    (result,) = results.values()
    found, shape = result["history"], result["shape"]
    yield "one node", *SYSTEMS
    for (step, name), title in _HISTORY.items():
        if step in found["raftkv"]:
            figures = (found.get(one, {}).get(step, {}).get(name) for one in SYSTEMS)
            yield f"{shape['versions']:,} versions of {shape['keys']:,} keys: {title}", *figures
