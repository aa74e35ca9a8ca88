"""Measures by how many seconds each member is behind, for `raftkv.raft.lag`.

    committed ──── the leader measures ────► stored by the member ──── the member reports ────► applied

Each part is the age of the oldest committed entry that has not passed it, by the clock of one host. Both begin at
the commit, so the longer one counts.
"""

from __future__ import annotations

from raftkv.node.health.entry_ages import STEP_S, EntryAges
from raftkv.node.health.peer_table import PeerTable
from raftkv.raft import Raft, RoleName
from raftkv.raft.lag import LAG_MAX_S, Lag
from raftkv.raft.progress import ProgressState
from raftkv.raft.types import NodeId


class Lags:
    """Records when entries were committed. Call `tick` regularly, with the time of a monotonic clock.

    Attributes:
        applying_s: for how long committed entries wait to be applied on this node; 0 up to `STEP_S`, so that a
            healthy member reports nothing.
    """

    def __init__(self, raft: Raft, peers: PeerTable, now_s: float) -> None:
        self._raft = raft
        self._commits = EntryAges(raft.commit_index, now_s)
        self._term, self._index_before_term = raft.term, raft.commit_index
        self._peers = peers
        self.applying_s = 0.0

    def tick(self, now_s: float, *, backlog_s: float) -> None:
        """`backlog_s` is the time to apply the waiting entries, as `write_throttle` estimates it. It shows a long wait
        early, when many entries arrive at once.
        """
        if self._raft.term != self._term:
            self._term, self._index_before_term = self._raft.term, self._commits.last_index
        self._commits.tick(self._raft.commit_index, now_s)
        waited_s = self._commits.age_after(self._raft.applied_index)
        self.applying_s = round(max(waited_s, backlog_s), 1) if waited_s > STEP_S else 0.0

    def measured(self) -> dict[NodeId, Lag]:
        """Return the lag of every member, including this node; nothing unless it is the leader."""
        status = self._raft.status()
        if status.role is not RoleName.LEADER:
            return {}
        totals_s = {node: self._total_s(node, one.match_index) for node, one in status.followers.items()}
        voters = [node for node, one in status.followers.items() if one.recent_active and not one.is_learner]
        fastest_s = min([self.applying_s, *(totals_s[node] for node in voters)])
        lags = {status.node_id: Lag(seconds=self.applying_s - fastest_s)}
        for node, one in status.followers.items():
            seconds = max(0.0, totals_s[node] - fastest_s)
            # Entries from before this node's start might be much older than they seem.
            is_known = one.match_index >= max(1, self._commits.first_index) or seconds > LAG_MAX_S
            lags[node] = Lag(
                entries=max(0, status.commit_index - one.match_index),
                seconds=seconds if is_known else None,
                needs_snapshot=one.state is ProgressState.SNAPSHOT,
            )
        return lags

    def _total_s(self, node: NodeId, match_index: int) -> float:
        if not match_index:  # It has confirmed nothing since the election, but might have all earlier entries.
            match_index = self._index_before_term if self._term == self._raft.term else self._raft.commit_index
        storing_s = max(0.0, self._commits.age_after(match_index) - self._peers[node].lasting_round_trip_s)
        return max(storing_s, self._peers[node].applying_s)
