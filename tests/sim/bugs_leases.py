"""Typical bugs in a first implementation of leases. They have number 0 because they are not bugs of Raft. See
`known_bugs`.
"""

from __future__ import annotations

import math

from raftkv.node import lease_clock
from raftkv.node.store_time import StoreTime, _by_wall_clocks_ms
from raftkv.state.lease import commands
from raftkv.state.lease.clock import Advance, ClockView, LeaderClock
from raftkv.state.mvcc.leases import Leases
from raftkv.state.replicated_limits import LEAD_MAX_MS
from tests.sim.planting import Planter, bug


@bug(0, tier=2, seed=36)
def deadline_does_not_allow_for_the_leaders_lead(plant: Planter) -> None:
    plant(commands, "_deadline_ms", lambda clock_ms, ttl_s: clock_ms + ttl_s * 1000)


@bug(0, seed=8, tier=2)
def new_leader_counts_the_time_before_it_led(plant: Planter) -> None:
    """It measured that time with its own clock, but the former leader has already put the same time into the log."""
    original = LeaderClock.passed

    def passed(self: LeaderClock, milliseconds: float, view: ClockView, *, term: int) -> Advance | None:
        has_begun = self._term == term
        advance = original(self, milliseconds, view, term=term)
        if not has_begun and self._term == term:
            self._now_ms = view.clock_ms + 2 * LEAD_MAX_MS
            return Advance(int(self._now_ms)) if view.next_deadline_ms is not None else None
        return advance

    plant(LeaderClock, "passed", passed)


@bug(0, tier=2, seed=20)
def time_stands_still_after_a_change_of_leaders(plant: Planter) -> None:
    original = LeaderClock.passed

    def passed(self: LeaderClock, milliseconds: float, view: ClockView, *, term: int) -> Advance | None:
        return original(self, milliseconds, view, term=term) if self._term in (0, term) else None

    plant(LeaderClock, "passed", passed)


@bug(0, tier=2, seed=45)
def renewal_is_answered_and_forgotten(plant: Planter) -> None:
    def put(self: Leases, lease: object) -> None:
        if self.get(lease.id) is None:  # type: ignore[attr-defined]
            original(self, lease)  # type: ignore[arg-type]

    original = Leases.put
    plant(Leases, "put", put)


class StoreTimeOfRelease05:
    def __init__(self, _node: int) -> None:
        self.ahead_ms, self.last_ms, self.proposed_ms = None, 0, 0

    def applied(self, view, uptime_ms, _clock_ms, *, is_of_leader) -> None:
        if view.wall_ms not in (0, self.last_ms) and (self.ahead_ms is not None or is_of_leader):
            self.last_ms = view.wall_ms
            if view.wall_ms != self.proposed_ms:
                self.ahead_ms = view.wall_ms - uptime_ms

    def propose(self, view, uptime_ms, clocks_ms, membership) -> int:
        if self.ahead_ms is None:
            self.ahead_ms = max(view.wall_ms, _by_wall_clocks_ms(view, clocks_ms, membership)) - uptime_ms
        self.proposed_ms = max(1, view.wall_ms, self.ahead_ms + uptime_ms)
        return self.proposed_ms


@bug(0, tier=5, seed=19)
def an_old_time_in_the_log_counts_as_the_present(plant: Planter) -> None:
    plant(lease_clock, "StoreTime", StoreTimeOfRelease05)


@bug(0, tier=5, seed=19, is_rare=True)
def every_new_leader_trusts_the_wall_clocks(plant: Planter) -> None:
    original = StoreTime.propose

    def propose(self: StoreTime, *arguments) -> int:
        self._most_ms = math.inf
        return original(self, *arguments)

    plant(StoreTime, "propose", propose)
