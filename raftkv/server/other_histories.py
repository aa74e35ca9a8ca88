"""The nodes that serve a diverged log (another *history*) under this cluster's ID, for `raftkv doctor` and the metrics.

They need not be members. After `--force-new-cluster`, the new cluster learns of the members that it has removed only
from their calls. Anyone who can connect to the peer port can make such a call, so nothing here stops a node.
"""

from __future__ import annotations

from typing import Final

from raftkv.diagnosis.drill_result import printable
from raftkv.pb import peer_pb2, report_pb2
from raftkv.raft.types import NodeId

KEPT_S: Final = 5.0
"""Time for which a node is reported after its last call or response. A node calls a missing peer once a second."""
NODES_MAX: Final = 16
"""Further nodes are not reported."""
TEXT_CHARACTERS_MAX: Final = 200


class OtherHistories:
    """Times are those of the event loop's clock."""

    def __init__(self) -> None:
        self._found: dict[NodeId, tuple[float, report_pb2.OtherHistory]] = {}

    def add(self, roster: peer_pb2.Roster, reason: str, now: float) -> None:
        """Record the sender of a member table (`roster`), whose history differs for this reason."""
        self._expire(now)
        if roster.sender not in self._found and len(self._found) >= NODES_MAX:
            return
        other = report_pb2.OtherHistory(member=roster.sender, reason=reason)
        if sender := next((one for one in roster.table.members if one.ID == roster.sender), None):
            other.name = _printable(sender.name)
            other.peer_urls = _printable(",".join(sender.peerURLs))
        self._found[roster.sender] = (now, other)

    def current(self, now: float) -> list[report_pb2.OtherHistory]:
        self._expire(now)
        return [other for _, other in self._found.values()]

    def _expire(self, now: float) -> None:
        self._found = {node: (at, other) for node, (at, other) in self._found.items() if now - at < KEPT_S}


def _printable(text: str) -> str:
    return printable(text[:TEXT_CHARACTERS_MAX])
