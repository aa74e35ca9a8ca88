"""Finds out whether requests wait much longer at this member than at its leader, so that it is impaired (`serving`).

Each member measures its *wait*, which is the longest of these times, whatever their cause:

- since it has known of an entry that it has not applied;
- since its oldest unanswered write was proposed;
- since a write to its disk began, or since its process has had almost no CPU time.

The leader reports its own wait. A follower is impaired if it waits for `TOLERATED_WAIT_S`, and `WAIT_RATIO` times as long as
the leader. If all members are slow, or the quorum needs this follower, the leader waits as well, and no member refuses requests. A
leader is not impaired.

Without CPU time, a member counts few ticks, and would notice very late that it is cut off. It is therefore impaired
in any role while it has lost its connections to the leader and to a quorum.

Requests must survive a failure of the leader, so it reports at least the election timeout of a quorum. The other members
report their own timeouts for this.

Slowness causes no refusal during a defragmentation, or if the checks for stalls (`health.Watchdogs`) are off.
"""

from __future__ import annotations

import math
from typing import Final

from raftkv.node.health.entry_ages import EntryAges
from raftkv.node.health.health import HealthSample
from raftkv.node.health.peer_table import PeerTable
from raftkv.node.health.serving import NO_IMPAIRMENT, REFUSE_AFTER_S, Impairment
from raftkv.raft import Raft
from raftkv.raft.quorum import has_quorum, quorum_value

TOLERATED_WAIT_S: Final = 1.0
START_S: Final = 10.0
"""Time after its start in which a member may catch up, while requests wait."""
WAIT_RATIO: Final = 3.0
LEADER_WAIT_KEPT_S: Final = 3.0
"""The leader reports its longest wait of this time, because the followers might meet the same obstacle later."""
UNANSWERED_KEPT_S: Final = 2.0
"""How long a member refuses requests after an unanswered write. Only a new write can show that it has recovered."""
STARVED: Final = "its process gets too little processor time"
UNANSWERED: Final = "its writes do not reach the leader"


class Waits:
    """Compares this member's wait with that of its leader. Times leave out the stalls of this process.

    Attributes:
        tolerated_wait_s: the longest wait at which this member is not impaired; infinite if no other member would be better.
    """

    def __init__(self, raft: Raft, peers: PeerTable, *, timeout_s: float) -> None:
        self._raft = raft
        self._peers = peers
        self._timeout_s = timeout_s
        self._now_s = self._leader_wait_s = self._leader_waited_at = 0.0
        self._unanswered_at = -math.inf
        self._excused_at = 0.0
        self._has_caught_up = False
        self._term = raft.term
        self._known = EntryAges(0, 0.0)
        self._impairment = NO_IMPAIRMENT
        self.tolerated_wait_s = math.inf

    @property
    def reported_wait_s(self) -> float:
        raft = self._raft
        if raft.leader != raft.node_id:
            return self._timeout_s
        timeouts_s = {one.node: one.wait_s for one in self._peers.conditions()} | {raft.node_id: self._timeout_s}
        return max(self._leader_wait_s, quorum_value(raft.membership, timeouts_s, unknown=min) or 0.0)

    def tick(
        self,
        passed_s: float,
        measurements: HealthSample,
        *,
        done_index: int,
        unanswered_s: float,
        is_excused: bool = False,
    ) -> Impairment:
        """Measure again.

        Args:
            passed_s: time since the last call.
            measurements: the measurements of the watchdogs.
            done_index: the last entry that the state machine has finished.
            unanswered_s: for how long the oldest write is overdue.
            is_excused: whether maintenance is in progress, whose time does not count towards a refusal.
        """
        raft, leader = self._raft, self._peers[self._raft.leader]
        self._now_s += passed_s
        if is_excused:
            self._excused_at = self._now_s
        behind_s = self._behind_s(done_index)
        self.tolerated_wait_s, impairment = math.inf, NO_IMPAIRMENT
        if raft.leader == raft.node_id:
            self._lead(max(behind_s, measurements.log_write_s, measurements.starved_s))
        # A report from before the election counts, too, because the next one might wait behind large messages.
        elif (report := leader.condition) is not None:
            has_reached = report.term == raft.term and done_index >= report.commit_index
            self._has_caught_up |= has_reached or self._now_s > START_S
            local_s = max(TOLERATED_WAIT_S, WAIT_RATIO * report.wait_s)
            self.tolerated_wait_s = local_s + leader.round_trip_s
            impairment = self._longest_wait(measurements, behind_s, unanswered_s, local_s)
        if measurements.starved_s > TOLERATED_WAIT_S and self._has_caught_up and self._is_disconnected():
            impairment = Impairment(STARVED, measurements.starved_s)
        self._impairment = impairment
        return impairment

    def _longest_wait(
        self, measurements: HealthSample, behind_s: float, unanswered_s: float, local_s: float
    ) -> Impairment:
        """Return the likely cause of the waits that are too long. `local_s` is `tolerated_wait_s` without a round trip."""
        share = 0.5 if self._impairment.reason else 1.0
        unexcused_s, distance_s = self._now_s - self._excused_at, self.tolerated_wait_s - local_s
        waits_s = {}
        if measurements.starved_s > share * local_s:
            waits_s[STARVED] = measurements.starved_s
        if measurements.log_write_s > share * local_s:
            waits_s["its disk does not respond"] = min(measurements.log_write_s, unexcused_s)
        if self._has_caught_up and behind_s > share * self.tolerated_wait_s:
            waits_s["it is behind the other members"] = min(behind_s - distance_s, unexcused_s)
        if self._has_caught_up and unanswered_s > self.tolerated_wait_s:
            waits_s[UNANSWERED] = min(unanswered_s - distance_s, unexcused_s)
            is_relapse = self._now_s - self._unanswered_at < UNANSWERED_KEPT_S + 2 * self.tolerated_wait_s
            if is_relapse or waits_s[UNANSWERED] >= REFUSE_AFTER_S:
                self._unanswered_at = self._now_s
        if self._now_s - self._unanswered_at < UNANSWERED_KEPT_S:
            waits_s[UNANSWERED] = REFUSE_AFTER_S
        return Impairment(next(iter(waits_s), ""), max(waits_s.values(), default=0.0))

    def _is_disconnected(self) -> bool:
        raft, connected = self._raft, self._peers.connected()
        if raft.leader in connected or not raft.membership.voters:
            return False
        return not has_quorum(raft.membership, {raft.node_id, *connected})

    def _behind_s(self, done_index: int) -> float:
        raft = self._raft
        known_index = raft.last_index
        if raft.leader != raft.node_id:
            known_index = max([raft.commit_index, *(report.commit_index for report in self._peers.conditions())])
        # The time of an election is nobody's fault, and a lost peer's report no longer counts.
        if raft.term != self._term or known_index < self._known.last_index:
            self._term, self._leader_wait_s, self._known = raft.term, 0.0, EntryAges(known_index, self._now_s)
        self._known.tick(known_index, self._now_s)
        return self._known.age_after(done_index)

    def _lead(self, wait_s: float) -> None:
        if wait_s >= self._leader_wait_s or self._now_s - self._leader_waited_at > LEADER_WAIT_KEPT_S:
            self._leader_wait_s, self._leader_waited_at = wait_s, self._now_s
        self._has_caught_up = True
