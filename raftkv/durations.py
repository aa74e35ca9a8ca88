"""Durations: their parser, and histograms with the buckets of etcd's metrics."""

from __future__ import annotations

import math
import re
from bisect import bisect_left
from collections.abc import Sequence
from datetime import timedelta
from typing import Final, SupportsFloat

Duration = float | timedelta | str
"""Seconds, a `timedelta`, or a text such as "500ms", "30s", "5m", "1h30m", "1d" or "2w"."""
DURATION_FORMS: Final = 'seconds, a timedelta or a text such as "5m"'
"""For error messages."""

BOUNDS_S: Final = tuple(0.001 * 2**power for power in range(14))
"""Upper bounds of the buckets, from 1 ms to 8.192 s. A last bucket has no bound."""
_NS_PER_S: Final = 1_000_000_000
_NS_BY_UNIT = {
    "ns": 1,
    "us": 1_000,
    "µs": 1_000,
    "μs": 1_000,
    "ms": 1_000_000,
    "s": _NS_PER_S,
    "m": 60 * _NS_PER_S,
    "h": 3600 * _NS_PER_S,
}
_DAYS = {"d": 1, "w": 7}
_LONG_TIME = re.compile(r"(\d+(?:\.\d+)?)([dw])")
_DURATION_PART = re.compile(r"(\d+\.?\d*|\.\d+)(ns|us|µs|μs|ms|s|m|h)")


def parse_duration(text: str) -> float:
    """Parse a Go duration (`300ms`, `5s`, `1m30s`, `0`), and return seconds.

    Raises:
        ValueError: the text is not a number with a known unit.
    """
    if text in {"0", "+0", "-0"}:
        return 0.0
    body = text[1:] if text[:1] in {"+", "-"} else text
    parts = _DURATION_PART.findall(body)
    if not parts or "".join(number + unit for number, unit in parts) != body:
        raise ValueError("not a duration")
    seconds = sum(float(number) * _NS_BY_UNIT[unit] for number, unit in parts) / _NS_PER_S
    return -seconds if text.startswith("-") else seconds


def parse_time(text: str) -> float:
    """Parse a time in the format of Go's durations, extended by `d` for days and `w` for weeks. Returns seconds.

    Raises:
        ValueError: invalid.
    """
    return parse_duration(_LONG_TIME.sub(lambda found: f"{float(found[1]) * _DAYS[found[2]] * 24:f}h", text))


def in_seconds(duration: object) -> float:
    """Return the seconds of a `Duration`. Anything else is NaN, which fails the caller's check of the range."""
    if isinstance(duration, (int, float)):
        return duration
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, str):
        try:
            return round(parse_time(duration), 6)  # As in a timedelta. "1.1h" must be whole seconds.
        except ValueError:
            return math.nan
    return float(duration) if isinstance(duration, SupportsFloat) else math.nan


class Durations:
    """A histogram that one thread updates. Readers might see new `counts` with an old `total_s`."""

    __slots__ = ("bounds_s", "counts", "total_s")

    def __init__(self, bounds_s: Sequence[float] = BOUNDS_S) -> None:
        self.bounds_s = bounds_s
        self.counts = [0] * (len(bounds_s) + 1)
        self.total_s = 0.0

    def add(self, seconds: float, times: int = 1) -> None:
        """Add `times` operations to the histogram, each with this duration."""
        self.counts[bisect_left(self.bounds_s, seconds)] += times
        self.total_s += seconds * times
