"""The facts about each peer. Only this table records the transport's events, and decides what a new stream clears."""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass
from typing import Final

from raftkv.raft.types import NO_NODE, NodeId
from raftkv.transport.events import (
    PeerCondition,
    PeerConnected,
    PeerDead,
    PeerEvent,
    PeerLoad,
    PeerLost,
    PeerProgress,
    RoundTripMeasured,
    SnapshotSlow,
)

LOSSES_KEPT: Final = 3


@dataclass(slots=True)
class Peer:
    """One peer. Times are those of the event loop.

    Attributes:
        is_dead: whether its process is known to have ended.
        is_handing_over: whether it is stopping, and sends its clients to other members.
        silent_s: time since something arrived from it, without the stalls of this process; None before the first time.
        condition: its last report of its term and progress on the current stream.
        wait_s: how long requests may wait, by its last report on any stream (`waits`).
        backlog_s, backlog_member, backlog_at: the time to apply waiting entries that it has reported on this stream,
            for which member, and when.
        strain: its longest recent stall, as a multiple of the limit (`peer_loads`).
        applying_s: for how long its committed entries wait to be applied (`lags`).
        round_trip_s, lasting_round_trip_s, has_short_link: see `RoundTripMeasured`.
        slow_snapshot_at: when it was last found to take a snapshot slowly.
        lost_at: when its last streams ended, oldest first.
    """

    is_connected: bool = False
    is_dead: bool = False
    is_handing_over: bool = False
    silent_s: float | None = None
    condition: PeerCondition | None = None
    wait_s: float | None = None
    backlog_s: float = 0.0
    backlog_member: NodeId = NO_NODE
    backlog_at: float = -math.inf
    strain: float = 0.0
    applying_s: float = 0.0
    round_trip_s: float = 0.0
    lasting_round_trip_s: float = 0.0
    has_short_link: bool = False
    slow_snapshot_at: float = -math.inf
    lost_at: tuple[float, ...] = (-math.inf,) * LOSSES_KEPT


class PeerTable:
    """The peers by ID. An unknown peer has the defaults of `Peer`."""

    def __init__(self) -> None:
        self._peers: defaultdict[NodeId, Peer] = defaultdict(Peer)

    def __getitem__(self, node: NodeId) -> Peer:
        return self._peers[node]

    def connected(self) -> dict[NodeId, Peer]:
        return {node: peer for node, peer in self._peers.items() if peer.is_connected}

    def conditions(self) -> list[PeerCondition]:
        return [peer.condition for peer in self._peers.values() if peer.condition is not None]

    def short_links(self) -> frozenset[NodeId]:
        return frozenset(node for node, peer in self._peers.items() if peer.has_short_link)

    def round_trips_s(self) -> dict[NodeId, float]:
        return {node: peer.round_trip_s for node, peer in self._peers.items() if peer.is_connected}

    def backlogs_s(self, since: float) -> list[tuple[NodeId, float]]:
        """Return the backlogs that were reported since this time, each after the member that has it."""
        peers = self._peers.values()
        return [(one.backlog_member, one.backlog_s) for one in peers if one.backlog_s and one.backlog_at >= since]

    def tick(self, passed_s: float) -> None:
        for peer in self._peers.values():
            if peer.silent_s is not None:
                peer.silent_s += passed_s

    def received(self, node: NodeId) -> None:
        self._peers[node].silent_s = 0.0

    def handle(self, event: PeerEvent, now_s: float) -> None:
        peer = self._peers[event.node]
        match event:
            case PeerConnected(node):
                self._peers[node] = Peer(
                    is_connected=True, silent_s=peer.silent_s, wait_s=peer.wait_s, lost_at=peer.lost_at
                )
            case PeerLost():
                peer.is_connected, peer.condition, peer.round_trip_s, peer.backlog_s = False, None, 0.0, 0.0
                peer.has_short_link = False
                peer.lost_at = (*peer.lost_at[1:], now_s)
            case PeerDead():
                peer.is_dead = True
            case PeerProgress():
                peer.silent_s = 0.0
            case PeerCondition():
                peer.condition, peer.wait_s, peer.silent_s = event, event.wait_s, 0.0
            case PeerLoad(node):
                peer.backlog_s, peer.backlog_member, peer.backlog_at = event.backlog_s, event.member or node, now_s
                peer.strain, peer.applying_s = event.strain, event.applying_s
                peer.is_handing_over = event.is_handing_over
            case RoundTripMeasured():
                peer.round_trip_s, peer.lasting_round_trip_s = event.round_trip_s, event.lasting_s
                peer.has_short_link = event.is_short
            case SnapshotSlow():
                peer.slow_snapshot_at = now_s
