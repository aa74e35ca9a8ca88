"""Refuses a flood of writes when they arrive, so that the accepted ones succeed in time.

              many writes are in progress for `OVERLOAD_S`, and
              one has timed out, or they are more than a burst
    normal ──────────────────────────────────────────────────────► overloaded
    accepts all ◄───────────────────────────────────────────────── accepts `WAIT_S` of work
              no refusal for `OVERLOAD_S`

A burst is therefore accepted, but a lasting flood gets only a short queue. The connections that have writes in progress
share this queue equally, so a connection with few writes is never refused.

Writes in the log count as well as those in the queue, because the event loop can be the bottleneck, too. The server asks
before it parses a request: a refusal that cost as much as a write would leave no time for the accepted ones.

Source: Nichols and Jacobson, "Controlling Queue Delay", 2012.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from raftkv.node.recent import RecentRatio

OVERLOAD_S: Final = 0.5
WAIT_S: Final = 0.2
COMMANDS_MIN: Final = 1024
"""This many commands may always be in progress. If they wait long, the cause is a fault and not the clients."""
BURST_COMMANDS: Final = 5000
"""A burst has up to this many commands, or as many as end in `OVERLOAD_S`. etcd refuses writes at the same backlog."""


class Admission:
    """Decides which writes are accepted.

    Args:
        in_progress: returns the number of each connection's commands that have no response yet.

    Attributes:
        refused_count: number of writes that were refused since the start.
    """

    def __init__(self, in_progress: Callable[[], Mapping[str, int]]) -> None:
        self._in_progress = in_progress
        self._now_s = self._refused_at = 0.0
        self._busy_since: float | None = None
        self._rate = RecentRatio(1.0)
        """Commands that have ended per second, since `_busy_since` or the start of the overload."""
        self._has_expired = False
        self._room = 0
        """Number of commands that may be in progress; 0 while the node is not overloaded."""
        self._share = 0
        self._counts: dict[str, int] = {}
        self.refused_count = 0

    @property
    def is_overloaded(self) -> bool:
        return self._room > 0

    @property
    def is_busy(self) -> bool:
        """Whether the node is overloaded, or has so many commands in progress that it might soon be."""
        return self._busy_since is not None

    def admit(self, connection: str) -> bool:
        """Return whether a new write of this connection is accepted."""
        if not self._room:
            return True
        count = self._counts.get(connection, 0)
        if count < self._share:
            self._counts[connection] = count + 1
            return True
        self.refused_count += 1
        self._refused_at = self._now_s
        return False

    def ended(self, count: int) -> None:
        self._rate.amount += count

    def expired(self) -> None:
        """Record that a write has timed out."""
        self._has_expired = True

    def tick(self, now_s: float, *, count: int, is_electing: bool) -> None:
        """Advance the time. `count` commands are in progress. A wait for an election does not begin an overload."""
        if self._room and self._now_s - self._refused_at > OVERLOAD_S:
            self._room, self._counts, self._busy_since = 0, {}, None
        self._rate.per += now_s - self._now_s
        self._rate.fade(now_s)
        self._now_s = now_s
        if not (self._room or self._begins(0 if is_electing else count)):
            return
        # The limit never falls during an overload. On a slow network, a lower limit would lower the rate, and so on.
        self._room = max(self._room, COMMANDS_MIN, int(self._rate.value * WAIT_S))
        self._counts = dict(self._in_progress())
        self._share = max(1, self._room // max(1, len(self._counts)))

    def _begins(self, count: int) -> bool:
        if count <= COMMANDS_MIN:
            self._busy_since = None
            return False
        if self._busy_since is None:
            self._busy_since, self._rate.amount, self._rate.per = self._now_s, 0.0, 0.0
            self._has_expired = False
        self._refused_at = self._now_s
        is_flood = self._has_expired or count > max(BURST_COMMANDS, self._rate.value * OVERLOAD_S)
        return is_flood and self._now_s - self._busy_since >= OVERLOAD_S
