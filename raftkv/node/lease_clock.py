"""The replicated clock for leases. While there are leases, the leader regularly writes the elapsed time into the log,
in an entry called an *advance*.

These entries bypass the queue for clients' commands. They are never proposed again after a change of the leader,
because the next leader measures the time with its own clock.

Usually, an advance follows when the previous one is applied. During a backlog of unapplied entries, that would slow the
clock down, and a dead holder would keep its lock. It then suffices that the previous one is committed, as long as the
leader's state machine makes progress. One that hangs confirms no renewal, so the clock stops.

`raftkv.state.lease.clock` describes `ClockView` and *coarse* advances. For keys with a TTL, an advance also has a
wall-clock time, and the offset of each voter's clock from it (`store_time`).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import replace

from raftkv.node.store_time import StoreTime, uptime_ms
from raftkv.pb import store_pb2
from raftkv.raft import ProposalDropped, Raft, RoleName
from raftkv.raft.types import NO_NODE, EntryKind, NodeId, Proposal
from raftkv.state.lease.clock import ADVANCE_EVERY_MS, Advance, ClockView, LeaderClock, wall_clock_ms

REPORTS_LATE_MS = 2000
"""Time after a stall in which a peer's last report of its clock might have waited in the socket."""
STEP_MAX_MS = 1000
"""A state machine that has made no step for this time counts as hanging."""
ADVANCE_BYTES_MAX = 1024


class LeaseClock:
    """Counts the leader's ticks, and advances the replicated clock with one uncommitted entry at a time."""

    def __init__(self, raft: Raft, *, tick_ms: float) -> None:
        self._raft = raft
        self._tick_ms = tick_ms
        self._clock = LeaderClock()
        self._view = ClockView(0, 0, 0, None)
        self._advance_index = 0
        self._advance_term = 0
        self._advance_ms = self._committed_ms = 0
        """The least time that the clock has after the last advance, and after the last committed one."""
        self._inherited_ms: int | None = None
        self._term, self._led_ms = 0, 0.0
        self._steps_count, self._stepless_ms = 0, float(STEP_MAX_MS)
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
        # After the cluster was down, expired keys are deleted as fast as entries are applied.
        if is_current and raft.role is RoleName.LEADER and (view.has_pending or view.is_behind(view.wall_ms)):
            # With many lease grants, these advances keep out those of `tick`, so this one replaces them.
            view = self._committed_view()
            self._propose(self._clock.passed(0, view, term=raft.term) or Advance(view.clock_ms))

    @property
    def next_advance_s(self) -> float:
        """Time until this member expects to apply the next advance of the clock; negative if that is overdue."""
        return self._next_advance_at - time.monotonic()

    def ticks_missed(self, count: int) -> None:
        """A late report makes a clock seem behind. With that offset, the next leader would end keys early."""
        if count * self._tick_ms >= ADVANCE_EVERY_MS:  # The margin of each expiry time covers a shorter stall.
            self._reports_late_until_ms = uptime_ms() + REPORTS_LATE_MS

    def tick(self, ticks: int, steps_count: int = 0) -> None:
        """Add this number of ticks to the leader's own clock, including ticks that were missed during a stall.

        `steps_count` grows while the state machine makes progress (`ApplierPort.steps_count`).
        """
        raft, passed_ms = self._raft, ticks * self._tick_ms
        self._stepless_ms = self._stepless_ms + passed_ms if steps_count == self._steps_count else 0.0
        self._steps_count = steps_count
        if raft.role is not RoleName.LEADER:
            return
        if self._term != raft.term:
            self._term, self._led_ms = raft.term, 0.0
            self._committed_ms, self._inherited_ms = 0, None
        self._led_ms += passed_ms
        if advance := self._clock.passed(passed_ms, self._committed_view(), term=raft.term):
            self._propose(advance)

    @property
    def _may_run_ahead(self) -> bool:
        return self._stepless_ms < STEP_MAX_MS

    def _committed_view(self) -> ClockView:
        """Return the view with the clock that the backlog will leave. A renewal that arrives now gets at least that."""
        raft, view = self._raft, self._view
        if self._term != raft.term:
            return view
        if self._advance_term == raft.term and self._advance_index <= raft.commit_index:
            self._committed_ms = max(self._committed_ms, self._advance_ms)
        if view.term != raft.term:
            return self._inherited_view() if self._led_ms >= ADVANCE_EVERY_MS and self._may_run_ahead else view
        is_ahead = view.next_deadline_ms is not None and self._committed_ms > view.clock_ms
        return replace(view, clock_ms=self._committed_ms) if is_ahead else view

    def _inherited_view(self) -> ClockView:
        """The same for a backlog of earlier terms. An advance in it shows that there are leases, even after a restart."""
        view = self._view
        if self._inherited_ms is None:
            self._inherited_ms = _last_advance_ms(self._raft)
        if view.next_deadline_ms is None and not self._inherited_ms:
            return view
        clock_ms = max(view.clock_ms, self._inherited_ms, self._committed_ms)
        deadline_ms = view.next_deadline_ms or clock_ms + ADVANCE_EVERY_MS
        return replace(view, term=self._raft.term, clock_ms=clock_ms, next_deadline_ms=deadline_ms)

    def _may_overtake(self, advance: Advance) -> bool:
        """Whether an advance may be proposed although the previous one is not applied."""
        is_due = not advance.coarse and advance.now_ms >= self._advance_ms + ADVANCE_EVERY_MS
        return is_due and self._may_run_ahead and self._advance_index <= self._raft.commit_index

    def _propose(self, advance: Advance) -> None:
        raft, view = self._raft, self._view
        if self._advance_term == raft.term and self._advance_index > view.index and not self._may_overtake(advance):
            return
        index = raft.last_index + 1
        command = store_pb2.Command(
            clock_advance=store_pb2.ClockAdvance(term=raft.term, now_ms=advance.now_ms, coarse=advance.coarse)
        )
        if view.next_expiry_ms is not None and view.term == raft.term:
            self._add_time(command.clock_advance)
        try:
            raft.propose([Proposal(store_pb2.CommandBatch(commands=(command,)).SerializeToString())])
        except ProposalDropped:
            return  # The replicated clock stands still while the log accepts no entries.
        self._advance_index, self._advance_term = index, raft.term
        self._advance_ms = 0 if advance.coarse else advance.now_ms

    def _add_time(self, advance: store_pb2.ClockAdvance) -> None:
        membership = self._raft.membership
        clocks_ms = {**self.peer_clocks_ms(), self._raft.node_id: wall_clock_ms()}
        advance.wall_ms = self._time.propose(self._view, uptime_ms(), clocks_ms, membership)
        least_ms = self._view.offsets_ms if uptime_ms() < self._reports_late_until_ms else {}
        for node in sorted(membership.voters.intersection(clocks_ms)):
            ahead_ms = clocks_ms[node] - advance.wall_ms
            if node != self._raft.node_id:
                ahead_ms = max(ahead_ms, least_ms.get(node, ahead_ms))
            advance.offsets.add(member=node, ahead_ms=ahead_ms)


def _last_advance_ms(raft: Raft) -> int:
    """Return the time of the last unapplied advance that certainly counts; 0 if there is none."""
    for index in range(raft.last_index, max(raft.applied_index, raft.first_index - 1), -1):
        entry = raft.entry(index)
        if entry.kind is EntryKind.COMMANDS and len(entry.data) <= ADVANCE_BYTES_MAX:
            proposal = store_pb2.CommandBatch.FromString(entry.data)
            advance = proposal.commands[0].clock_advance if proposal.commands and not proposal.origin else None
            if advance is not None and advance.term == entry.term and not advance.coarse:
                return advance.now_ms
    return 0
