"""Decides when a node repeats an unanswered request to the leader.

The interval grows until a request succeeds, because frequent repetitions would slow down a slow quorum even more.
"""

from __future__ import annotations

REFUSED_TICKS = 2
"""Delay after the leader has refused a request. It doubles with each further refusal."""
DOUBLINGS_MAX = 3
"""After each repetition without an answer, the delay before the next one doubles, up to this number of times."""
ROUND_TRIPS_A_REQUEST = 4
"""Round trips that are added to the delay. A forwarded write needs two, and a larger one more."""


class RetryTimer:
    """Counts the ticks until a request is repeated. After `usual_ticks` without an answer, it counts as lost."""

    def __init__(self, usual_ticks: int) -> None:
        self._usual_ticks = usual_ticks
        self._round_trip_ticks = 0
        self.reset()

    def set_round_trip(self, ticks: int) -> None:
        self._round_trip_ticks = ticks

    def reset(self) -> None:
        """Return to the usual delay, because a request succeeded or there is a new leader."""
        self._elapsed_ticks = 0
        self._wait_ticks = self._usual_ticks
        self._refused_ticks = REFUSED_TICKS

    def postpone(self) -> None:
        """Begin the delay anew, because the request or its entry might be in a large message that is still arriving."""
        if self._wait_ticks >= self._usual_ticks:
            self._elapsed_ticks = 0

    def refused(self) -> None:
        """After the leader has refused a request, repeat the request soon, with a longer delay after each refusal."""
        self._elapsed_ticks = 0
        self._wait_ticks = min(self._refused_ticks, self._usual_ticks)
        self._refused_ticks = min(2 * self._refused_ticks, self._usual_ticks)

    def tick(self, ticks: int = 1) -> bool:
        """Advance the time. Returns True if the request must be repeated now."""
        self._elapsed_ticks += ticks
        if self._elapsed_ticks < self._wait_ticks + ROUND_TRIPS_A_REQUEST * self._round_trip_ticks:
            return False
        self._elapsed_ticks = 0
        self._wait_ticks = min(2 * max(self._wait_ticks, self._usual_ticks // 2), self._usual_ticks << DOUBLINGS_MAX)
        return True
