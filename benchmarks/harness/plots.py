"""Draw results as SVG with matplotlib."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure

COLOURS = {"raftkv": "#0f766e", "etcd": "#b45309"}
SERIES = ("#0f766e", "#b45309", "#4338ca", "#9d174d", "#4d7c0f", "#475569")
LOW_MS, HIGH_MS = 1.0, 20_000.0
ROW, GAP = 1.0, 0.8
INCHES_A_ROW = 0.17
# Store text in the SVG as text instead of outlines, and write identical files for identical results.
matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "raftkv", "font.size": 9, "axes.titlesize": 10})


@dataclass(frozen=True, kw_only=True)
class Line:
    name: str
    x: Sequence[float]
    y: Sequence[float]
    colour: str
    dashed: bool = False


def panels(count: int, *, width: float = 9.0, height: float = 2.6) -> tuple[Figure, list[Axes]]:
    """Create a figure with panels one below the other."""
    figure = Figure(figsize=(width, height * count), layout="constrained")
    found = [row[0] for row in figure.subplots(count, 1, squeeze=False)]
    for axis in found:
        axis.spines[["top", "right"]].set_visible(False)
        axis.grid(color="#e5e5e5", linewidth=0.6)
        axis.set_axisbelow(True)
    return figure, found


def lines(axis: Axes, title: str, series: Sequence[Line], *, x: str, y: str) -> None:
    """Draw lines in a chart whose vertical axis begins at zero."""
    for one in series:
        axis.plot(one.x, one.y, label=one.name, color=one.colour, linestyle="--" if one.dashed else "-", linewidth=1.3)
    axis.set_ylim(bottom=0)
    axis.set_title(title, loc="left")
    axis.set_xlabel(x)
    axis.set_ylabel(y)
    axis.legend(frameon=False, fontsize=8, loc="upper left", bbox_to_anchor=(1.0, 1.0))  # Beside the panel.


def outages(rounds: Sequence[Mapping[str, Any]], titles: Mapping[str, str], path: Path) -> Path:
    """Draw a row for each load, fault and system, with a dot for each round and a bar at the median."""
    groups = list(dict.fromkeys((r["load"], r["fault"]) for r in rounds))
    systems = list(dict.fromkeys(r["system"] for r in rounds))
    height = len(groups) * (len(systems) * ROW + GAP)
    figure, (axis,) = panels(1, height=1.0 + height * INCHES_A_ROW)
    y, ticks = 0.0, []
    for load, fault in groups:
        ticks.append(
            (y + (len(systems) - 1) / 2 * ROW, titles[fault] + ("" if load == "idle" else f", at {load} load"))
        )
        for system in systems:
            found = [r["outage_ms"] for r in rounds if (r["system"], r["load"], r["fault"]) == (system, load, fault)]
            shown = [min(HIGH_MS, max(LOW_MS, ms)) for ms in found]
            colour, label = COLOURS[system], system if y < len(systems) * ROW else None
            axis.scatter(shown, [y] * len(shown), s=16, color=colour, alpha=0.45, linewidths=0, label=label)
            if shown:
                axis.vlines(statistics.median(shown), y - 0.4, y + 0.4, color=colour, linewidth=2.5)
            y += ROW
        y += GAP
    axis.set_xscale("log")
    axis.set_xlim(LOW_MS, HIGH_MS)
    axis.set_xticks([1, 10, 100, 1_000, 10_000], ["1 ms", "10 ms", "100 ms", "1 s", "10 s"])
    axis.set_yticks([place for place, _ in ticks], [text for _, text in ticks])
    axis.margins(y=0.01)
    axis.invert_yaxis()
    axis.set_title("Longest time without an acknowledged write, by fault on the leader", loc="left")
    axis.legend(frameon=False, loc="upper left", bbox_to_anchor=(1.0, 1.0))
    return save(figure, path)


def save(figure: Figure, path: Path) -> Path:
    """Write a figure as SVG, and return its path."""
    figure.savefig(path, format="svg", metadata={"Date": None})
    return path
