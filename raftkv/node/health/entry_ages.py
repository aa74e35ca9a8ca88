"""Measures for how long log entries have been known."""

from __future__ import annotations

from bisect import bisect_right
from operator import itemgetter
from typing import Final

STEP_S: Final = 0.1
"""Resolution of the times."""
SAMPLES_MAX: Final = 1024
"""At this number of samples, every second one of the older half is dropped."""


class EntryAges:
    """Samples of an index that grows, such as the commit index. Entries up to `first_index` might be much older."""

    def __init__(self, index: int, now_s: float) -> None:
        self.first_index = index
        self._now_s = now_s
        self._samples = [(index, now_s)]

    @property
    def last_index(self) -> int:
        return self._samples[-1][0]

    def tick(self, index: int, now_s: float) -> None:
        self._now_s, samples = now_s, self._samples
        if index > samples[-1][0] and now_s - samples[-1][1] >= STEP_S:
            samples.append((index, now_s))
            if len(samples) >= SAMPLES_MAX:
                del samples[1 : SAMPLES_MAX // 2 : 2]

    def age_after(self, index: int) -> float:
        """Return for how many seconds the entry after `index` has been known, at least."""
        if index >= self.last_index:
            return 0.0
        return self._now_s - self._samples[bisect_right(self._samples, index, key=itemgetter(0))][1]
