"""Decides which voter should lead, without tasks or a clock.

Elections ignore all of this. Each member reports its `Candidacy` (its priority, its round trip to a quorum, and the
voters that it reaches) once a second, and the leader transfers leadership if `better_leader` finds another voter for
several seconds.

Every doubt favours the leader. It is rated by all links that work now, at the least distance that they can have. Other
voters are rated by the links that have worked for `STEADY_S`, at the greatest distance. A busy host, a proxy or a
member that reconnects to its peers one by one therefore moves nothing.

A completed `raftkv drill` (a failover on purpose) resets the count of transfers.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from raftkv.node.health.round_trips import to_quorum
from raftkv.pb.peer_pb2 import Candidacy
from raftkv.raft import Raft, RoleName
from raftkv.raft.types import NO_NODE, NodeId
from raftkv.transport.link_monitor import Distance

NEAR_RATIO: Final = 2.0
NEAR_MARGIN_S: Final = 0.005
"""A voter is *near* if its round trip to a quorum is at most `NEAR_RATIO` times the best one, plus this margin."""
STEADY_S: Final = 10.0
WAITS_S: Final = (STEADY_S, STEADY_S, STEADY_S, STEADY_S, 20.0, 40.0, 120.0, 600.0, 1800.0, math.inf)
"""For how long a member must have been connected and willing to lead, by the number of transfers to it within
`WINDOW_S`. A few restarts cost nothing, but a member that fails whenever it leads is tried less and less often.
"""
WINDOW_S: Final = 3600.0
LASTING_POLLS: Final = 4
"""A reason must hold at this many polls in a row. Reports of the same event can be two seconds apart."""


class Reason(Enum):
    PRIORITY = auto()
    DISTANCE = auto()
    REACH = auto()


class Move(NamedTuple):
    target: NodeId
    reason: Reason


def better_leader(leader: Candidacy, others: Mapping[NodeId, Candidacy], *, is_chosen: bool = False) -> Move | None:
    """Return the voter that should lead instead, if there is one.

    Priority counts first, then the distance to a quorum, then the voters that it reaches. These come last, so that one
    bad link cannot pull leadership into a distant data centre. A leader that an operator has chosen passes the first
    two tests.
    """
    everybody = [leader, *others.values()]
    priority = max(one.priority for one in everybody)
    near_s = NEAR_RATIO * min(one.quorum_s_max for one in everybody if one.priority == priority) + NEAR_MARGIN_S
    best = [node for node, one in others.items() if one.priority == priority and one.quorum_s_max <= near_s]
    if leader.priority < priority and not is_chosen:
        reason = Reason.PRIORITY
    elif leader.quorum_s_min > near_s and not is_chosen:
        reason = Reason.DISTANCE
    else:
        reason = Reason.REACH
        best = [node for node in best if set(others[node].reached) > set(leader.reached)]
    if not best:
        return None
    return Move(min(best, key=lambda node: (-len(others[node].reached), others[node].quorum_s_max, node)), reason)


class Placement:
    """One member's view of the candidates. Every member keeps it, so that a new leader can decide at once.

    Attributes:
        own: this member's candidacy at the last `poll`.
    """

    def __init__(self, raft: Raft, *, priority: int) -> None:
        self._raft = raft
        self.own = Candidacy(priority=priority, quorum_s_max=math.inf)
        self._now_s = 0.0
        self._reports: dict[NodeId, tuple[float, Candidacy]] = {}
        """The last candidacy of each peer that was reached within `WINDOW_S`, after its time."""
        self._fit_since: dict[NodeId, float] = {}
        self._transfers: deque[tuple[float, NodeId]] = deque()
        """Time and target of the transfers that this member has begun within `WINDOW_S`."""
        self._reasons: deque[tuple[int, Reason] | None] = deque(maxlen=LASTING_POLLS)
        """The term and the reason for a transfer at each of the last polls."""

    def poll(self, now_s: float, links: Mapping[NodeId, Distance], reports: Mapping[NodeId, Candidacy]) -> None:
        """Record the links that work, and the last report of each peer. Call it once a second."""
        self._now_s = now_s
        current = {node: (now_s, one) for node, one in reports.items() if node in links}
        self._reports = {node: one for node, one in self._reports.items() if now_s - one[0] < WINDOW_S} | current
        self._fit_since = {
            node: max(self._fit_since.get(node, now_s), now_s - links[node].steady_s)
            for node, (_, one) in current.items()
            if not one.declines
        }
        while self._transfers and now_s - self._transfers[0][0] >= WINDOW_S:
            self._transfers.popleft()
        self.own = self._candidacy(links)

    def _candidacy(self, links: Mapping[NodeId, Distance]) -> Candidacy:
        membership, own = self._raft.membership, self._raft.node_id
        is_leader = self._raft.role is RoleName.LEADER
        trusted = {node: one for node, one in links.items() if is_leader or one.steady_s >= STEADY_S}
        return Candidacy(
            priority=self.own.priority,
            quorum_s_min=to_quorum({node: one.round_trip_s_min for node, one in links.items()}, membership, own),
            quorum_s_max=to_quorum({node: one.round_trip_s_max for node, one in trusted.items()}, membership, own),
            reached=sorted(membership.voters & {own, *trusted}),
            transfers=[target for _, target in self._transfers],
        )

    def decide(self, current: Collection[NodeId], *, is_chosen: bool) -> Move | None:
        """Return the transfer that the leader must begin now, and count it. Call it after each `poll` of a leader.

        `current` are the followers that are healthy and have caught up.
        """
        move = better_leader(self.own, self._candidates(current), is_chosen=is_chosen)
        self._reasons.append(None if move is None else (self._raft.term, move.reason))
        if move is None or self._reasons.count(self._reasons[-1]) < LASTING_POLLS:
            return None
        self._reasons.clear()
        self._transfers.append((self._now_s, move.target))
        self._fit_since[move.target] = self._now_s
        return move

    @property
    def has_transfers(self) -> bool:
        """Whether a transfer that this member has begun still counts against its target."""
        return bool(self._transfers)

    def forget_transfers(self) -> None:
        """Stop counting the transfers so far against their targets."""
        self._transfers.clear()

    def successor(self, current: Collection[NodeId]) -> NodeId:
        """Return the voter that is best suited to follow a leader that steps down; 0 if all are equally good.

        Its links need not have worked for `STEADY_S`: in a rolling restart, the only such voter might be distant.
        """
        rivals = {self._raft.node_id: self.own, **self._candidates(current)}

        def better_count(one: Candidacy) -> int:
            moves = (better_leader(one, {node: rival}) for node, rival in rivals.items())
            return sum(move is not None and move.reason is not Reason.REACH for move in moves)

        voters = self._raft.membership.voters.intersection(current)
        counts = {node: better_count(one) for node, (_, one) in self._reports.items() if node in voters}
        if len(set(counts.values())) < 2:
            return NO_NODE
        return min(counts, key=lambda node: (counts[node], node not in rivals, node))

    def _candidates(self, current: Collection[NodeId]) -> dict[NodeId, Candidacy]:
        membership = self._raft.membership
        if membership.is_joint:
            return {}
        reports = {node: one for node, (_, one) in self._reports.items()}
        transfers = Counter(target for one in (self.own, *reports.values()) for target in one.transfers)
        return {
            node: reports[node]
            for node, since in self._fit_since.items()
            if node in current and node in membership.voters and reports[node].quorum_s_max < math.inf
            if self._now_s - since >= WAITS_S[min(transfers[node], len(WAITS_S) - 1)]
        }
