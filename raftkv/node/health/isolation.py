"""Finds out for how long this member has been cut off, and whether it is *isolated*: the others might serve without it.

A watch at an isolated member would only fall silent, and a client that waits for a lock there would block all clients
behind it. Its streams must therefore end (`serving`). If so many processes have ended that the others cannot have a
quorum, no member would be better, and the streams stay.

The Raft core detects a partition (`raftkv.raft.connectivity`), but counts in its own election timeouts. If those of a
quorum are much shorter, silence alone decides.
"""

from __future__ import annotations

from collections.abc import Callable

from raftkv.node.health.peer_table import PeerTable
from raftkv.node.health.serving import ISOLATED, NO_IMPAIRMENT, NO_QUORUM, Impairment
from raftkv.node.health.waits import TOLERATED_WAIT_S, WAIT_RATIO
from raftkv.raft import Raft
from raftkv.raft.quorum import has_quorum, is_half, quorum_value


class Isolation:
    """Watches the contact to the leader and to a quorum. `timeout_s` is the configured election timeout.

    With a tie-breaker (`raftkv.raft.tie_breaker`), half of the voters can serve.
    """

    def __init__(self, raft: Raft, peers: PeerTable, *, timeout_s: float, has_tie_breaker: Callable[[], bool]) -> None:
        self._raft = raft
        self._peers = peers
        self._timeout_s = timeout_s
        self._has_tie_breaker = has_tie_breaker
        self._now_s = self._cut_off_s = 0.0
        self._needed_at = 0.0
        """When the others last had no quorum without this member. After their return, they need time to make contact."""

    def tick(self, passed_s: float) -> Impairment:
        self._now_s += passed_s
        is_cut_off = self._raft.is_cut_off or (self._cut_off_s > 0 and self._is_still_alone())
        self._cut_off_s = self._cut_off_s + passed_s if is_cut_off else 0.0
        # The core needs more than an election timeout to detect a partition.
        waited_s = max(self._cut_off_s and self._cut_off_s + min(self._timeout_s, TOLERATED_WAIT_S), self._silence_s())
        if not waited_s:
            return NO_IMPAIRMENT
        if not self._might_others_serve():
            self._needed_at = self._now_s
        if min(waited_s, self._now_s - self._needed_at) > TOLERATED_WAIT_S:
            return Impairment(ISOLATED, waited_s)
        return Impairment(NO_QUORUM, waited_s) if self._cut_off_s else NO_IMPAIRMENT

    def _is_still_alone(self) -> bool:
        """The core counts a received snapshot as a new contact, although a slow disk might have held it since before the
        partition.
        """
        raft = self._raft
        if raft.leader == raft.node_id:
            return False
        silences_s = (self._peers[node].silent_s for node in (raft.leader, *raft.membership.members))
        return min((one for one in silences_s if one is not None), default=0.0) > TOLERATED_WAIT_S

    def _silence_s(self) -> float:
        """Return for how long the leader and a quorum have been silent; 0 unless a quorum would have stopped waiting."""
        if self._timeout_s <= TOLERATED_WAIT_S:
            return 0.0
        raft = self._raft
        peers = [(node, self._peers[node]) for node in raft.membership.members]
        received_at = {node: self._now_s - peer.silent_s for node, peer in peers if peer.silent_s is not None}
        quorum_at = quorum_value(raft.membership, received_at | {raft.node_id: self._now_s}, unknown=min) or 0.0
        silent_s = self._now_s - max(quorum_at, received_at.get(raft.leader, 0.0))
        if silent_s <= TOLERATED_WAIT_S:
            return 0.0
        # A follower reports its election timeout as its `wait_s`.
        timeouts_s = {node: peer.wait_s for node, peer in peers if peer.wait_s is not None}
        usual_s = quorum_value(raft.membership, timeouts_s | {raft.node_id: self._timeout_s}, unknown=max)
        return silent_s if usual_s is not None and WAIT_RATIO * usual_s < min(silent_s, self._timeout_s) else 0.0

    def _might_others_serve(self) -> bool:
        raft, membership = self._raft, self._raft.membership
        if not membership.voters:  # This member is joining.
            return True
        others = {node for node in membership.members if node != raft.node_id and not self._peers[node].is_dead}
        return has_quorum(membership, others) or (is_half(membership, others) and self._has_tie_breaker())
