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
    """What `raftkv.startup` has found out about this start.

    Attributes:
        is_new: whether this process has created the data directory.
        data_lost: why this member returns as a new member; empty if it does not.
        former_members_s: time to wait for a call from a member of an earlier cluster, before clients are served.
        listened_urls: the member's peer URLs that lead to this node.
        publishes_peer_urls: whether the cluster's only member writes its new peer URLs to the member table.
        tie_breaker: the cluster's latest record, which might be named only in the log.
        fingerprint: that of the data directory, which is taken.
        own_jump: the jump that this member must propose, because its files are a copy.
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
    """What `Server` has opened before it serves clients. `drill` is None without `--enable-drills`."""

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
