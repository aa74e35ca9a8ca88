"""The current state of one node, for operators, dashboards and tests. The core itself does not use it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from raftkv.raft.progress import ProgressState
from raftkv.raft.ready import RoleName
from raftkv.raft.types import Membership, NodeId


@dataclass(frozen=True, slots=True)
class FollowerStatus:
    """The leader's record of one follower."""

    match_index: int
    next_index: int
    state: ProgressState
    recent_active: bool
    """Whether the leader has received a response from this follower within the last election timeout."""
    in_flight_count: int
    is_learner: bool
    severity: int | None = None
    """How unhealthy the follower is; None if it has not reported this in the current term."""
    last_contact_tick: int = 0
    """The leader's tick count at the time of the follower's last response."""


@dataclass(frozen=True, slots=True)
class RaftStatus:
    node_id: NodeId
    term: int
    vote: NodeId
    role: RoleName
    leader: NodeId
    first_index: int
    last_index: int
    commit_index: int
    applied_index: int
    saved_index: int
    log_bytes: int
    membership: Membership
    saves_in_flight: int
    severity: int = 0
    """How unhealthy this node is; see `Raft.set_severity`."""
    is_cut_off: bool = False
    transfer_target: NodeId = 0
    """If this node is the leader and is transferring its leadership, the ID of the next leader; otherwise 0."""
    uncommitted_bytes: int = 0
    """Size of all uncommitted entries; 0 if this node is not the leader."""
    followers: Mapping[NodeId, FollowerStatus] = field(default_factory=dict)
    """On the leader, information about each follower, in ascending order of node IDs; empty on other nodes."""
