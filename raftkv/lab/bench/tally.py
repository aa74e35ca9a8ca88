"""Counts calls and their latencies, in memory that does not grow with their number."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Literal

from ddsketch import DDSketch

ACCURACY: Final = 0.01
"""Relative error of a percentile."""
ERROR_TEXTS_MAX: Final = 20
"""Further texts are counted as one."""
PERIODS_MAX: Final = 240

ErrorKind = Literal["failed", "unknown", "wrong"]
"""A call was not applied, or might have been applied, or got an answer that cannot be right."""


class Tally:
    """Finished calls. The latencies include those of errors, or a timeout would improve the percentiles."""

    def __init__(self, parts: Iterable[Tally] = ()) -> None:
        self.errors: Counter[tuple[ErrorKind, str]] = Counter()
        self.longest_s = 0.0
        self.late_count = 0
        """Successes after the load had stopped. They count in the latencies, but not in a rate."""
        self._sketch = DDSketch(ACCURACY)
        self._sum_of_squares = 0.0
        for part in parts:
            self.merge(part)

    def add(self, latency_s: float) -> None:
        self._sketch.add(latency_s)
        self._sum_of_squares += latency_s * latency_s
        if latency_s > self.longest_s:
            self.longest_s = latency_s

    def add_error(self, trouble: ErrorKind, text: str, count: int = 1) -> None:
        """Record the error of a call. Its latency goes to `add`."""
        has_room = (trouble, text) in self.errors or len(self.errors) < ERROR_TEXTS_MAX
        self.errors[trouble, text if has_room else "other errors"] += count

    def merge(self, other: Tally) -> None:
        self._sketch.merge(other._sketch)
        self.late_count += other.late_count
        self._sum_of_squares += other._sum_of_squares
        self.longest_s = max(self.longest_s, other.longest_s)
        for (trouble, text), count in other.errors.items():
            self.add_error(trouble, text, count)

    @property
    def count(self) -> int:
        return int(self._sketch.count)

    @property
    def succeeded(self) -> int:
        return self.count - self.errors.total()

    @property
    def succeeded_in_time(self) -> int:
        return self.succeeded - self.late_count

    def count_of(self, trouble: ErrorKind) -> int:
        return sum(count for (kind, _), count in self.errors.items() if kind == trouble)

    @property
    def deviation_s(self) -> float:
        """The standard deviation of the latencies."""
        return math.sqrt(max(0.0, self._sum_of_squares / self.count - self._sketch.avg**2)) if self.count else 0.0

    def percentile_s(self, percent: float) -> float:
        """Return the latency that this share of the calls did not exceed; 0 without calls."""
        rank = math.ceil(round(self.count * percent / 100, 6))
        if rank >= self.count:
            return self.longest_s
        # The sketch rounds ranks down, which would hide the slowest of a few calls.
        latency_s = self._sketch.get_quantile_value((rank - 0.5) / (self.count - 1))
        return min(latency_s or 0.0, self.longest_s)


@dataclass(slots=True)
class Period:
    """The calls that ended between two times, in seconds since the start."""

    start_s: float
    end_s: float
    tally: Tally


class Timeline:
    """Consecutive periods. When there are more than `PERIODS_MAX`, their length doubles."""

    def __init__(self, period_s: float) -> None:
        self.periods: list[Period] = []
        self._period_s = period_s
        self._sliver_s = period_s / 2

    @property
    def end_s(self) -> float:
        return self.periods[-1].end_s if self.periods else 0.0

    def extend(self, end_s: float, tally: Tally) -> None:
        """Add the calls up to `end_s`. They join the last period if that is incomplete, or their time is too short."""
        if self.periods and end_s < max(self.periods[-1].start_s + self._period_s, self.end_s) + self._sliver_s:
            self.periods[-1].end_s = max(end_s, self.end_s)
            self.periods[-1].tally.merge(tally)
        else:
            self.periods.append(Period(self.end_s, end_s, tally))
        if len(self.periods) > PERIODS_MAX:
            self._period_s *= 2
            pairs = [self.periods[at : at + 2] for at in range(0, len(self.periods), 2)]
            self.periods = [_joined(pair) for pair in pairs]

    def periods_of_at_least(self, length_s: float) -> list[Period]:
        """Join neighbours until each period has this length, or only one is left."""
        groups: list[list[Period]] = []
        for period in self.periods:
            if groups and min(period.start_s - groups[-1][0].start_s, self.end_s - period.start_s) < length_s:
                groups[-1].append(period)
            else:
                groups.append([period])
        return [_joined(group) for group in groups]


def _joined(periods: list[Period]) -> Period:
    return Period(periods[0].start_s, periods[-1].end_s, Tally(one.tally for one in periods))
