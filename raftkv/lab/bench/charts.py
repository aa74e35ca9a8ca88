"""Draws line charts as SVG. Their colors come from the style sheet of the page.

Horizontal positions are percentages, and vertical ones are pixels. A chart thus fits any width, and its text keeps its size.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from html import escape
from importlib.resources import files
from textwrap import shorten
from typing import Final

_HEIGHT: Final = 210
_TOP: Final = 12
_BOTTOM: Final = _HEIGHT - 24
_STEPS_MAX: Final = 6
_LABEL_CHARACTERS_MAX: Final = 44
"""A longer label of a mark would not fit on a phone."""
_SMALLEST: Final = 0.001
"""The lowest value on a logarithmic axis."""


@dataclass(frozen=True, slots=True)
class Axis:
    """The labels of the ticks by value, the two ends, and the function under which the axis is linear."""

    ticks: dict[float, str]
    low: float
    high: float
    scale: Callable[[float], float] = float

    def place(self, value: float, start: int, end: int) -> float:
        """Return the coordinate of a value, if the axis runs from `start` to `end`."""
        low, high = self.scale(self.low), self.scale(self.high)
        share = (self.scale(min(max(value, self.low), self.high)) - low) / (high - low)
        return round(start + share * (end - start), 2)


def linear_axis(highest: float, unit: str = "", *, lowest: float = 0) -> Axis:
    highest = max(highest, 1)
    magnitude = 10 ** math.floor(math.log10((highest - lowest) / _STEPS_MAX))
    step = next(magnitude * factor for factor in (1, 2, 5, 10) if magnitude * factor * _STEPS_MAX >= highest - lowest)
    values = [step * number for number in range(math.ceil(lowest / step), int(highest / step) + 1)]
    return Axis({value: f"{value:,.10g}{unit}" for value in values}, lowest, highest)


def logarithmic_axis(values: Sequence[float]) -> Axis:
    exponents = [math.log10(max(value, _SMALLEST)) for value in values] or [0]
    powers = [10.0**exponent for exponent in range(math.floor(min(exponents)), math.floor(max(exponents)) + 2)]
    return Axis({power: f"{power:,.10g}" for power in powers}, powers[0], powers[-1], math.log10)


PERCENT_AXIS: Final = Axis(
    {percent: f"p{percent}" for percent in (50, 90, 99, 99.9, 99.99)}, 0, 99.99, lambda one: -math.log10(100 - one)
)
"""Gives each further nine the same width."""


@dataclass(frozen=True, slots=True)
class Point:
    x: float
    y: float
    tooltip: str


@dataclass(frozen=True, slots=True)
class Line:
    """A curve with the CSS classes `style`. None interrupts it."""

    label: str
    style: str
    points: Sequence[Point | None]


@dataclass(frozen=True, slots=True)
class Mark:
    """A vertical line with a label."""

    label: str
    style: str
    x: float


@dataclass(frozen=True, slots=True)
class Span:
    """A shaded range of the horizontal axis."""

    start: float
    end: float
    tooltip: str


def style_sheet() -> str:
    """Return the CSS for a page with charts."""
    return files(__package__).joinpath("report.css").read_text(encoding="utf-8")


def heights(lines: Sequence[Line]) -> list[float]:
    return [point.y for line in lines for point in line.points if point is not None]


def chart(
    title: str, across: Axis, up: Axis, lines: Sequence[Line], marks: Sequence[Mark] = (), spans: Sequence[Span] = ()
) -> str:
    """Return an HTML figure with a legend."""
    legend = "".join(f'<span><i class="{line.style}"></i>{escape(line.label)}</span>' for line in lines)
    shapes = [
        *(_span(span, across) for span in spans),
        *_grid(across, up),
        *(_curve(line, across, up) for line in reversed(lines)),
        *(_mark(mark, across, row=number % 4) for number, mark in reversed(list(enumerate(marks)))),
    ]
    return (
        f"<figure><figcaption><h2>{escape(title)}</h2>{legend}</figcaption>"
        f'<svg height="{_HEIGHT}" role="img" aria-label="{escape(title)}">'
        f"{''.join(shapes)}</svg></figure>"
    )


def _grid(across: Axis, up: Axis) -> Iterator[str]:
    for value, label in across.ticks.items():
        x = across.place(value, 0, 100)
        yield f'<line class="grid" x1="{x}%" x2="{x}%" y1="{_TOP}" y2="{_BOTTOM}"/>'
        yield f'<text x="{x}%" y="{_BOTTOM + 18}" text-anchor="middle">{label}</text>'
    for value, label in up.ticks.items():
        y = up.place(value, _BOTTOM, _TOP)
        yield f'<line class="grid" x2="100%" y1="{y}" y2="{y}"/>'
        yield f'<text x="-8" y="{y}" dy="4" text-anchor="end">{label}</text>'


def _curve(line: Line, across: Axis, up: Axis) -> str:
    steps, dots = [], []
    for before, point in zip([None, *line.points], line.points, strict=False):
        if point is not None:
            x, y = across.place(point.x, 0, 100), up.place(point.y, _BOTTOM, _TOP)
            steps.append(f"L{x} {y}" if before else f"M{x} {y}h0")  # `h0` makes a lone point visible.
            tooltip = escape(f"{line.label}: {point.tooltip}")
            dots.append(f'<circle cx="{x}%" cy="{y}" r="5"><title>{tooltip}</title></circle>')
    # A path cannot have percentages, so an inner drawing stretches it.
    return (
        f'<g class="{line.style}"><svg viewBox="0 0 100 {_HEIGHT}" preserveAspectRatio="none">'
        f'<path class="curve" d="{"".join(steps)}"/></svg>{"".join(dots)}</g>'
    )


def _span(span: Span, across: Axis) -> str:
    left, right = across.place(span.start, 0, 100), across.place(span.end, 0, 100)
    return (
        f'<rect class="span" x="{left}%" width="{right - left:.2f}%" y="{_TOP}" height="{_BOTTOM - _TOP}">'
        f"<title>{escape(span.tooltip)}</title></rect>"
    )


def _mark(mark: Mark, across: Axis, row: int) -> str:
    x = across.place(mark.x, 0, 100)
    side = 'dx="6"' if x < 55 else 'dx="-6" text-anchor="end"'
    label = shorten(mark.label, _LABEL_CHARACTERS_MAX, placeholder=" …")
    return (
        f'<g class="mark {mark.style}" style="--at: {x}%"><title>{escape(mark.label)}</title>'
        f'<line x1="{x}%" x2="{x}%" y1="{_TOP}" y2="{_BOTTOM}"/>'
        f'<text x="{x}%" y="{_TOP + 11 + 14 * row}" {side}>{escape(label)}</text></g>'
    )
