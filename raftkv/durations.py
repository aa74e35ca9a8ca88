"""Histograms of durations, with the buckets of etcd's metrics."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

BOUNDS_S: Final = tuple(0.001 * 2**power for power in range(14))
"""Upper bounds of the buckets, from 1 ms to 8.192 s. A last bucket has no bound."""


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
