"""Exchanges the load of busy members, so that a leader can tell a busy cluster from a fault of its own.

Equally loaded members cross the limits of their watchdogs (the checks for stalls in `health`) at different moments. If
each of these moments moved the leadership, the load would cause elections without making anything better. A member
therefore reports its *strain*: its longest recent stall, as a multiple of the watchdog's limit. A leader tells the Raft
core that it is unhealthy only if its own stall is `STRAIN_RATIO` times as long as that of a follower.

Followers without stalls report nothing, so a leader whose disk hangs beside them is replaced as soon as its watchdog
fires. The same report carries the backlog (the time to apply the waiting entries) for `raftkv.node.write_throttle`.
"""

from __future__ import annotations

import math
from typing import Final

from raftkv.node.health.health import Severity
from raftkv.node.health.peer_table import PeerTable
from raftkv.raft import Raft, RoleName
from raftkv.raft.types import NO_NODE, NodeId
from raftkv.transport.events import PeerLoad

STRAIN_RATIO: Final = 3.0
REPORT_EVERY_S: Final = 0.05
"""Minimum interval between two reports."""


class PeerLoads:
    """Decides when this node reports its load, and compares its strain with that of its peers."""

    def __init__(self, raft: Raft, peers: PeerTable) -> None:
        self._raft = raft
        self._peers = peers
        self._sent = (0.0, 0.0, 0.0, False)
        self._sent_at = -math.inf
        self._is_due = False

    def report(
        self,
        now_s: float,
        *,
        backlog_s: float,
        strain: float,
        member: NodeId = NO_NODE,
        applying_s: float = 0.0,
        is_handing_over: bool = False,
    ) -> PeerLoad | None:
        """Return this node's load if it has changed. A backlog is also repeated, because its reports expire.

        `PeerLoad` describes the arguments.
        """
        strain = strain if strain * STRAIN_RATIO > 1 else 0.0
        load = (backlog_s, strain, applying_s, is_handing_over)
        if (load != self._sent or backlog_s or self._is_due) and now_s - self._sent_at >= REPORT_EVERY_S:
            self._sent, self._sent_at, self._is_due = load, now_s, False
            return PeerLoad(self._raft.node_id, backlog_s, strain, member, applying_s, is_handing_over)
        return None

    def repeat(self) -> None:
        """Report again, for a peer that has a new stream."""
        self._is_due = any(self._sent)

    def severity_for_raft(self, severity: Severity, strain: float) -> int:
        """Return the severity (the degree of bad health) to pass to the Raft core, given this node's health and its
        strain at this moment.
        """
        raft = self._raft
        if raft.role is not RoleName.LEADER or severity <= raft.severity or severity is Severity.FULL:
            return severity
        strains = [
            self._peers[node].strain
            for node, follower in raft.status().followers.items()
            if follower.recent_active and not follower.is_learner
        ]
        return severity if strain > max(1.0, STRAIN_RATIO * min(strains, default=0.0)) else raft.severity
