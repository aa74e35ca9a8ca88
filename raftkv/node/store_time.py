"""Estimates the *store's time*, by which keys with a TTL end. Unlike the replicated clock of leases (`lease_clock`), it
also runs while the cluster is down.

A leader chooses the time once, and adds its monotonic clock for the rest of its term. It has three measurements:

    estimate   the last time in the log + what the wall clocks of a quorum have measured since it was written
    at least   the last time in the log + what its monotonic clock has measured since it was applied
    at most    a time that it has applied without delay + what its monotonic clock has measured since

In an ordinary election, the two limits are equal, and wall clocks have no effect. They differ if the member has applied
the last time late, as after a hang. A member that has just started has no upper limit.

Each *advance* (a log entry with the time) records how far the wall clock of every voter is from the store's time. A
wall clock is therefore only compared with its own earlier reading, and it may be wrong, or be set while the store runs.
In doubt, the time is too low, so that keys end late. No later leader makes up for that, because the keys written
meanwhile would end early.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from statistics import median_high

from raftkv.raft.quorum import quorum_value
from raftkv.raft.types import Membership, NodeId
from raftkv.state.lease.clock import ClockView

DELAY_MAX_MS = 1000
"""An advance that is older when it is applied sets no upper limit."""


def uptime_ms() -> int:
    """Return the time of a monotonic clock that, on Linux, also counts the whole seconds of a suspended host."""
    suspended_s = 0
    if hasattr(time, "CLOCK_BOOTTIME"):
        suspended_s = max(0, int(time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)))
    return int(1000 * (time.monotonic() + suspended_s))


class StoreTime:
    """One member's measurements, each kept as the store's time minus the uptime. Each `uptime_ms` is the current result
    of the function with this name.
    """

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._last_advance = (0, 0)
        self._least_ms = -math.inf
        self._most_ms, self._most_term = math.inf, 0
        self._chosen_ms, self._chosen_term = 0, 0

    def applied(self, view: ClockView, uptime_ms: int, clock_ms: int, *, is_of_leader: bool) -> None:
        """Follow the time in the log. `clock_ms` is this host's wall clock. `is_of_leader` means that the time is from
        the leader of the current term.
        """
        advance = view.wall_ms, view.clock_ms  # Old entries can repeat one `wall_ms` for hours.
        if not view.wall_ms or advance == self._last_advance:
            return
        self._last_advance = advance
        self._least_ms = view.wall_ms - uptime_ms
        # Below cluster version 9, an advance has no offsets.
        delay_ms = clock_ms - view.offsets_ms.get(self._node, math.inf) - view.wall_ms if view.offsets_ms else 0
        is_timely = is_of_leader and abs(delay_ms) <= DELAY_MAX_MS
        if is_timely and (view.term != self._most_term or self._least_ms > self._most_ms):
            self._most_ms, self._most_term = self._least_ms, view.term

    def propose(self, view: ClockView, uptime_ms: int, clocks_ms: Mapping[NodeId, int], membership: Membership) -> int:
        """Return the time for the next advance of the leader of `view.term`, given the wall clocks of the members."""
        if view.term != self._chosen_term:
            estimate_ms = _by_wall_clocks_ms(view, clocks_ms, membership) - uptime_ms
            self._chosen_ms, self._chosen_term = int(max(self._least_ms, min(estimate_ms, self._most_ms))), view.term
        return max(1, view.wall_ms, self._chosen_ms + uptime_ms)


def _by_wall_clocks_ms(view: ClockView, clocks_ms: Mapping[NodeId, int], membership: Membership) -> int:
    # A member has no offset if it was down before the others, or if the data was restored into a new cluster.
    usual_ms = median_high(view.offsets_ms.values() or [0])
    times_ms = {node: clock_ms - view.offsets_ms.get(node, usual_ms) for node, clock_ms in clocks_ms.items()}
    return int(quorum_value(membership, times_ms, unknown=min) or 0)
