"""Decides from pairs of runs whether a figure is worse than in the last release, the same, or not known yet."""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

SAME_BELOW: Final = 1.2
STUDENT_99: Final = (31.821, 6.965, 4.541, 3.747, 3.365, 3.143, 2.998, 2.896, 2.821, 2.764, 2.718, 2.681, 2.650, 2.624)
"""The 99th percentile of Student's t, from one degree of freedom on. For more pairs, the last one is a little wide."""

Pairs = Sequence[tuple[float, float]]
"""The figure of this build and that of the release, from runs that followed each other."""


class Verdict(StrEnum):
    BETTER = "better"
    SAME = "same"
    UNDECIDED = "undecided"
    WORSE = "WORSE"
    MISSING = "MISSING"


class Ratio(NamedTuple):
    """The geometric mean of the ratios of pairs, with its standard error and its bounds. Each bound holds with 99 %."""

    mean: float
    error: float
    least: float
    most: float

    @classmethod
    def of(cls, costs: Pairs) -> Ratio:
        """Both runs of a pair meet the host at about the same speed, so their ratio varies less than they do."""
        logarithms = [math.log(ours / theirs) for ours, theirs in costs]
        mean, count = statistics.fmean(logarithms), len(logarithms)
        if count == 1:
            return cls(math.exp(mean), math.inf, 0.0, math.inf)
        error = statistics.stdev(logarithms) / math.sqrt(count)
        width = STUDENT_99[min(count - 2, len(STUDENT_99) - 1)] * error
        return cls(math.exp(mean), math.exp(mean) * error, math.exp(mean - width), math.exp(mean + width))

    @property
    def verdict(self) -> Verdict:
        if self.least > 1:
            return Verdict.WORSE
        if self.most < 1:
            return Verdict.BETTER
        return Verdict.SAME if self.most < SAME_BELOW else Verdict.UNDECIDED

    def __str__(self) -> str:
        most = self.most if self.most < 100 else math.inf  # Two noisy pairs can give twenty digits.
        return f"{with_error(self.mean, self.error)} ({self.least:.2f}-{most:.2f})"


def with_error(ratio: float, error: float | None) -> str:
    """Return a text such as "1.12 ±0.02". A single pair has no standard error."""
    return f"{ratio:.2f}" if error in (None, math.inf) else f"{ratio:.2f} ±{error:.2f}"


def of_counts(costs: Pairs) -> Verdict:
    """Counts of errors are mostly 0, and have no ratio. They differ if their ranges do not overlap."""
    ours, theirs = zip(*costs, strict=True)
    if min(ours) > max(theirs):
        return Verdict.WORSE
    if max(ours) < min(theirs):
        return Verdict.BETTER
    return Verdict.UNDECIDED if statistics.median(ours) > statistics.median(theirs) else Verdict.SAME
