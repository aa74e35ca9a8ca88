"""The verdicts, tables and charts of `benchmarks.soak`."""

from __future__ import annotations

import math
import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from benchmarks.harness import sampling
from benchmarks.harness.flatness import SAMPLES_MIN, Verdict, judge
from benchmarks.harness.plots import COLOURS, Line, lines, panels, save
from benchmarks.loads.load import latencies_ms

Run = Mapping[str, Any]

RATE_SHARE_MIN: Final = 0.9
"""Share of the requested rate that a limited load must reach."""
LATENCY_FLOORS_MS: Final = {"p50_ms": 1.0, "p99_ms": 10.0}
TITLES: Final = {
    "per_s": "calls per second",
    "first_per_s": "calls per second in the first sample",
    "slowest_share": "slowest sample, as a share of the first",
    "p50_ms": "p50, ms",
    "p99_ms": "p99, ms",
    "quiet_put_p99_ms": "p99 of the quiet client's put, ms",
    "quiet_get_p99_ms": "p99 of the quiet client's get, ms",
    "device_bytes": "bytes to the device per write and node",
    "node_cpu_us": "CPU time per write and node, µs",
    "load_cpu_us": "CPU time per write of the load, µs",
    "private_mib": "private memory of a node, MiB",
    "disk_mib": "files of a node, MiB",
    "elections": "elections",
    "refused": "refused calls",
    "errors": "other errors",
    "conflicts": "failed compares",
    "lost_leases": "lost leases",
    "missing_revisions": "missing revisions",
    "back_s": "member-down: answers a get after, s",
    "back_per_s": "member-down: calls per second until then",
    "back_elections": "member-down: elections",
    "flood_per_s": "flood: calls per second in time",
    "flood_share": "flood: as a share of the sustained rate",
    "flood_p99_ms": "flood: p99 of the calls in time, ms",
    "flood_refused": "flood: refused as not applied",
    "flood_refused_p99_ms": "flood: p99 of a refusal, ms",
    "flood_unsent": "flood: not sent before the deadline",
    "flood_errors": "flood: late, or outcome unknown",
    "flood_conflicts": "flood: failed compares",
    "flood_put_p99_ms": "flood: p99 of the quiet client's put, ms",
    "flood_quiet_errors": "flood: errors of the quiet client",
    "flood_lost_leases": "flood: lost leases",
    "flood_lock_p99_ms": "flood: p99 of lock and unlock, ms",
    "flood_lock_errors": "flood: errors of lock and unlock",
    "flood_livez_p99_ms": "flood: p99 of /livez, ms",
    "flood_livez_errors": "flood: errors of /livez",
    "flood_load_cores": "flood: cores that the load itself used",
    "flood_private_mib": "flood: private memory of a node, MiB",
    "flood_growth_mib": "flood: its rise in the second half, MiB",
    "flood_elections": "flood: elections",
    "normal_s": "flood: normal again after, s",
    "start_s": "restart: answers a get after, s",
}
_MUST_BE_ZERO: Final = ("elections", "refused", "errors", "lost_leases", "missing_revisions")


def verdicts(samples: Sequence[dict[str, Any]]) -> list[Verdict]:
    """Check whether the latency and every figure of every node stay constant. A short run has no verdicts."""
    if len(samples) < 3 * SAMPLES_MIN:
        return []
    times = [one["at_s"] for one in samples]
    latency = [
        judge(name.removesuffix("_ms"), times, [one[name] for one in samples], unit="ms", floor=floor)
        for name, floor in LATENCY_FLOORS_MS.items()
    ]
    return [*latency, *sampling.judge_nodes(samples)]


def complaints(run: Run) -> list[str]:
    """Return the reasons why a run is not good."""
    if run["aborted"] is not None:
        return [f"aborted: {run['aborted']}"]
    figures = run["figures"]
    found = [f"{TITLES[name]}: {figures[name]:,}" for name in _MUST_BE_ZERO if figures[name]]
    if figures["per_s"] < RATE_SHARE_MIN * run["rate"]:
        found.append(f"{figures['per_s']:,.0f} calls per second instead of {run['rate']:,}")
    return found + [str(verdict) for verdict in verdicts(run["samples"]) if not verdict.flat]


def medians(runs: Sequence[Run], systems: Sequence[str]) -> dict[str, dict[str, float]]:
    """Return the median of each figure for each system, and the ratio of the first system's to the second's."""
    table = {}
    for name in TITLES:
        row = {}
        for system in systems:
            if values := [run["figures"][name] for run in runs if run["system"] == system and name in run["figures"]]:
                row[system] = statistics.median(values)
        if len(row) == 2 and all(0 < value < math.inf for value in row.values()):
            row["ratio"] = row[systems[0]] / row[systems[1]]
        if row:
            table[name] = row
    return table


def table_lines(title: str, table: Mapping[str, Mapping[str, float]], systems: Sequence[str]) -> list[str]:
    columns = [*systems, "ratio"] if len(systems) == 2 else systems
    rows = [("", columns), *((TITLES[name], [_number(row.get(c)) for c in columns]) for name, row in table.items())]
    return ["", title, *(f"{text:<44}{''.join(f'{cell:>11}' for cell in cells)}".rstrip() for text, cells in rows)]


def _number(value: float | None) -> str:
    if value is None:
        return ""
    if math.isinf(value):
        return "too late"
    return f"{value:,.0f}" if value == int(value) or abs(value) >= 10 else f"{value:.2f}"


def without_infinity(figures: Mapping[str, float]) -> dict[str, float | None]:
    """Replace infinity, which JSON lacks, by None."""
    return {name: value if math.isfinite(value) else None for name, value in figures.items()}


def draw(runs: Sequence[Run], titles: Mapping[str, str], path: Path) -> None:
    """Draw the first load to `path`, and the others beside it. Of several runs, the one with the median rate is used."""
    for number, (operation, title) in enumerate(titles.items()):
        whole = [run for run in runs if run["operation"] == operation and "per_s" in run["figures"]]
        whole.sort(key=lambda run: run["figures"]["per_s"])
        by_system = {system: [run for run in whole if run["system"] == system] for system in COLOURS}
        samples = {system: found[len(found) // 2]["samples"] for system, found in by_system.items() if found}
        if samples:
            place = path.with_stem(f"{path.stem}-{operation}") if number else path
            draw_clients(samples, title, place)
            _draw_nodes(samples, place.with_stem(f"{place.stem}-nodes"))


def draw_clients(samples: Mapping[str, Sequence[dict[str, Any]]], title: str, path: Path) -> None:
    figure, (rate, latency) = panels(2, width=8.0, height=2.3)
    rates, latencies = [], []
    for system, found in samples.items():
        minutes = [one["at_s"] / 60 for one in found]
        # A sample without a completed put is a gap in the line.
        quiet_ms = [latencies_ms(one["quiet_s"]["put"])["p99_ms"] or math.nan for one in found]
        rates.append(Line(name=system, x=minutes, y=[one["per_s"] for one in found], colour=COLOURS[system]))
        latencies.append(Line(name=system, x=minutes, y=quiet_ms, colour=COLOURS[system]))
    lines(rate, f"Calls per second: {title}", rates, x="", y="")
    lines(latency, "Milliseconds for a put of a quiet client beside this load (p99)", latencies, x="minutes", y="")
    for axis in (rate, latency):
        axis.set_xlim(left=0)
        axis.set_ylim(top=1.1 * axis.get_ylim()[1])
        axis.yaxis.set_major_formatter("{x:,g}")
    save(figure, path)


def _draw_nodes(samples: Mapping[str, Sequence[dict[str, Any]]], path: Path) -> None:
    figure, axes = panels(2 * len(samples), height=2.1)
    for (system, found), memory, files in zip(samples.items(), axes[::2], axes[1::2], strict=True):
        sampling.draw_nodes(memory, found, f"{system}: memory of each node", "private_mib", "mapped_mib")
        sampling.draw_nodes(files, found, f"{system}: files of each node", "disk_mib", "log_mib")
    save(figure, path)
