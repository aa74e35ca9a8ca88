"""Clusters that count their messages, and the tables of their costs."""

from __future__ import annotations

import statistics
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from benchmarks.harness.runner import option
from benchmarks.harness.systems import COMMANDS, running
from benchmarks.ordinary import zones
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import LocalCluster
from tests.rigs import delay
from tests.rigs.scratch import scratch_directory

COUNTED: Final = (sys.executable, "-m", "benchmarks.ordinary.counted_node", "serve")
COLUMNS: Final = {"servers_us": "servers, µs", "requests": "requests", "entries": "log entries", "messages": "messages"}

Figures = dict[str, float]

round_trip_option = option("--round-trip-ms", type=FiniteRange(0, 200), default=0, help="Delay between the members.")


@contextmanager
def running_counted(system: str, round_trip_ms: float = 0) -> Iterator[LocalCluster]:
    command = COUNTED if system == "raftkv" else COMMANDS[system]
    if not round_trip_ms:
        with running(system, command=command) as cluster:
            yield cluster
        return
    with delay.listeners(3) as gates:
        command = zones.advertising(gates, command)
        with LocalCluster.temporary(command=command, proxy=False, parent=scratch_directory()) as cluster:
            ports = [node.peer_port for node in cluster.state.nodes.values()]
            with delay.relaying(dict(zip(gates, ports, strict=True)), round_trip_ms / 1000):
                cluster.up()
                yield cluster
                cluster.kill(*cluster.names)  # Without links, the leader would wait long for a successor.


def medians(runs: Sequence[Figures]) -> Figures:
    return {name: statistics.median(run.get(name, 0.0) for run in runs) for name in runs[0]}


def table(what: str, columns: Mapping[str, str], rows: Mapping[str, Figures]) -> list[str]:
    """Return a Markdown table. `columns` has the heading for each figure that is shown."""
    lines = ["", f"| {what} | {' | '.join(columns.values())} |", f"|---|{'---:|' * len(columns)}"]
    for title, row in rows.items():
        cells = (f"{row[name]:,.{0 if row[name] >= 100 else 2}f}" if name in row else "" for name in columns)
        lines.append(f"| {title} | {' | '.join(cells)} |")
    return lines
