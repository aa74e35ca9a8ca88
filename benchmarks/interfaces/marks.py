"""Marks the rows that grow faster than their work, or cost much more than their like."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from benchmarks.interfaces.trial import Cost, Row

GROWTH_MAX: Final = 2
"""Of the cost for a unit of work, at ten times the size. The CPU's caches can explain less than this."""
INTERFACE_RATIO_MAX: Final = 3
START: Final = ("connect", "command")


class Measured(NamedTuple):
    row: Row
    small: Cost
    large: Cost


class Mark(NamedTuple):
    """A ratio of costs that exceeds its limit. `against` says what the row was compared with."""

    ratio: float
    limit: float
    against: str

    @property
    def excess(self) -> float:
        return self.ratio / self.limit

    def __str__(self) -> str:
        return f"{self.ratio:.1f} times {self.against}"


def marks_of(one: Measured, table: Sequence[Measured]) -> list[Mark]:
    """Return the marks of a row, the worst first. Other rows are compared at the large size."""
    row, large = one.row, one.large
    start_us = sum(other.large.cpu_us for other in table if (other.row.feature, other.row.interface) == START)
    marks = [Mark(large.cpu_us / one.small.cpu_us, GROWTH_MAX, "the small size")]

    alike = [other for other in table if other.row.feature == row.feature]
    cheapest = min(alike, key=lambda other: other.large.cpu_us)
    ratio = large.cpu_us / (cheapest.large.cpu_us + large.starts * start_us)
    marks.append(Mark(ratio, INTERFACE_RATIO_MAX, cheapest.row.interface))

    for other in table:
        if row.neighbour and (other.row.feature, other.row.interface) == (row.neighbour.feature, row.interface):
            ratio = large.wall_us / other.large.wall_us if row.neighbour.is_delay else large.cpu_us / other.large.cpu_us
            marks.append(Mark(ratio, row.neighbour.times, other.row.feature))
    return sorted((mark for mark in marks if mark.excess > 1), key=lambda mark: -mark.excess)
