"""Finds a replaced leader that cannot learn of its successor, because old messages fill its link.

It counts these messages as signs of life, so its clients' requests would wait until the last one has arrived. Its
peers therefore reset their connections to it, which empties the queues.
"""

from __future__ import annotations

import math
from typing import Final

from raftkv.node.health.peer_table import PeerTable
from raftkv.raft import Raft
from raftkv.raft.quorum import has_quorum
from raftkv.raft.types import NodeId

TERM_REPORT_S: Final = 0.3
"""Time in which a running member reports a new term, in addition to its round trip."""


class FormerLeaders:
    """The replaced leaders that have not reported a later term yet."""

    def __init__(self, raft: Raft, peers: PeerTable) -> None:
        self._raft = raft
        self._peers = peers
        self._left_s: dict[NodeId, float] = {}

    @property
    def is_waiting(self) -> bool:
        return bool(self._left_s)

    def replaced(self, node: NodeId) -> None:
        self._left_s[node] = math.inf

    def sign_of_life(self, node: NodeId) -> None:
        """Start the time limit. A paused leader needs none, because it reads everything at once when it continues."""
        if self._left_s.get(node) == math.inf:
            self._left_s[node] = TERM_REPORT_S + self._peers[node].lasting_round_trip_s

    def tick(self, passed_s: float) -> list[NodeId]:
        """Return the peers whose connections should be reset: each once, and only if a quorum does not need it."""
        raft, found = self._raft, []
        for node in list(self._left_s):
            informed = {raft.node_id, *(one.node for one in self._peers.conditions() if one.term >= raft.term)}
            self._left_s[node] -= passed_s
            if node in informed or node == raft.leader or self._peers[node].condition is None:
                del self._left_s[node]
            elif self._left_s[node] < 0 and raft.membership.voters and has_quorum(raft.membership, informed):
                del self._left_s[node]
                found.append(node)
        return found
