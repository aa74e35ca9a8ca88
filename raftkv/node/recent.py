"""A ratio of two sums in which older samples count less."""

from __future__ import annotations

import math


class RecentRatio:
    """For example bytes per second. The weight of a sample falls to a third within about `memory_s` seconds."""

    __slots__ = ("_faded_at", "_memory_s", "amount", "per")

    def __init__(self, memory_s: float) -> None:
        self._memory_s = memory_s
        self._faded_at = -math.inf
        self.amount = 0.0
        """The numerator. Add to it directly."""
        self.per = 0.0
        """The denominator. Add to it directly."""

    @property
    def value(self) -> float:
        """The ratio; 0 without samples."""
        return self.amount / self.per if self.per else 0.0

    def fade(self, now_s: float) -> None:
        """Lower the weight of all samples by the time since the last call."""
        weight = math.exp((self._faded_at - now_s) / self._memory_s)
        self._faded_at = now_s
        self.amount *= weight
        self.per *= weight
