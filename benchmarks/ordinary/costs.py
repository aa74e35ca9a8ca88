"""Clusters that count their messages, and the tables of their costs."""

from __future__ import annotations

import statistics
import sys
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Final

from benchmarks.harness.systems import running
from raftkv.lab.cluster import LocalCluster

COUNTED: Final = (sys.executable, "-m", "benchmarks.ordinary.counted_node", "serve")
COLUMNS: Final = {"servers_us": "servers, µs", "requests": "requests", "entries": "log entries", "messages": "messages"}

Figures = dict[str, float]


def running_counted(system: str) -> AbstractContextManager[LocalCluster]:
    return running(system, command=COUNTED if system == "raftkv" else None)


def medians(runs: Sequence[Figures]) -> Figures:
    return {name: statistics.median(run.get(name, 0.0) for run in runs) for name in runs[0]}


def table(what: str, columns: Mapping[str, str], rows: Mapping[str, Figures]) -> list[str]:
    """Return a Markdown table. `columns` has the heading for each figure that is shown."""
    lines = ["", f"| {what} | {' | '.join(columns.values())} |", f"|---|{'---:|' * len(columns)}"]
    for title, row in rows.items():
        cells = (f"{row[name]:,.{0 if row[name] >= 100 else 2}f}" if name in row else "" for name in columns)
        lines.append(f"| {title} | {' | '.join(cells)} |")
    return lines
