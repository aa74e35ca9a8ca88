"""Checks both bounds of TTLs from what clients see, for the simulator and for real processes.

A key or lease lives for its TTL after its request was sent, and is gone `LATE_S` after its TTL, counted from the
response. An *outage* extends a lease by its length. It extends a key only if the key was written just before it.
"""

from __future__ import annotations

import math
from collections.abc import Container
from dataclasses import dataclass

LATE_S = 1.5
"""A quiet leader applies a follower's grant after up to 0.5 s, each deadline has a margin of 0.5 s, and the next advance
follows within 0.25 s. The rest is for commits.
"""
POLL_INTERVAL_S = 0.25
OUTAGE_S = 0.6
"""There was an outage if two successful looks span more time than this, or have different terms."""
UNWRITTEN_S = 0.6
"""The time before an outage that might not be in the log."""


@dataclass
class Life:
    ttl_s: int
    is_key: bool
    sent: float
    answered: float
    begun: float
    """The latest time from which the TTL may run."""


class Lifetimes:
    """Attributes:
    lives: by the ID of their lease, until they have ended.
    early, late: descriptions of those that broke a bound.
    """

    def __init__(self, *, late_s: float = LATE_S) -> None:
        self.lives: dict[int, Life] = {}
        self.early: list[str] = []
        self.late: list[str] = []
        self.ended_count = 0
        self._late_s = late_s
        self._looked_at, self._term = -math.inf, 0

    def granted(self, lease: int, ttl_s: int, *, is_key: bool, sent: float, answered: float) -> None:
        self.lives[lease] = Life(ttl_s, is_key, sent, answered, answered)

    def extend_keys(self, seconds: float) -> None:
        """Allow for time that the members cannot measure."""
        for life in self.lives.values():
            life.begun += seconds * life.is_key

    def looked(self, found: Container[int], *, term: int, sent: float, answered: float) -> None:
        """Check the result of a write and a linearizable read. Looks must not overlap."""
        is_outage = answered - self._looked_at > OUTAGE_S or term != self._term
        since, self._looked_at, self._term = self._looked_at - UNWRITTEN_S, sent, term
        for lease, life in list(self.lives.items()):
            name = f"{'key' if life.is_key else 'lease'} {lease:x} of {life.ttl_s} s from {life.sent:.2f}"
            if is_outage and (not life.is_key or life.begun > since):
                life.begun += answered - max(since, min(life.begun, answered))
            if lease not in found and life.answered <= sent:
                del self.lives[lease]
                self.ended_count += 1
                if answered < life.sent + life.ttl_s:
                    self.early.append(f"{name} is gone after {answered - life.sent:.2f} s")
            elif not is_outage and sent > life.begun + life.ttl_s + self._late_s:
                del self.lives[lease]
                self.late.append(f"{name} exists after {sent - life.answered:.2f} s")
