"""Decides how many proposals of writes, or rounds of reads, may be in flight. Further requests wait, and share the next.

Waiting saves processor time, which only a busy node needs. Any other node fills its link: the window is as large as the
number of proposals that it could process during one round trip. The round trip is the time of the fastest recent proposal,
because the others have also waited for a processor.

The node is *busy* if its proposals usually take much longer than that, or if it gets many requests.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

SIZE_MAX: Final = 32
BUSY_RATIO: Final = 2.0
"""Limit for the usual time of a proposal, as a multiple of the fastest."""
SMOOTHING: Final = 1 / 8
BUSY_PER_S: Final = 1000
BURST: Final = 50
"""The node is busy while it is this many requests ahead of `BUSY_PER_S`."""
REQUEST_BYTES: Final = 8192
"""This much data counts as a further request."""
PERIOD_S: Final = 30.0
"""The fastest proposal counts for this period and the next."""

Clock = Callable[[], float]


class Window:
    """The limit for one kind of proposals.

    Args:
        least: the size on a busy node, and on a low-latency link.
        cost_s: roughly the processor time that the members spend on one proposal.
        clock: monotonic seconds. Without it, the size is always `least`.
    """

    def __init__(self, *, least: int, cost_s: float, clock: Clock | None) -> None:
        self._least = least
        self._cost_s = cost_s
        self._clock = clock or float
        self._fastest_s = self._fastest_before_s = math.inf
        self._period_ends_at = self._due_at = -math.inf
        self._slowness = 1.0
        self.link_size = least
        """The size while the node is not busy."""

    @property
    def is_widened(self) -> bool:
        if self.link_size == self._least or self._slowness > BUSY_RATIO:
            return False
        return self._due_at - self._clock() < BURST / BUSY_PER_S

    @property
    def size(self) -> int:
        return self.link_size if self.is_widened else self._least

    def sent(self, count: int, size_bytes: int = 0) -> float:
        """Record a proposal of `count` requests. Returns the time, for `answered`."""
        now = self._clock()
        due_at = max(self._due_at, now) + (count + size_bytes / REQUEST_BYTES) / BUSY_PER_S
        self._due_at = min(due_at, now + 1.0)  # A flood is over after a second.
        return now

    def answered(self, sent_at: float) -> None:
        now = self._clock()
        if now >= self._period_ends_at:
            self._fastest_before_s, self._fastest_s, self._period_ends_at = self._fastest_s, math.inf, now + PERIOD_S
        self._fastest_s = min(self._fastest_s, now - sent_at)
        round_trip_s = max(self._cost_s, min(self._fastest_s, self._fastest_before_s))
        self._slowness += SMOOTHING * ((now - sent_at) / round_trip_s - self._slowness)
        self.link_size = max(self._least, min(int(round_trip_s / self._cost_s), SIZE_MAX))
