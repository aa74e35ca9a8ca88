"""How busy and how healthy the members are, and what follows from it for this node's writes and its leadership."""

from __future__ import annotations

import asyncio
import logging

from raftkv.node.health.flight_record import FlightRecord
from raftkv.node.health.health import Health
from raftkv.node.health.lags import Lags
from raftkv.node.health.peer_loads import PeerLoads
from raftkv.node.health.watchdogs import HealthMonitor
from raftkv.node.pacing import FAR_BEHIND_S, Pacer, SnapshotWaits
from raftkv.node.requests.requests import Requests
from raftkv.raft import Raft
from raftkv.raft.types import NodeId
from raftkv.transport.events import PeerConnected, PeerEvent, PeerLoad, PeerLost

log = logging.getLogger("raftkv.node")


class Load:
    """Owns this node's health, its pacing, and the reports of its peers.

    Attributes:
        health: the result of the last health check. Without a monitor, the node always counts as healthy.
    """

    def __init__(self, raft: Raft, monitor: HealthMonitor | None, flight: FlightRecord) -> None:
        self._loop = asyncio.get_running_loop()
        self._raft = raft
        self._monitor = monitor
        self._flight = flight
        self._snapshot_waits = SnapshotWaits(raft)
        self.pacer = Pacer(raft.node_id, self._loop.time())
        self.peer_loads = PeerLoads(raft)
        self.lags = Lags(raft, self._loop.time())
        self.health = Health()

    @property
    def needs_every_tick(self) -> bool:
        return self._monitor is not None and self._monitor.is_watching

    def handle(self, event: PeerEvent) -> None:
        self.lags.handle(event)
        match event:
            case PeerLoad(node, backlog_s):
                self.pacer.peer_reported(node, backlog_s, self._loop.time(), member=event.member)
                self.peer_loads.received(event)
            case PeerConnected(node):
                self.peer_loads.connected(node)
            case PeerLost(node):
                self._snapshot_waits.peer_lost(node)

    def snapshot_wanted(self, node: NodeId) -> None:
        self._snapshot_waits.began(node, self._loop.time())

    def check_health(self, *, apply_queued_index: int, loop_lag_s: float) -> None:
        """Report this node's health to the Raft core, so that an unhealthy leader transfers leadership."""
        if self._monitor is None:
            return
        before = self.health
        self.health = self._monitor.look(self._raft, apply_queued_index=apply_queued_index, loop_lag_s=loop_lag_s)
        self._raft.set_severity(self.peer_loads.severity_for_raft(self.health.severity, self._monitor.judge.strain))
        if self.health.severity is before.severity:
            return
        reasons = "; ".join(self.health.reasons)
        self._flight.note("health", severity=self.health.severity.name.lower(), reasons=reasons)
        log.warning("this node is %s%s", self.health.severity.name.lower(), f": {reasons}" if reasons else " again")

    def pace(self, requests: Requests, *, members: int) -> PeerLoad | None:
        """Decide how much may be proposed until the next tick. Returns a report for the peers if one is due."""
        now_s = self._loop.time()
        if waiting := self._snapshot_waits.waiting(now_s):
            self.pacer.peer_reported(self._raft.node_id, FAR_BEHIND_S, now_s, member=waiting)
        requests.pace(now_s, members=members)
        self.lags.tick(now_s, backlog_s=self.pacer.backlog_s)
        strain = 0.0 if self._monitor is None else self._monitor.judge.recent_strain
        backlog_s = FAR_BEHIND_S if waiting else self.pacer.reported_backlog_s
        return self.peer_loads.report(
            now_s, backlog_s=backlog_s, strain=strain, member=waiting, applying_s=self.lags.applying_s
        )
