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
from matplotlib.patches import Patch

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


def rate_ratios(ratios: Mapping[str, Mapping[str, Sequence[float]]], path: Path) -> Path:
    """Draw the runs of each panel and row, side by side. The first panel sorts the rows. One without runs has failed."""
    first = next(iter(ratios.values()))
    titles = sorted(first, key=lambda title: statistics.median(first[title] or [0]))
    values = [value for rows in ratios.values() for runs in rows.values() for value in runs]
    reach = 1.4 * max([2, *values, *(1 / value for value in values)])  # Leaves room for the labels.
    figure = Figure(figsize=(8.0, 1.0 + 0.25 * len(titles)), layout="constrained")
    (axes,) = figure.subplots(1, len(ratios), sharey=True, squeeze=False)
    for axis, (heading, rows) in zip(axes, ratios.items(), strict=True):
        for y, title in enumerate(titles):
            _ratio_bar(axis, y, rows[title])
        axis.axvline(1, color="black", linewidth=0.8)
        axis.set(xscale="log", xlim=(1 / reach, reach), ylim=(-0.6, len(titles) - 0.4), title=heading)
        axis.set_xticks([0.5, 1, 2], ["half", "equal", "twice"])
        axis.set_yticks(range(len(titles)), titles)
        axis.minorticks_off()
        axis.tick_params(left=False)
        axis.spines[["top", "right", "left"]].set_visible(False)
    keys = [Patch(color=COLOURS[system], label=f"{system} is faster") for system in ("etcd", "raftkv")]
    figure.legend(handles=keys, loc="outside lower right", ncols=2, frameon=False)
    figure.suptitle("Operations per second: raftkv divided by etcd")
    return save(figure, path)


def _ratio_bar(axis: Axes, y: int, runs: Sequence[float]) -> None:
    """Draw a bar from 1 to the median in the faster system's colour, and a line across the range."""
    if not runs:
        axis.text(1.04, y, "errors", va="center")
        return
    median = statistics.median(runs)
    if median < 1:
        colour, x, side = COLOURS["etcd"], min(runs) / 1.04, "right"
    else:
        colour, x, side = COLOURS["raftkv"], max(runs) * 1.04, "left"
    axis.barh(y, median - 1, left=1, height=0.7, color=colour)
    axis.hlines(y, min(runs), max(runs), color="black", linewidth=0.8)
    axis.text(x, y, f"{median:.2f}", color=colour, ha=side, va="center", weight="bold")


def save(figure: Figure, path: Path) -> Path:
    """Write a figure as SVG, and return its path. Its own background keeps it legible on a dark page."""
    figure.savefig(path, format="svg", facecolor="white", metadata={"Date": None})
    return path
