"""Combines the limits and flags of the voters, so that no single member decides for the cluster.

Every member sends its *profile* to its peers when it connects, and then once a second: its quota, its memory, the room
on its disk, its flags for compaction and other maintenance, and its wall clock. The leader acts on the values that a
quorum of the voters supports. Members without a vote do not count, and a voter that is down counts with its last
profile.

Profiles are not in the log, so they need no cluster version.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import inf

from raftkv.config import ServerConfig
from raftkv.pb.peer_pb2 import Profile
from raftkv.raft import Raft
from raftkv.raft.quorum import quorum_value
from raftkv.raft.types import NodeId

Field = Callable[[Profile], float]

LIMITED_RETENTION_S = 3600.0
"""The retention of `--limit-history`, unless another flag sets one."""


def profile_of(config: ServerConfig) -> Profile:
    """Return the part of a profile that follows from the flags."""
    has_retention = bool(config.auto_compaction_s or config.auto_compaction_revisions or config.keeps_history)
    retention_s = LIMITED_RETENTION_S if config.limit_history and not has_retention else config.auto_compaction_s or inf
    return Profile(
        quota_bytes=config.quota_backend_bytes,
        retention_s=inf if config.auto_compaction_revisions else retention_s,
        retention_revisions=config.auto_compaction_revisions or inf,
        limits_history=config.limit_history or not config.keeps_history,
        has_retention=has_retention,
        corrupt_check_s=config.corrupt_check_time_s or inf,
        voters=config.voters or 0,
        version_wait_s=config.cluster_version_wait_s,
    )


class Profiles:
    """The profiles that one member has. `peers` returns the last profile of each peer that has sent one."""

    def __init__(
        self, raft: Raft, *, own: Callable[[], Profile], peers: Callable[[], Mapping[NodeId, Profile]]
    ) -> None:
        self._raft = raft
        self.own = own
        self.peers = peers

    def reached(self, field: Field, *, unknown: Callable[[list[float]], float] = max) -> float:
        """Return the highest value that a quorum has or exceeds, such as the second largest quota of three.

        `unknown` returns the value of a voter without a profile, given those of the other voters.
        """
        profiles = {**self.peers(), self._raft.node_id: self.own()}
        values = {node: field(profile) for node, profile in profiles.items()}
        found = quorum_value(self._raft.membership, values, unknown=unknown)
        return values[self._raft.node_id] if found is None else found

    def agreed(self, field: Field) -> float:
        """Return this member's value, unless a quorum has higher ones, or a quorum has lower ones. The nearest of their
        values counts then. A voter without a profile counts with the highest value, which must be the cautious one.
        """
        at_most = -self.reached(lambda one: -field(one), unknown=min)
        return max(self.reached(field), min(field(self.own()), at_most))
