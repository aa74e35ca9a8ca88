"""The replicated clock for leases. While there are leases, the leader regularly writes the elapsed time into the log.

These entries bypass the queue for clients' commands. They are never proposed again after a change of the leader,
because the next leader measures the time with its own clock.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping

from raftkv.node.store_time import StoreTime, uptime_ms
from raftkv.pb import store_pb2
from raftkv.raft import ProposalDropped, Raft, RoleName
from raftkv.raft.types import NO_NODE, NodeId, Proposal
from raftkv.state.lease.clock import ADVANCE_EVERY_MS, Advance, ClockView, LeaderClock, wall_clock_ms
from raftkv.version import PROFILES

REPORTS_LATE_MS = 2000
"""Time after a stall in which a peer's last report of its clock might have waited in the socket."""


class LeaseClock:
    """Counts the leader's ticks, and advances the replicated clock with one log entry at a time."""

    def __init__(self, raft: Raft, *, tick_ms: float) -> None:
        self._raft = raft
        self._tick_ms = tick_ms
        self._clock = LeaderClock()
        self._view = ClockView(0, 0, 0, None)
        self._advance_index = 0
        self._advance_term = 0
        self._reports_late_until_ms = 0
        self._next_advance_at = 0.0
        self._time = StoreTime(raft.node_id)
        self.peer_clocks_ms: Callable[[], Mapping[NodeId, int]] = dict
        """Returns the time of each peer's wall clock."""

    def applied(self, view: ClockView) -> None:
        """Record the value that the replicated clock has after the last applied entry."""
        step_ms = view.clock_ms - self._view.clock_ms
        if step_ms > 0:  # Steps are shorter while leases expire.
            self._next_advance_at = time.monotonic() + min(step_ms, ADVANCE_EVERY_MS) / 1000
        self._view = view
        if view.next_expiry_ms is None:
            return
        raft = self._raft
        is_current = view.term == raft.term and raft.leader != NO_NODE
        self._time.applied(view, uptime_ms(), wall_clock_ms(), is_of_leader=is_current and not view.awaits_wall_clock)
        # After a stop, expired keys are deleted as fast as entries are applied.
        if is_current and raft.role is RoleName.LEADER and (view.has_pending or view.is_behind(view.wall_ms)):
            # Many grants leave no room for the advances of `tick`, so this one takes their place.
            self._propose(self._clock.passed(0, view, term=raft.term) or Advance(view.clock_ms))

    @property
    def next_advance_s(self) -> float:
        """Time until this member expects to apply the next advance of the clock; negative if that is overdue."""
        return self._next_advance_at - time.monotonic()

    def ticks_missed(self, count: int) -> None:
        """A late report makes a clock seem behind. With that offset, the next leader would end keys early."""
        if count * self._tick_ms >= ADVANCE_EVERY_MS:  # The margin of each expiry time covers a shorter stall.
            self._reports_late_until_ms = uptime_ms() + REPORTS_LATE_MS

    def tick(self, ticks: int) -> None:
        """Add this number of ticks to the leader's own clock, including ticks that were missed during a stall."""
        raft, view = self._raft, self._view
        if raft.role is not RoleName.LEADER:
            return
        if advance := self._clock.passed(ticks * self._tick_ms, view, term=raft.term):
            self._propose(advance)

    def _propose(self, advance: Advance) -> None:
        raft, view = self._raft, self._view
        if self._advance_term == raft.term and self._advance_index > view.index:
            return
        index = raft.last_index + 1
        command = store_pb2.Command(
            clock_advance=store_pb2.ClockAdvance(term=raft.term, now_ms=advance.now_ms, coarse=advance.coarse)
        )
        if view.next_expiry_ms is not None:
            self._add_time(command.clock_advance)
        try:
            raft.propose([Proposal(store_pb2.CommandBatch(commands=(command,)).SerializeToString())])
        except ProposalDropped:
            return  # The replicated clock stands still while the log accepts no entries.
        self._advance_index, self._advance_term = index, raft.term

    def _add_time(self, advance: store_pb2.ClockAdvance) -> None:
        if self._view.cluster_version < PROFILES:
            advance.wall_ms = wall_clock_ms()  # A leader of release 0.4 would compare it with its own clock.
            return
        membership = self._raft.membership
        clocks_ms = {**self.peer_clocks_ms(), self._raft.node_id: wall_clock_ms()}
        advance.wall_ms = self._time.propose(self._view, uptime_ms(), clocks_ms, membership)
        least_ms = self._view.offsets_ms if uptime_ms() < self._reports_late_until_ms else {}
        for node in sorted(membership.voters.intersection(clocks_ms)):
            ahead_ms = clocks_ms[node] - advance.wall_ms
            if node != self._raft.node_id:
                ahead_ms = max(ahead_ms, least_ms.get(node, ahead_ms))
            advance.offsets.add(member=node, ahead_ms=ahead_ms)
