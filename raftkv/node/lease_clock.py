"""The replicated clock for leases. While there are leases, the leader regularly writes the elapsed time into the log.

These entries bypass the queue for clients' commands. They are never proposed again after a change of the leader,
because the next leader measures the time with its own clock.
"""

from __future__ import annotations

from raftkv.pb import store_pb2
from raftkv.raft import ProposalDropped, Raft, RoleName
from raftkv.raft.types import Proposal
from raftkv.state.lease.clock import Advance, ClockView, LeaderClock, wall_clock_ms


class LeaseClock:
    """Counts the leader's ticks, and advances the replicated clock with one log entry at a time."""

    def __init__(self, raft: Raft, *, tick_ms: float) -> None:
        self._raft = raft
        self._tick_ms = tick_ms
        self._clock = LeaderClock()
        self._view = ClockView(0, 0, 0, None)
        self._advance_index = 0
        self._advance_term = 0

    def applied(self, view: ClockView) -> None:
        """Record the value that the replicated clock has after the last applied entry."""
        self._view = view
        raft = self._raft
        # After a stop, expired keys are deleted as fast as entries are applied.
        if view.term == raft.term and raft.role is RoleName.LEADER and view.is_behind(wall_clock_ms()):
            self._propose(Advance(view.clock_ms))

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
        wall_ms = 0 if view.next_expiry_ms is None else wall_clock_ms()
        command = store_pb2.Command(
            clock_advance=store_pb2.ClockAdvance(
                term=raft.term, now_ms=advance.now_ms, coarse=advance.coarse, wall_ms=wall_ms
            )
        )
        try:
            raft.propose([Proposal(store_pb2.CommandBatch(commands=(command,)).SerializeToString())])
        except ProposalDropped:
            return  # The replicated clock stands still while the log accepts no entries.
        self._advance_index, self._advance_term = index, raft.term
