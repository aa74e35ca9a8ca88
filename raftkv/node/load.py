"""How busy and how healthy the members are, and what follows from it for this node's writes and its leadership."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Final

from raftkv.node.health.flight_record import FlightRecord
from raftkv.node.health.health import Health, Severity
from raftkv.node.health.isolation import Isolation
from raftkv.node.health.lags import Lags
from raftkv.node.health.peer_loads import PeerLoads
from raftkv.node.health.serving import ISOLATED, Serving
from raftkv.node.health.watchdogs import HealthMonitor
from raftkv.node.pacing import FAR_BEHIND_S, Pacer, SnapshotWaits, Stragglers
from raftkv.node.requests.requests import Requests
from raftkv.raft import Raft
from raftkv.raft.types import NodeId
from raftkv.transport.events import PeerCondition, PeerConnected, PeerEvent, PeerLoad, PeerLost, SnapshotSlow

log = logging.getLogger("raftkv.node")

BAD_LINK_S: Final = 30.0
"""Time for which a member counts as unhealthy for this reason, so that it does not become the leader again."""
BAD_LINK: Final = (
    f"its network link was too slow for a leader, so it was replaced, and will not lead for {BAD_LINK_S:g} s"
)


class Load:
    """Owns this node's health, its pacing, and the reports of its peers.

    Attributes:
        health: the result of the last health check. Without a monitor, the node always counts as healthy.
    """

    def __init__(
        self,
        raft: Raft,
        monitor: HealthMonitor | None,
        flight: FlightRecord,
        *,
        tick_s: float,
        has_tie_breaker: Callable[[], bool],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._raft = raft
        self._monitor = monitor
        self._flight = flight
        self._snapshot_waits = SnapshotWaits(raft)
        self.pacer = Pacer(raft.node_id, self._loop.time())
        self.peer_loads = PeerLoads(raft)
        self.lags = Lags(raft, self._loop.time())
        self.serving = Serving(raft, timeout_s=raft.configured_timeout_ticks * tick_s)
        self.isolation = Isolation(
            raft, timeout_s=raft.configured_timeout_ticks * tick_s, has_tie_breaker=has_tie_breaker
        )
        self._stragglers = Stragglers(raft)
        self._bad_link_until = -math.inf
        self.health = Health()

    @property
    def needs_every_tick(self) -> bool:
        return self._monitor is not None and (self._monitor.is_watching or bool(self.serving.reason))

    def handle(self, event: PeerEvent) -> None:
        self.lags.handle(event)
        self.isolation.handle(event)
        match event:
            case PeerLoad(node, backlog_s):
                if backlog_s and (event.member or node) in self._unhelped():
                    backlog_s = 0.0
                self.pacer.peer_reported(node, backlog_s, self._loop.time(), member=event.member)
                self.peer_loads.received(event)
            case PeerCondition(node):
                self.serving.received(event)
                self._snapshot_waits.reached(node, event.commit_index)
                self._stragglers.reported(node, event.speed)
            case PeerConnected(node):
                self._stragglers.reported(node, 0.0)
                self.peer_loads.connected(node)
                self.serving.connected(node)
            case SnapshotSlow(node):
                self._snapshot_waits.found_slow(node, self._loop.time())
            case PeerLost(node):
                self.pacer.peer_reported(node, 0.0, self._loop.time())
                self._snapshot_waits.peer_lost(node)
                self.serving.peer_lost(node)
                self._stragglers.peer_lost(node, self._loop.time())

    def _unhelped(self) -> set[NodeId]:
        return self._stragglers.found(self._loop.time(), self.pacer.speed)

    def link_rejected(self) -> None:
        """Record that a quorum has objected to this node as its leader."""
        self._bad_link_until = self._loop.time() + BAD_LINK_S

    def check_serving(self, passed_s: float, requests: Requests, *, done_index: int, round_trip_s: float) -> None:
        """Refuse requests while other members can serve them much better. See `Serving.tick`."""
        if self._monitor is not None and self._monitor.is_on:
            signs, serving = self._monitor.signs, self.serving
            unanswered_s = requests.overdue_s(passed_s)
            serving.tick(
                passed_s,
                signs,
                done_index=done_index,
                unanswered_s=unanswered_s,
                round_trip_s=round_trip_s,
                is_isolated=self.isolation.tick(passed_s),
            )
            requests.stand_aside(serving.refusal, can_read=signs.apply_wait_s < serving.patience_s / 2)

    def snapshot_wanted(self, node: NodeId) -> None:
        self._snapshot_waits.began(node, self._loop.time())

    def check_health(self, *, apply_queued_index: int, loop_lag_s: float) -> None:
        """Report this node's health to the Raft core, so that an unhealthy leader transfers leadership."""
        if self._monitor is None:
            return
        before = self.health
        health = self._monitor.look(self._raft, apply_queued_index=apply_queued_index, loop_lag_s=loop_lag_s)
        if self._loop.time() < self._bad_link_until:
            health = Health(max(health.severity, Severity.SLOW), (*health.reasons, BAD_LINK))
        if (reason := self.serving.reason) not in ("", ISOLATED):  # The others might be the ones that have failed.
            health = Health(max(health.severity, Severity.SLOW), (*health.reasons, f"it refuses requests: {reason}"))
        self.health = health
        self._raft.set_severity(self.peer_loads.severity_for_raft(health.severity, self._monitor.judge.strain))
        if self.health.severity is before.severity:
            return
        reasons = "; ".join(self.health.reasons)
        self._flight.note("health", severity=self.health.severity.name.lower(), reasons=reasons)
        log.warning("this node is %s%s", self.health.severity.name.lower(), f": {reasons}" if reasons else " again")

    def pace(self, requests: Requests, *, members: int, remote: frozenset[NodeId]) -> PeerLoad | None:
        """Decide how much may be proposed until the next tick. Returns a report for the peers if one is due."""
        now_s = self._loop.time()
        waiting = self._snapshot_waits.waiting(now_s, lambda: remote | self._unhelped())
        self.pacer.peer_reported(self._raft.node_id, FAR_BEHIND_S if waiting else 0.0, now_s, member=waiting)
        requests.pace(now_s, members=members)
        self.lags.tick(now_s, backlog_s=self.pacer.backlog_s)
        strain = 0.0 if self._monitor is None else self._monitor.judge.recent_strain
        backlog_s = FAR_BEHIND_S if waiting else self.pacer.reported_backlog_s
        return self.peer_loads.report(
            now_s, backlog_s=backlog_s, strain=strain, member=waiting, applying_s=self.lags.applying_s
        )
