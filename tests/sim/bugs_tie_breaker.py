"""One bug for each rule of the tie-breaker (`raftkv.raft.tie_breaker`). See `known_bugs`.

Some bugs cannot show. Learners cannot count as half of the voters, because candidates do not ask them. A majority of a half
is all of it, because six or more voters are not supported. Reads that no quorum confirms are planted in `bugs_requests`.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from raftkv.raft import Membership, MembershipChange, leader, saves, state
from raftkv.raft.candidate import Candidate
from raftkv.raft.leader import Leader
from raftkv.raft.membership import next_membership
from raftkv.raft.quorum import has_quorum, is_half
from raftkv.raft.state import State, ToLeader
from raftkv.raft.tie_breaker import TieBreak, TieBreakerRecord
from raftkv.raft.types import NodeId
from tests.sim.planting import Planter, bug
from tests.sim.record import Record


@bug(62, seed=585, is_rare=True)
def one_of_an_even_number_of_voters_changes_directly(plant: Planter) -> None:
    def next_one(current: Membership, change: MembershipChange) -> Membership:
        if not current.is_joint and change.voters and len(current.voters ^ change.voters) == 1:
            return Membership(voters=change.voters, learners=change.learners)
        return next_membership(current, change)

    plant(leader, "next_membership", next_one)


@bug(62, seed=3838, is_rare=True)
def half_is_counted_by_an_uncommitted_membership(plant: Planter) -> None:
    def half_among(self: State, nodes: Collection[NodeId]) -> frozenset[NodeId]:
        half = self.membership.voters.intersection(nodes)
        return half if is_half(self.membership, half) and self.node_id in half else frozenset()

    plant(State, "half_among", half_among)
    # These are no bugs. The seed needs a timing with more saves and heartbeats.
    plant(saves, "COMMIT_SAVE_TICKS", 1)
    plant(Leader, "_confirms_itself", lambda *_: False)


@bug(62, seed=207, is_rare=True)
def half_has_not_voted(plant: Planter) -> None:
    original = Candidate.saved

    def saved(self: Candidate, state: State) -> Any:
        if self._is_tied and len(state.membership.voters) > 2 and state.peers:
            self._votes[min(state.peers)] = True
        return original(self, state)

    plant(Candidate, "saved", saved)


@bug(62, seed=11)
def record_accepts_a_log_without_its_term(plant: Planter) -> None:
    def accepts(record: TieBreakerRecord, wanted: TieBreakerRecord, *, last_term: int) -> bool:
        return record.term < wanted.term

    plant(state, "accepts", accepts)


@bug(62, seed=1)
def half_leads_without_the_record(plant: Planter) -> None:
    def on_tie(self: Candidate, state: State) -> Any:
        half = self._half(state) if self._is_tied else frozenset()
        return ToLeader(half) if half else None

    plant(Candidate, "_on_tie", on_tie)


@bug(62, seed=4)
def leader_drops_the_other_half_within_its_term(plant: Planter) -> None:
    original = Leader.tick

    def tick(self: Leader, state: State, ticks: int) -> Any:
        active = self.replication.active_nodes(state)
        half = state.half_among(active)
        if has_quorum(state.membership, active) or state.tie_break(state.term + 1, half) is None:
            return original(self, state, ticks)
        assert state.tie_breaker is not None
        state.outbox.tie_break = TieBreak(state.tie_breaker, TieBreakerRecord(state.term, half))
        return None

    def seal_tie_breaker(self: Leader, state: State) -> None:
        record = state.tie_breaker
        if record is not None and record.term == state.term and record.half < state.membership.voters and record.half:
            lost = state.membership.voters - record.half
            self._append_membership(state, Membership(record.half, learners=state.membership.learners | lost), b"")

    plant(Leader, "tick", tick)
    plant(Leader, "seal_tie_breaker", seal_tie_breaker)


@bug(62, seed=1067, is_rare=True)
def tied_candidate_counts_its_vote_before_it_is_on_disk(plant: Planter) -> None:
    original = Candidate.start

    def start(self: Candidate, state: State, *, leadership_transfer: bool) -> None:
        original(self, state, leadership_transfer=leadership_transfer)
        if self._is_tied:
            self._votes[state.node_id] = True
            self._on_tie(state)

    plant(Candidate, "start", start)


@bug(62, seed=11, is_rare=True)
def record_is_replaced_without_a_comparison(plant: Planter) -> None:
    plant(Record, "compares", lambda self, request: True)


@bug(62, seed=193, is_rare=True)
def record_returns_to_an_older_value(plant: Planter) -> None:
    original = Record._arrive

    def arrive(self: Record, *arguments: Any) -> None:
        if self._rng.random() < 0.1:
            self.content = TieBreakerRecord(0)
        original(self, *arguments)

    plant(Record, "_arrive", arrive)
