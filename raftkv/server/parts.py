"""The parts of a node from which its services and background tasks are built."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from raftkv.config import ServerConfig
from raftkv.node import Node
from raftkv.node.health.watchdogs import DiskSpace
from raftkv.node.membership.members import Members
from raftkv.node.membership.voter_keeper import VoterKeeper
from raftkv.pb import store_pb2
from raftkv.server.background.leader_keeper import LeaderKeeper
from raftkv.server.background.tie_breaker import TieBreakerKeeper
from raftkv.server.background.versions import ClusterVersion
from raftkv.server.drill_faults import DrillFaults
from raftkv.server.lineage_guard import LineageGuard
from raftkv.server.profiles import Profiles
from raftkv.server.space.capacity import Capacity
from raftkv.state.machine import StateMachine
from raftkv.storage import WalWriter
from raftkv.storage.fingerprint import Fingerprint
from raftkv.system.disk import PinnedDirectory
from raftkv.transport import PeerTransport


@dataclass(frozen=True, kw_only=True)
class Start:
    """The findings of `raftkv.startup` about this start.

    Attributes:
        is_new: whether this process has created the data directory.
        data_lost: why this member returns as a new member; empty if it does not.
        former_members_s: time to wait for a call from a member of an earlier cluster, before clients are served.
        listened_urls: the member's peer URLs that lead to this node.
        publishes_peer_urls: whether the cluster's only member writes its new peer URLs to the member table.
        tie_breaker: address of the cluster's latest tie-breaker record (`raftkv.node.tie_breaker`), which might be only
            in the log.
        fingerprint: tells the data directory from a copy of it (`raftkv.storage.fingerprint`). Its `take` was called.
        own_jump: the revision bump that this member must propose, because its files are a copy
            (`raftkv.startup.copied_data`).
    """

    is_new: bool
    data_lost: str
    former_members_s: float
    listened_urls: tuple[str, ...]
    publishes_peer_urls: bool
    tie_breaker: store_pb2.TieBreaker | None
    fingerprint: Fingerprint
    own_jump: store_pb2.Jump | None


@dataclass(frozen=True, kw_only=True)
class Parts:
    """The objects that `Server` has opened before it serves clients.

    Attributes:
        directory: detects that the data directory was replaced.
        guard: compares this member's log with those of its peers.
        voters: promotes and demotes members.
        leader: transfers leadership to the best voter.
        profiles: the limits and flags of all members.
        drill: the faults that `raftkv drill` injects; None without `--enable-drills`.
    """

    config: ServerConfig
    start: Start
    directory: PinnedDirectory
    snapshot_dir: Path
    space: DiskSpace
    log_writer: WalWriter
    machine: StateMachine
    node: Node
    transport: PeerTransport
    guard: LineageGuard
    members: Members
    voters: VoterKeeper
    leader: LeaderKeeper
    versions: ClusterVersion
    profiles: Profiles
    capacity: Capacity
    tie_breaker: TieBreakerKeeper
    drill: DrillFaults | None
