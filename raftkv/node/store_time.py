"""Estimates the *store's time*, by which keys with a TTL end. Unlike the replicated clock, it also runs during a stop.

    a member that has kept running    the last time in the log + what its monotonic clock has measured since
    a leader that has just started    the last time in the log + what the wall clocks of a quorum have measured since

For the second case, each advance records how far the wall clock of every voter is from the store's time. A wall clock
is therefore only compared with its own earlier reading, and it may be wrong, or be set while the store runs. In doubt,
the estimate is too low, so that keys end late rather than early.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from statistics import median_high

from raftkv.raft.quorum import quorum_value
from raftkv.raft.types import Membership, NodeId
from raftkv.state.lease.clock import ClockView


def uptime_ms() -> int:
    """Return the time of a monotonic clock that, on Linux, also counts the whole seconds of a suspended host."""
    suspended_s = 0
    if hasattr(time, "CLOCK_BOOTTIME"):
        suspended_s = max(0, int(time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)))
    return int(1000 * (time.monotonic() + suspended_s))


class StoreTime:
    """One member's estimate. Each `uptime_ms` is the current result of the function with this name."""

    def __init__(self) -> None:
        self._ahead_ms: int | None = None
        """The store's time minus the uptime; None until this process has seen the store run."""
        self._last_ms = 0
        self._proposed_ms = 0

    def applied(self, view: ClockView, uptime_ms: int, *, is_of_leader: bool) -> None:
        """Follow the time in the log. `is_of_leader` means that it is from a leader that is still running, and not from
        before a stop.
        """
        if view.wall_ms in (0, self._last_ms) or (self._ahead_ms is None and not is_of_leader):
            return
        self._last_ms = view.wall_ms
        if view.wall_ms != self._proposed_ms:  # Otherwise, the time of each commit would be lost.
            self._ahead_ms = view.wall_ms - uptime_ms

    def propose(self, view: ClockView, uptime_ms: int, clocks_ms: Mapping[NodeId, int], membership: Membership) -> int:
        """Return the time for the leader's next advance, given the wall clocks of the members."""
        if self._ahead_ms is None:
            self._ahead_ms = _after_stop_ms(view, clocks_ms, membership) - uptime_ms
        self._proposed_ms = max(1, view.wall_ms, self._ahead_ms + uptime_ms)
        return self._proposed_ms


def _after_stop_ms(view: ClockView, clocks_ms: Mapping[NodeId, int], membership: Membership) -> int:
    # A member has no offset if it was down before the stop, or if the data was restored into a new cluster.
    usual_ms = median_high(view.offsets_ms.values() or [0])
    times_ms = {node: clock_ms - view.offsets_ms.get(node, usual_ms) for node, clock_ms in clocks_ms.items()}
    return max(view.wall_ms, int(quorum_value(membership, times_ms, unknown=min) or 0))
