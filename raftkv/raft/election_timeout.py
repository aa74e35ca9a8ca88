"""The election timeout, adapted to the delays that this node observes.

A short timeout detects a failed leader quickly, but can mistake a busy host for a dead one. When a leader or a quorum
responds again after a long silence, the timeout therefore grows to a multiple of that silence, up to a limit. After
some time without long delays, it shrinks back to the usual one.

The usual timeout is the configured one. If the voters are so far apart that an election would not fit into it, it is a
multiple of their round trip instead.

Silences are measured in ticks. A stalled node counts only a few of the ticks that it missed, so that it does not
mistake its own stall for a failure of others.
"""

from __future__ import annotations

ROUND_TRIPS_IN_TIMEOUT = 4
"""The timeout is at least this many round trips. An election takes two, and a lost packet costs at least one more."""
GAPS_IN_TIMEOUT = 2
"""The timeout is at least this multiple of the longest recent silence. The factor is small, so that a silence of a
little more than two heartbeat intervals, which a busy host can cause, does not lengthen the timeout.
"""
STRETCH_MAX = 2
"""The timeout grows to at most this multiple of the usual one, so that outages stay short on slow hosts."""
WINDOW_TIMEOUTS = 50
"""Length of an observation window, in configured timeouts. The election timeout depends on the longest silence in the
current window and the previous one.
"""


class ElectionTimeout:
    """Invariant: the current timeout is between the usual one and STRETCH_MAX times that."""

    __slots__ = ("_age_ticks", "_longest_before", "_longest_now", "_timeout_ticks_min", "timeout_ticks", "usual_ticks")

    def __init__(self, timeout_ticks_min: int) -> None:
        self._timeout_ticks_min = timeout_ticks_min
        self._age_ticks = 0
        self._longest_now = 0
        self._longest_before = 0
        self.usual_ticks = self.timeout_ticks = timeout_ticks_min

    def tick(self, ticks: int = 1) -> None:
        self._age_ticks += ticks
        if self._age_ticks >= WINDOW_TIMEOUTS * self._timeout_ticks_min:
            self._age_ticks = 0
            self._longest_before, self._longest_now = self._longest_now, 0
            self._stretch()

    def set_round_trip(self, ticks: int) -> None:
        self.usual_ticks = max(self._timeout_ticks_min, ROUND_TRIPS_IN_TIMEOUT * ticks)
        self._stretch()

    def record_silence(self, gap_ticks: int) -> None:
        """Record that a node responded after `gap_ticks` of silence. A gap above the maximum timeout is ignored,
        because it comes from a failure and not from a busy host.
        """
        if self._longest_now < gap_ticks <= STRETCH_MAX * self.usual_ticks:
            self._longest_now = gap_ticks
            self._stretch()

    def _stretch(self) -> None:
        wanted = GAPS_IN_TIMEOUT * max(self._longest_now, self._longest_before)
        low = self.usual_ticks
        self.timeout_ticks = min(max(wanted, low), STRETCH_MAX * low)
