"""Draws line charts as SVG. Their colors come from the style sheet of the page."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from html import escape
from typing import Final

_WIDTH: Final = 960
_HEIGHT: Final = 210
_LEFT: Final = 56
_RIGHT: Final = _WIDTH - 28
_TOP: Final = 12
_BOTTOM: Final = _HEIGHT - 24
_STEPS_MAX: Final = 6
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
        return round(start + share * (end - start), 1)


def linear_axis(highest: float, unit: str = "") -> Axis:
    highest = max(highest, 1)
    magnitude = 10 ** math.floor(math.log10(highest / _STEPS_MAX))
    step = next(magnitude * factor for factor in (1, 2, 5, 10) if magnitude * factor * _STEPS_MAX >= highest)
    values = [step * number for number in range(int(highest / step) + 1)]
    return Axis({value: f"{value:,.10g}{unit}" for value in values}, 0, highest)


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


def heights(lines: Sequence[Line]) -> list[float]:
    return [point.y for line in lines for point in line.points if point is not None]


def chart(title: str, across: Axis, up: Axis, lines: Sequence[Line], marks: Sequence[Mark] = ()) -> str:
    """Return an HTML figure with a legend."""
    legend = "".join(f'<span><i class="{line.style}"></i>{escape(line.label)}</span>' for line in lines)
    shapes = [
        *_grid(across, up),
        *(_curve(line, across, up) for line in reversed(lines)),
        *(_mark(mark, across, row=number % 4) for number, mark in reversed(list(enumerate(marks)))),
    ]
    return (
        f"<figure><figcaption><h2>{escape(title)}</h2>{legend}</figcaption>"
        f'<div class="wide"><svg viewBox="0 0 {_WIDTH} {_HEIGHT}" role="img" aria-label="{escape(title)}">'
        f"{''.join(shapes)}</svg></div></figure>"
    )


def _grid(across: Axis, up: Axis) -> Iterator[str]:
    for value, label in across.ticks.items():
        x = across.place(value, _LEFT, _RIGHT)
        yield f'<path class="grid" d="M{x} {_TOP}V{_BOTTOM}"/>'
        yield f'<text x="{x}" y="{_BOTTOM + 18}" text-anchor="middle">{label}</text>'
    for value, label in up.ticks.items():
        y = up.place(value, _BOTTOM, _TOP)
        yield f'<path class="grid" d="M{_LEFT} {y}H{_RIGHT}"/>'
        yield f'<text x="{_LEFT - 8}" y="{y}" dy="4" text-anchor="end">{label}</text>'


def _curve(line: Line, across: Axis, up: Axis) -> str:
    steps, dots = [], []
    for before, point in zip([None, *line.points], line.points, strict=False):
        if point is not None:
            x, y = across.place(point.x, _LEFT, _RIGHT), up.place(point.y, _BOTTOM, _TOP)
            steps.append(f"L{x} {y}" if before else f"M{x} {y}h0")  # `h0` makes a lone point visible.
            tooltip = escape(f"{line.label}: {point.tooltip}")
            dots.append(f'<circle cx="{x}" cy="{y}" r="5"><title>{tooltip}</title></circle>')
    return f'<g class="{line.style}"><path class="curve" d="{"".join(steps)}"/>{"".join(dots)}</g>'


def _mark(mark: Mark, across: Axis, row: int) -> str:
    x = across.place(mark.x, _LEFT, _RIGHT)
    side = 'dx="6"' if x < 0.85 * _RIGHT else 'dx="-6" text-anchor="end"'
    return (
        f'<g class="mark {mark.style}"><path d="M{x} {_TOP}V{_BOTTOM}"/>'
        f'<text x="{x}" y="{_TOP + 11 + 14 * row}" {side}>{escape(mark.label)}</text></g>'
    )
