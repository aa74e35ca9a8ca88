"""Draw results as SVG with matplotlib."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure

COLOURS = {"raftkv": "#0f766e", "etcd": "#b45309"}
SERIES = ("#0f766e", "#b45309", "#4338ca", "#9d174d", "#4d7c0f", "#475569")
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


def save(figure: Figure, path: Path) -> Path:
    """Write a figure as SVG, and return its path."""
    figure.savefig(path, format="svg", metadata={"Date": None})
    return path
