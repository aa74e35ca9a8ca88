"""The texts and the table of a benchmark's result, which the terminal and the HTML page share."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict
from typing import Final

from raftkv.lab.bench.result import ALL, Figures, Result
from raftkv.lab.bench.workloads import WORKLOADS

Runs = Mapping[str, Result]
"""This run, and perhaps a saved one, by their labels."""
FIGURE_HEADINGS: Final = ("per second", "p50 ms", "p99 ms", "p99.9 ms", "longest ms", "failed", "unknown", "wrong")


def description(result: Result) -> list[str]:
    """Return lines that say what was measured."""
    plan = result.settings
    versions = versions_text(server.version for server in result.servers)
    endpoints = _counted(len(result.servers), "endpoint", "endpoints")
    callers = f"{_counted(plan.callers, 'caller', 'callers')} in {_counted(plan.processes, 'process', 'processes')}"
    values = f"{_counted(plan.keys, 'value', 'values')} of {_counted(plan.value_bytes, 'byte', 'bytes')}"
    speed = f"{plan.rate:,} a second" if plan.rate else "full speed"
    return [
        f"{versions} at {endpoints}{' with TLS' if result.tls else ''}",
        cluster_text(result.members, (server.endpoint for server in result.servers)),
        f"workload {plan.workload} ({WORKLOADS.get(plan.workload, 'unknown')}), {values}",
        f"{callers}, {'batched' if result.batched else 'unary'} calls at {speed} for {result.seconds:,.1f} s",
    ]


def versions_text(versions: Iterable[str]) -> str:
    """List the known versions by their numbers, so that 0.10 follows 0.9."""
    numbers = {version: list(map(int, re.findall(r"\d+", version))) for version in versions if version}
    return ", ".join(sorted(numbers, key=numbers.__getitem__)) or "unknown version"


def cluster_text(member_count: int, endpoints: Iterable[str]) -> str:
    size = _counted(member_count, "member", "members") if member_count else "unknown size"
    return f"a cluster of {size} at {', '.join(endpoints)}"


def table(runs: Runs) -> list[list[str]]:
    """Return the headings, and a row for each kind of call in each run."""
    kinds = list(dict.fromkeys(kind for result in runs.values() for kind in result.calls if kind != ALL))
    rows = [["call", "run", *FIGURE_HEADINGS]]
    for kind in kinds if len(kinds) == 1 else [*kinds, ALL]:
        rows += [[kind, label, *_cells(result.calls[kind])] for label, result in runs.items() if kind in result.calls]
    return rows if len(runs) > 1 else [[kind, *cells] for kind, _, *cells in rows]


def events(runs: Runs) -> Iterator[str]:
    """Yield the changes of the leader, and the errors."""
    for label, result in runs.items():
        whose = f"{label}: " if len(runs) > 1 else ""
        yield from (f"{whose}{one.leader} became the leader at {one.at_s:.1f} s" for one in result.leader_changes)
        yield from (f"{whose}{count:,} {text}" for text, count in result.errors.items())


def warnings(runs: Runs) -> Iterator[str]:
    for label, result in runs.items():
        whose = f"{label}: " if len(runs) > 1 else ""
        if result.stopped_early:
            yield f"{whose}stopped after {result.seconds:,.1f} s, because {result.stopped_early}"
        yield from (whose + warning for warning in result.warnings)
    ours, *saved = map(_conditions, runs.values())
    for theirs in saved:
        changed = [name for name in ours if name in theirs and ours[name] != theirs[name]]
        differences = [f"{name} is {ours[name]}, was {theirs[name]}" for name in changed]
        if differences:
            yield f"the settings differ: {'; '.join(differences)}"


def latency_text(ms: float) -> str:
    decimals = 2 if ms < 10 else 1 if ms < 100 else 0
    return f"{ms:,.{decimals}f}"


def _conditions(result: Result) -> dict[str, object]:
    members = {"members": result.members} if result.members else {}
    return (
        asdict(result.settings)
        | members
        | {"batch": result.batched, "tls": result.tls, "endpoints": len(result.servers)}
    )


def _cells(figures: Figures) -> list[str]:
    latencies = (figures.p50_ms, figures.p99_ms, figures.p999_ms, figures.longest_ms)
    return [
        f"{figures.per_s:,.{1 if figures.per_s < 10 else 0}f}",
        *(latency_text(ms) if figures.count else "-" for ms in latencies),
        *(f"{count:,}" for count in (figures.failed, figures.unknown, figures.wrong)),
    ]


def _counted(count: int, one: str, many: str) -> str:
    return f"{count:,} {one if count == 1 else many}"
