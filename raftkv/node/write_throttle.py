"""Slows down the writes of this node's clients while a member applies entries more slowly than they are committed.

    speed     bytes that this node applies per second of work, including database commits and compaction
    backlog   bytes that are committed but not applied, divided by the speed: the wait of a read, in seconds

    limit / speed
        2 ┤╲
        1 ┤  ╲
          ┤   ╲───────┬─────  for the backlog of another member: never below `HELP_SHARE`
        0 ┼───┬───────┴─────  for this node's own backlog: 0 from `OWN_BACKLOG_MAX_S` on
           target

Raft waits for a quorum to store an entry, but for no member to apply it. Without pacing, the backlog has no limit.

Each member tells the others its backlog, and the lowest limit counts. The limit is for the whole cluster, so a node uses
its recent share of it. Without a backlog above the target there is no limit, and nothing is sent.

A member that returns after a failure therefore catches up under any load. While a voter waits for a snapshot, the leader
reports a backlog in its name. Slowing down for another member is called *help*. A broken member cannot slow the cluster
for long: it reports no backlog while it applies nothing, or if its backlog has not shrunk although the others have
slowed down. It is then *left behind*, and accepts only as many entries as fit into `LEFT_BEHIND_BYTES_MAX`.

A minority that is much slower than this node, or that keeps restarting, gets no help at all (`stragglers`). Waiting for
it can cost half of the full rate.

Pacing only delays proposals. It changes neither the log nor any result, so it cannot affect safety.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Final

from raftkv.node.health.health import Severity
from raftkv.node.health.peer_table import PeerTable
from raftkv.node.recent import RecentRatio
from raftkv.raft import Raft
from raftkv.raft.progress import ProgressState
from raftkv.raft.quorum import has_quorum
from raftkv.raft.status import FollowerStatus
from raftkv.raft.types import NO_NODE, NodeId

OWN_TARGET_S: Final = 0.03
"""Backlog of this node at which the limit equals its speed."""
PEER_TARGET_S: Final = 0.1
"""The same for another member. It is longer, because reports arrive late, and every database commit causes a backlog."""
OWN_BACKLOG_MAX_S: Final = 2 * PEER_TARGET_S
"""Backlog at which this node's writes stop. With a lower value, the clients of the slowest member would get nothing
before the other members have slowed down.
"""
HELP_SHARE: Final = 0.3
"""Lowest limit for the sake of another member, as a share of the speed."""
SNAPSHOT_HELP_S: Final = 60.0
"""Maximum time for which writes are slowed down for a follower's snapshots, once per connection."""
SLOW_SNAPSHOT_S: Final = 0.3
"""This help pauses for so long after each report that the follower takes its snapshot slowly."""
BACKLOG_BYTES_MIN: Final = 64 << 10
"""Fewer bytes are no backlog, because they are applied in one step (`applier.PART_BYTES`)."""
SPEED_BYTES_MIN: Final = 256 << 10
"""Lowest assumed speed. A single slow command, such as the deletion of a large range, says little about the next."""
BURST_S: Final = 0.05
"""Unused allowance is kept for this time. One large request can overdraw the allowance by the same time at full speed."""
SILENT_S: Final = 1.0
"""A member is not waited for if it has applied nothing for this time, or if its last report is older."""
RECENT_S: Final = 2.0
"""Time over which `WriteThrottle.slowed_shares` is averaged."""
SHARE_MIN: Final = 1e-4
FAR_BEHIND_S: Final = 1.0
PROGRESS_CHECK_S: Final = 15.0
"""A backlog above `FAR_BEHIND_S` is measured at this interval. If it has not shrunk, the member is left behind."""
LEFT_BEHIND_BYTES_MAX: Final = 64 << 20
WAITING_BYTES_MAX: Final = 256 << 20
"""A member that is catching up holds at most this much of the log in memory, however much it has missed."""
SLOWER_SHARE: Final = 0.5
"""A member that applies entries at less than this share of this node's speed is a straggler."""
LOSSES_WINDOW_S: Final = 30.0
"""So is a member whose connection has ended `peer_table.LOSSES_KEPT` times within this time."""


class WriteThrottle:
    """Computes how many bytes this node may propose. Call `update` regularly, with the time of a monotonic clock.

    Attributes:
        allowance_bytes: how much may be proposed now; infinite while there is no limit.
        backlog_s: this node's own backlog.
        is_full: whether this node must ignore new entries, so that its memory stays bounded. The leader repeats them.
        slowed_by: the member whose backlog has caused the limit; 0 while there is none.
        slowed_s: for how long writes have waited for the limit since the start, by the member that was the reason.
        slowed_shares: the same, as a share of the last few seconds.
    """

    def __init__(self, node: NodeId, now_s: float) -> None:
        self._node = node
        self._now_s = self._applied_at = now_s
        self._speed = RecentRatio(1.0)
        self._own_share = RecentRatio(1.0)
        """The share of the applied bytes that this node has proposed."""
        self.slowed_shares: dict[NodeId, float] = {}
        self._backlogs_s: Collection[tuple[NodeId, float]] = ()
        self._measure_at = math.inf
        self._measured_bytes = math.inf
        self._measured_entries = self._ignored_entries = 0
        self._is_too_slow = False
        self.allowance_bytes = math.inf
        self.backlog_s = 0.0
        self.is_full = False
        self.slowed_by: NodeId = NO_NODE
        self.slowed_s: defaultdict[NodeId, float] = defaultdict(float)

    def applied(self, size_bytes: int, took_s: float) -> None:
        self._speed.amount += size_bytes
        self._speed.per += took_s
        self._own_share.per += size_bytes
        self._applied_at = self._now_s

    def proposed(self, size_bytes: int) -> None:
        self._own_share.amount += size_bytes
        self.allowance_bytes -= size_bytes

    def ignored(self, lacking_count: int) -> None:
        """Record that this node has ignored new entries, and how many committed entries it lacks."""
        self._ignored_entries = lacking_count

    def help(self, backlogs_s: Collection[tuple[NodeId, float]]) -> None:
        """Set the other members for which writes are slowed down, with their backlogs."""
        self._backlogs_s = backlogs_s

    @property
    def speed(self) -> float:
        return max(self._speed.value, SPEED_BYTES_MIN)

    @property
    def is_left_behind(self) -> bool:
        """Whether this node has a backlog for which the other members should not wait."""
        return self._is_too_slow or self._now_s - self._applied_at > SILENT_S

    @property
    def is_catching_up(self) -> bool:
        """Whether this node has a long backlog, and is applying it."""
        return self.backlog_s > PEER_TARGET_S and self._now_s - self._applied_at <= SILENT_S

    @property
    def reported_backlog_s(self) -> float:
        """The backlog to report to the other members."""
        return self.backlog_s if self.backlog_s > PEER_TARGET_S and not self.is_left_behind else 0.0

    def update(self, now_s: float, *, waiting_bytes: int, members: int, has_queued: bool) -> None:
        """Compute the backlog and the allowance.

        Args:
            now_s: the current time.
            waiting_bytes: size of the entries that are committed but not applied.
            members: number of members of the cluster.
            has_queued: whether writes of this node's clients have waited since the previous tick.
        """
        passed_s, self._now_s = now_s - self._now_s, now_s
        is_held = has_queued and self.allowance_bytes <= 0
        self._count_time(passed_s, is_held=is_held)
        speed = self.speed
        has_backlog = waiting_bytes > BACKLOG_BYTES_MIN and self._speed.per > 0
        self.backlog_s = waiting_bytes / speed if has_backlog else 0.0
        self._watch_progress(waiting_bytes)
        self.is_full = waiting_bytes > (LEFT_BEHIND_BYTES_MAX if self.is_left_behind else WAITING_BYTES_MAX)
        factor, member = self._lowest_factor()
        if factor < 1:
            self.slowed_by = member
        elif not (has_queued and self.slowed_by):
            # The limit ends only when the queue is empty, because a long queue would cause the next backlog at once.
            self.slowed_by, self.allowance_bytes = NO_NODE, math.inf
            return
        limit = speed * factor * min(1.0, max(self._own_share.value, 1 / max(1, members)))
        left = 0.0 if self.allowance_bytes == math.inf else max(self.allowance_bytes, -speed * BURST_S)
        self.allowance_bytes = min(left + limit * passed_s, limit * max(BURST_S, passed_s))

    def _count_time(self, passed_s: float, *, is_held: bool) -> None:
        self._speed.fade(self._now_s)
        self._own_share.fade(self._now_s)
        weight = math.exp(-passed_s / RECENT_S)
        shares = {node: share * weight for node, share in self.slowed_shares.items() if share > SHARE_MIN}
        if is_held:
            shares[self.slowed_by] = shares.get(self.slowed_by, 0.0) + 1 - weight
            self.slowed_s[self.slowed_by] += passed_s
        self.slowed_shares = shares

    def _watch_progress(self, waiting_bytes: int) -> None:
        """Decide whether this node is left behind."""
        if not self.backlog_s:
            self._applied_at = self._now_s
        if self.backlog_s <= (PEER_TARGET_S if self._is_too_slow else FAR_BEHIND_S):
            self._is_too_slow, self._measure_at, self._measured_bytes = False, self._now_s + PROGRESS_CHECK_S, math.inf
        elif self._now_s >= self._measure_at:
            # The first measurement always passes, because a returning member is still receiving what it has missed.
            has_received = self._ignored_entries < self._measured_entries
            self._is_too_slow |= waiting_bytes >= self._measured_bytes and not has_received
            self._measure_at, self._measured_bytes = self._now_s + PROGRESS_CHECK_S, waiting_bytes
            self._measured_entries = self._ignored_entries

    def _lowest_factor(self) -> tuple[float, NodeId]:
        """Return the limit as a multiple of the speed, and the member that is the reason."""
        own = max(HELP_SHARE, 2 - self.backlog_s / OWN_TARGET_S) if self.backlog_s < OWN_BACKLOG_MAX_S else 0.0
        lowest = (own, self._node)
        for member, backlog_s in self._backlogs_s:
            factor = max(HELP_SHARE, 2 - backlog_s / PEER_TARGET_S)
            lowest = lowest if lowest[0] < factor else (factor, member)
        return lowest


def stragglers(raft: Raft, peers: PeerTable, now_s: float, own_speed: float) -> set[NodeId]:
    """Return the peers that would fall behind again as soon as they had caught up, so that helping them would never end.

    There are none if a quorum needs some of them. The leader never is one.
    """
    connected = peers.connected()
    slow = {one.node for one in peers.conditions() if 0 < one.speed < SLOWER_SHARE * own_speed}
    restarting = {node for node, peer in connected.items() if now_s - peer.lost_at[0] < LOSSES_WINDOW_S}
    nodes = (slow | restarting) - {raft.leader}
    others = {raft.node_id, *connected} - nodes
    return nodes if raft.membership.voters and has_quorum(raft.membership, others) else set()


class SnapshotWaits:
    """The followers that wait for a snapshot from this node. They cannot report a backlog, because they have no entries.

    Without slower writes, the log would grow faster during the transfer than the follower could apply it afterwards.
    """

    def __init__(self, raft: Raft, peers: PeerTable) -> None:
        self._raft = raft
        self._since: dict[NodeId, float] = {}
        self._helped: dict[NodeId, float] = {}
        """The stream of each peer on which no new help begins, identified by the end of the previous one."""
        self._peers = peers

    def began(self, node: NodeId, now_s: float) -> None:
        if self._has_new_stream(node):
            self._helped[node] = self._peers[node].lost_at[-1]
            self._since[node] = now_s

    def reached(self, node: NodeId, commit_index: int) -> None:
        """A member that is within the log now, and later needs a snapshot on the same connection, is too slow to help."""
        if commit_index >= self._raft.first_index and self._has_new_stream(node):
            self._helped[node] = self._peers[node].lost_at[-1]
            self._since.pop(node, None)

    def _has_new_stream(self, node: NodeId) -> bool:
        return self._helped.get(node) != self._peers[node].lost_at[-1]

    def waiting(self, now_s: float, unhelped: Callable[[], Collection[NodeId]] = tuple) -> NodeId:
        """Return a follower for which writes should be slowed down; 0 if there is none."""
        followers = self._raft.status().followers if self._since else {}
        for node, since_s in list(self._since.items()):
            follower = None if self._has_new_stream(node) else followers.get(node)
            is_slow = now_s - self._peers[node].slow_snapshot_at < SLOW_SNAPSHOT_S
            if follower is None or follower.state is ProgressState.REPLICATE or now_s - since_s > SNAPSHOT_HELP_S:
                del self._since[node]
            elif _deserves_help(follower) and not is_slow and node not in unhelped():
                return node
        return NO_NODE


def _deserves_help(follower: FollowerStatus) -> bool:
    """A member without a vote never delays the voters. A stalled disk or apply thread is normal only while a snapshot
    is installed.
    """
    is_sick = follower.state is ProgressState.SNAPSHOT and (follower.severity or 0) >= Severity.STUCK
    return follower.recent_active and not follower.is_learner and not is_sick
