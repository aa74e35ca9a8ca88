"""Decides whether this member *stands aside*: it refuses requests, so that its clients go to a member that can serve.

Each member measures its *wait*, which is the longest of these times, whatever their cause:

- since it has known of an entry that it has not applied;
- since its oldest unanswered write was proposed;
- since a write to its disk began, or since its process has had almost no processor.

The leader reports its own wait. A follower stands aside if it waits for `PATIENCE_S`, and `WAIT_RATIO` times as long as
the leader. If all members are slow, or the quorum needs this follower, the leader waits as well, and nobody refuses. A
leader does not stand aside, and neither does the follower of a leader that is too old to report.

Without a processor, a member counts few ticks, and would notice very late that it is cut off. It therefore stands aside
in any role while it has lost its connections to the leader and to a quorum. So does an isolated member
(`isolation`).

Requests must survive a failure of the leader, so it reports at least the election timeout of a quorum. The other members
report their own timeouts for this.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable
from typing import Final

from raftkv.node.health.health import HealthSample
from raftkv.raft import Raft
from raftkv.raft.quorum import has_quorum, quorum_value
from raftkv.raft.types import NodeId
from raftkv.transport.events import PeerCondition

log = logging.getLogger("raftkv.node")

PATIENCE_S: Final = 1.0
START_S: Final = 5.0
"""Time after its start in which a member may catch up, while requests wait."""
WAIT_RATIO: Final = 3.0
LEADER_WAIT_KEPT_S: Final = 3.0
"""The leader reports its longest wait of this time, because the followers might meet the same obstacle later."""
UNANSWERED_KEPT_S: Final = 2.0
"""How long a member stands aside after an unanswered write. Only a new write can show that it has recovered."""
STARVED: Final = "its process gets too little processor time"
ISOLATED: Final = "it is cut off from the other members"
MARK_EVERY_S: Final = 0.05
MARKS_MAX: Final = 1200
"""Older marks are dropped, so a wait for entries counts up to a minute or more."""


class Serving:
    """Compares this member's wait with that of its leader. Times leave out the stalls of this process.

    Attributes:
        reason: why this member stands aside; empty while it serves.
        reports: the last report of each connected peer.
        patience_s: the longest wait with which this member serves; infinite if no other member would be better.
    """

    def __init__(self, raft: Raft, *, timeout_s: float) -> None:
        self._raft = raft
        self._timeout_s = timeout_s
        self._now_s = self._leader_wait_s = self._leader_waited_at = 0.0
        self._unanswered_until = 0.0
        self._has_caught_up = False
        self._term = raft.term
        self._marks: deque[tuple[int, float]] = deque(maxlen=MARKS_MAX)
        """Indexes that are not applied yet, and since when each is known."""
        self._connected: set[NodeId] = set()
        self._listeners: list[Callable[[str], None]] = []
        self.reason = ""
        self.reports: dict[NodeId, PeerCondition] = {}
        self.patience_s = math.inf

    @property
    def reported_wait_s(self) -> float:
        raft = self._raft
        if raft.leader != raft.node_id:
            return self._timeout_s
        timeouts_s = {node: report.wait_s for node, report in self.reports.items()} | {raft.node_id: self._timeout_s}
        return max(self._leader_wait_s, quorum_value(raft.membership, timeouts_s, unknown=min) or 0.0)

    @property
    def refusal(self) -> str:
        """The error text for clients; empty while this member serves. After `no leader`, etcd's client would give up
        its watches and leases instead of moving them.
        """
        return self.reason and f"raftkv: use another member, because this one cannot serve: {self.reason}"

    def subscribe(self, listener: Callable[[str], None]) -> None:
        """Call `listener` with `refusal` whenever this member begins to stand aside."""
        self._listeners.append(listener)

    def received(self, report: PeerCondition) -> None:
        self.reports[report.node] = report

    def connected(self, node: NodeId) -> None:
        self._connected.add(node)

    def peer_lost(self, node: NodeId) -> None:
        self._connected.discard(node)
        self.reports.pop(node, None)

    def tick(
        self,
        passed_s: float,
        signs: HealthSample,
        *,
        done_index: int,
        unanswered_s: float,
        round_trip_s: float,
        is_isolated: bool = False,
    ) -> None:
        """Decide again.

        Args:
            passed_s: time since the last call.
            signs: the measurements of the watchdogs.
            done_index: the last entry that is applied, or that is only held back because no request needs it.
            unanswered_s: for how long the oldest write is overdue.
            round_trip_s: the round trip to the leader.
            is_isolated: see `isolation`.
        """
        raft = self._raft
        self._now_s += passed_s
        behind_s = self._behind_s(done_index)
        self.patience_s, reason = math.inf, ""
        if raft.leader == raft.node_id:
            self._lead(max(behind_s, signs.log_write_s, signs.starved_s))
        # A report from before the election counts, too, because the next one might wait behind large messages.
        elif (report := self.reports.get(raft.leader)) is not None:
            has_reached = report.term == raft.term and done_index >= report.commit_index
            self._has_caught_up |= has_reached or self._now_s > START_S
            local_s = max(PATIENCE_S, WAIT_RATIO * report.wait_s)
            self.patience_s = local_s + round_trip_s
            if unanswered_s > self.patience_s:
                self._unanswered_until = self._now_s + UNANSWERED_KEPT_S
            reason = self._longer_wait(signs, behind_s, local_s)
        if signs.starved_s > PATIENCE_S and self._has_caught_up and self._is_disconnected():
            reason = STARVED
        self._set_reason(reason or (ISOLATED if is_isolated else ""))

    def _longer_wait(self, signs: HealthSample, behind_s: float, local_s: float) -> str:
        """Return the cause of a wait that is too long, if any. `local_s` is the patience without a round trip."""
        share = 0.5 if self.reason else 1.0
        if signs.starved_s > share * local_s:
            return STARVED
        if signs.log_write_s > share * local_s:
            return "its disk does not respond"
        if self._has_caught_up and behind_s > share * self.patience_s:
            return "it is behind the other members"
        return "its writes do not reach the leader" if self._now_s < self._unanswered_until else ""

    def _is_disconnected(self) -> bool:
        raft = self._raft
        if raft.leader in self._connected or not raft.membership.voters:
            return False
        return not has_quorum(raft.membership, {raft.node_id, *self._connected})

    def _behind_s(self, done_index: int) -> float:
        raft, marks = self._raft, self._marks
        if raft.term != self._term:  # The time of an election is nobody's fault.
            self._term, self._leader_wait_s = raft.term, 0.0
            marks.clear()
        known_index = raft.last_index
        if raft.leader != raft.node_id:
            known_index = max([raft.commit_index, *(report.commit_index for report in self.reports.values())])
        while marks and not done_index < marks[0][0] <= known_index:
            marks.popleft()
        last_index, last_s = marks[-1] if marks else (done_index, -math.inf)
        if known_index > last_index and self._now_s - last_s >= MARK_EVERY_S:
            marks.append((known_index, self._now_s))
        return self._now_s - marks[0][1] if marks else 0.0

    def _lead(self, wait_s: float) -> None:
        if wait_s >= self._leader_wait_s or self._now_s - self._leader_waited_at > LEADER_WAIT_KEPT_S:
            self._leader_wait_s, self._leader_waited_at = wait_s, self._now_s
        self._has_caught_up = True

    def _set_reason(self, reason: str) -> None:
        before, self.reason = self.reason, reason
        if reason and not before:
            log.warning("this member refuses requests, so that clients use another one: %s", reason)
            for listener in self._listeners:
                listener(self.refusal)
        elif before and not reason:
            log.info("this member accepts requests again")
