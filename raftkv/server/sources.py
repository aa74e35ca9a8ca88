"""The interface through which `gateway`, `metrics` and `page` access a server. `Server` does not import them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from raftkv.config import ServerConfig
from raftkv.net.listeners.exchange import Answer
from raftkv.net.listeners.http2_protocol import Traffic
from raftkv.net.listeners.seen_certificates import SeenCertificates
from raftkv.net.listeners.uploads import ClientMemory
from raftkv.node import Node
from raftkv.node.health.watchdogs import DiskSpace
from raftkv.node.membership.voter_watch import VoterWatch
from raftkv.raft.types import NodeId
from raftkv.server.calls.dispatch import Services
from raftkv.server.lineage_guard import LineageGuard
from raftkv.server.services.backup import BackupService
from raftkv.server.services.watch import WatchService
from raftkv.server.space.capacity import Capacity
from raftkv.state.machine import StateMachine
from raftkv.storage import WalWriter
from raftkv.transport import PeerTransport
from raftkv.version import ETCD_CLUSTER_VERSION


@dataclass(frozen=True, kw_only=True)
class Sources:
    """The internal objects of a node, which the HTTP modules may read.

    Attributes:
        services: every method that clients can call, with its counters.
        request_bytes_max: maximum size of a request to etcd's services.
        capacity: the limits for the size of the database.
        voters: plans changes of the voters.
        guard: lists the nodes whose log has diverged from this one's.
        client_traffic: bytes on the HTTP/2 connections of clients.
        stopping: set when the node begins to stop, so that endless responses end.
    """

    config: ServerConfig
    node: Node
    services: Services
    request_bytes_max: int
    log_writer: WalWriter
    machine: StateMachine
    capacity: Capacity
    disk: DiskSpace
    voters: VoterWatch
    guard: LineageGuard
    watches: WatchService
    backups: BackupService
    transport: PeerTransport
    client_traffic: Traffic
    client_certificates: SeenCertificates
    memory: ClientMemory
    stopping: asyncio.Event

    @property
    def cluster_version(self) -> str | None:
        """The cluster's version of etcd's API, such as `3.7`; None until this node knows it."""
        return ETCD_CLUSTER_VERSION if self.node.raft.commit_index else None

    @property
    def json_urls(self) -> dict[NodeId, Sequence[str]]:
        """The URLs at which each member serves JSON, if they differ from its client URLs and this node knows them."""
        ours = self.config.json_urls
        return self.transport.json_urls() | ({self.node.raft.node_id: ours} if ours else {})


@dataclass(frozen=True, kw_only=True)
class Answers:
    """Handlers for HTTP requests that are not gRPC calls.

    Attributes:
        clients: handler for the client ports.
        monitors: handler for the ports that only serve monitoring.
    """

    clients: Answer
    monitors: Answer


MakeAnswers = Callable[[Sources], Answers]
