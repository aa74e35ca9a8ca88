"""The leader's part of the replicated clock: when to advance it, and to what time.

               starts to lead
                    │ now = the replicated clock           an advance is in the log
    replicated   ───┴───────────────────────┬──────────────────────┬────────────►
    leader's     ───/───────/───────/───────/───────/  at most LEAD_MAX_MS ahead

The *replicated clock* is a time in the replicated state, by which leases expire. An *advance* is a log entry that sets
it. A new leader first applies all entries of earlier terms. Its own clock then starts from the replicated clock, and
adds the time that the host's monotonic clock measures. No time is counted twice, and time without a leader is not
counted, so leases might outlive their TTL, but never end early. The leader's clock is at most `LEAD_MAX_MS` ahead. If
no log entry can be committed, the replicated clock stops, too, because no lease can be renewed then.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from raftkv.state.replicated_limits import LEAD_MAX_MS

ADVANCE_EVERY_MS = 250
"""Interval between advances of the replicated clock while there are leases. If the leader fails, the time from its last
advance to the next election is not counted.
"""
COARSE_EVERY_MS = 60_000
"""Interval between advances while there are client sessions (`machine.sessions`) or login tokens, but no leases.
Sessions and tokens usually live for minutes. If tokens have a short TTL, a shorter interval is used.
"""


def wall_clock_ms() -> int:
    """Return this host's time in milliseconds since 1970."""
    return time.time_ns() // 1_000_000


@dataclass(frozen=True, slots=True)
class ClockView:
    """The replicated clock after the last applied log entry, and the state that determines when to advance it."""

    index: int
    term: int
    """Term of the last applied log entry."""
    clock_ms: int
    next_deadline_ms: int | None
    """Time at which the next lease expires, by the replicated clock; None if there are no leases."""
    has_sessions: bool = False
    """Whether there are sessions or tokens, which expire by the replicated clock."""
    coarse_every_ms: int = COARSE_EVERY_MS
    """Maximum interval between two advances of the replicated clock while there are no leases."""
    next_expiry_ms: int | None = None
    """Wall-clock time at which the next lease ends whose TTL also runs while the store is stopped (the lease of *keys
    with a TTL*); None if there is no such lease.
    """
    wall_ms: int = 0
    """The last wall-clock time in the log, while there is such a lease."""
    awaits_wall_clock: bool = False
    """Whether there is such a lease, and that time is from an earlier term. The store might have been stopped since."""
    offsets_ms: Mapping[int, int] = field(default_factory=dict)
    """How far the wall clock of each voter was ahead of `wall_ms`."""
    has_pending: bool = False
    """Whether a lease waits for the next advance to get its expiry time."""

    def is_behind(self, wall_ms: int) -> bool:
        """Return whether keys with a TTL need an advance at once, if the wall clock now shows `wall_ms`."""
        return self.awaits_wall_clock or (self.next_expiry_ms is not None and self.next_expiry_ms <= wall_ms)


@dataclass(frozen=True, slots=True)
class Advance:
    """A new value for the replicated clock. `coarse` means that the leader saw no leases. Such a value is ignored if a
    lease exists when its log entry is applied.
    """

    now_ms: int
    coarse: bool = False


class LeaderClock:
    """The clock that a node keeps while it is the leader, to decide when to advance the replicated clock."""

    def __init__(self) -> None:
        self._term = 0
        self._now_ms = 0.0
        self._coarse_ms = 0.0
        """Like `_now_ms`, but it also runs while there are only sessions or tokens."""

    def passed(self, milliseconds: float, view: ClockView, *, term: int) -> Advance | None:
        """Advance the leader's own clock by the time since the last call. Returns a new value for the replicated clock,
        or None if none is needed now. A later `ClockView` shows whether it was applied.
        """
        if view.term != term:
            # The log contains entries of earlier terms that are not applied yet, and these entries might also advance
            # the clock.
            return None
        is_first = self._term != term
        if is_first:
            self._term, self._now_ms, self._coarse_ms = term, view.clock_ms, view.clock_ms
        self._coarse_ms = max(self._coarse_ms + milliseconds, view.clock_ms) if view.has_sessions else view.clock_ms
        if view.next_deadline_ms is None:
            self._now_ms = max(self._now_ms, view.clock_ms)  # The times of short leases add up.
            is_due = self._coarse_ms - view.clock_ms >= view.coarse_every_ms
            return Advance(int(self._coarse_ms), coarse=True) if is_due else None
        if is_first:
            return None
        self._now_ms = max(view.clock_ms, min(self._now_ms + milliseconds, view.clock_ms + LEAD_MAX_MS))
        # Leases put off a coarse advance. A larger one would end the tokens that were used meanwhile.
        self._coarse_ms = min(self._coarse_ms, self._now_ms + view.coarse_every_ms)
        is_due = view.next_deadline_ms <= self._now_ms or self._now_ms - view.clock_ms >= ADVANCE_EVERY_MS
        return Advance(int(self._now_ms)) if is_due else None
