"""Sample the memory, files and terms of three nodes in a long run, draw them, and check that they are constant."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from matplotlib.axes import Axes

from benchmarks.harness import measure
from benchmarks.harness.flatness import Verdict, judge
from benchmarks.harness.plots import SERIES, Line, lines
from raftkv.lab.cluster import LocalCluster

MEMORY_FLOOR_MIB = 8.0
FILES_FLOOR_MIB = 64.0
"""Size of a segment of the Raft log, in MiB. A node's disk space grows and shrinks by whole segments."""

NODE_FIGURES = {
    "private_mib": ("private memory", MEMORY_FLOOR_MIB),
    "mapped_mib": ("mapped files in memory", FILES_FLOOR_MIB),
    "disk_mib": ("files", FILES_FLOOR_MIB),
    "log_mib": ("log", FILES_FLOOR_MIB),
}


def sample(cluster: LocalCluster, at_s: float) -> dict[str, Any]:
    """Return the current memory and disk space of all nodes, and the current leader."""
    found = measure.leadership(cluster)
    return {
        "at_s": round(at_s, 1),
        "term": found.term,
        "leader": found.leader,
        "revision": found.revision,
        "nodes": {node.name: asdict(node) for node in measure.figures(cluster)},
    }


def judge_nodes(samples: Sequence[dict[str, Any]], figures: Sequence[str] = tuple(NODE_FIGURES)) -> list[Verdict]:
    """Check for each figure of each node whether it stays constant."""
    times = [one["at_s"] for one in samples]
    return [
        judge(
            f"{node}, {NODE_FIGURES[figure][0]}",
            times,
            [one["nodes"][node][figure] for one in samples],
            unit="MiB",
            floor=NODE_FIGURES[figure][1],
        )
        for node in samples[0]["nodes"]
        for figure in figures
    ]


def draw_nodes(axis: Axes, samples: Sequence[dict[str, Any]], title: str, solid: str, dashed: str) -> None:
    """Draw two figures of each node over time, one of them as a dashed line."""
    minutes = [one["at_s"] / 60 for one in samples]
    series = [
        Line(
            name=f"{node}, {NODE_FIGURES[figure][0]}",
            x=minutes,
            y=[one["nodes"][node][figure] for one in samples],
            colour=SERIES[number],
            dashed=figure == dashed,
        )
        for number, node in enumerate(samples[0]["nodes"])
        for figure in (solid, dashed)
    ]
    lines(axis, title, series, x="minutes", y="MiB")


def elections(samples: Sequence[dict[str, Any]]) -> int:
    """Return the increase of the Raft term during the run."""
    return int(samples[-1]["term"] - samples[0]["term"])
