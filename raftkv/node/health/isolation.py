"""Decides whether this member is *isolated*: it has lost contact, and the others might continue without it.

The Raft core finds out that a node is cut off (`raftkv.raft.connectivity`), and its requests then fail. But a watch
would only fall silent, and a client that waits for a lock there would block all clients behind it. An isolated member
therefore stands aside (`serving`), which ends its streams. If so many processes have ended that the others cannot have
a quorum, no member would be better, and the streams stay.

The core counts in its own election timeouts. If those of a quorum are much shorter, silence alone decides.
"""

from __future__ import annotations

from collections.abc import Callable

from raftkv.node.health.serving import PATIENCE_S, WAIT_RATIO
from raftkv.raft import Raft
from raftkv.raft.quorum import has_quorum, is_half, quorum_value
from raftkv.raft.types import NodeId
from raftkv.transport.events import PeerCondition, PeerConnected, PeerDead, PeerEvent, PeerProgress


class Isolation:
    """Watches the contact to the leader and to a quorum. `timeout_s` is the configured election timeout."""

    def __init__(self, raft: Raft, *, timeout_s: float, has_tie_breaker: Callable[[], bool]) -> None:
        self._raft = raft
        self._has_tie_breaker = has_tie_breaker
        self._timeouts_s = {raft.node_id: timeout_s}
        """The last report of each member. It stays when the connection is lost."""
        self._now_s = self._cut_off_s = 0.0
        self._needed_at = 0.0
        """When the others last had no quorum without this member. After their return, they need time to make contact."""
        self._senders: set[NodeId] = set()
        """The peers from which something has arrived since the last tick."""
        self._received_at: dict[NodeId, float] = {}
        self._dead: set[NodeId] = set()

    def received(self, node: NodeId) -> None:
        self._senders.add(node)

    def handle(self, event: PeerEvent) -> None:
        match event:
            case PeerCondition(node):
                self._timeouts_s[node] = event.wait_s
                self.received(node)
            case PeerProgress(node):
                self.received(node)
            case PeerConnected(node):
                self._dead.discard(node)
            case PeerDead(node):
                self._dead.add(node)

    def tick(self, passed_s: float) -> bool:
        """Advance the time, and return whether this member is isolated."""
        self._now_s += passed_s
        self._cut_off_s = self._cut_off_s + passed_s if self._raft.is_cut_off else 0.0
        is_silent = self._timeouts_s[self._raft.node_id] > PATIENCE_S and self._measure_silence()
        if (is_silent or self._cut_off_s) and not self._might_others_serve():
            self._needed_at = self._now_s
        return (is_silent or self._cut_off_s > PATIENCE_S) and self._now_s - self._needed_at > PATIENCE_S

    def _measure_silence(self) -> bool:
        """Return whether the leader and a quorum have been silent for longer than a quorum would wait."""
        raft, received_at = self._raft, self._received_at
        received_at.update(dict.fromkeys(self._senders, self._now_s))
        self._senders.clear()
        quorum_at = quorum_value(raft.membership, received_at | {raft.node_id: self._now_s}, unknown=min) or 0.0
        silent_s = self._now_s - max(quorum_at, received_at.get(raft.leader, 0.0))
        if silent_s <= PATIENCE_S:
            return False
        usual_s = quorum_value(raft.membership, self._timeouts_s, unknown=max)
        return usual_s is not None and WAIT_RATIO * usual_s < min(silent_s, self._timeouts_s[raft.node_id])

    def _might_others_serve(self) -> bool:
        raft, membership = self._raft, self._raft.membership
        if not membership.voters:  # This member is joining.
            return True
        others = set(membership.members) - self._dead - {raft.node_id}
        return has_quorum(membership, others) or (is_half(membership, others) and self._has_tie_breaker())
