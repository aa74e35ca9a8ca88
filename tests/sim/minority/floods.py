"""More writes than the members can apply, so that pacing decides the rate."""

from __future__ import annotations

import asyncio
import random

from raftkv.pb import paths
from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import POLL_INTERVAL_S, Cluster
from tests.sim.infrastructure.host import Host
from tests.sim.minority.clients import Clients
from tests.sim.minority.hardware import Wire

APPLY_BYTES_PER_S = 1_000_000
VALUE = bytes(25_000)
CALLERS = 12
SETTLE_S = 2.0
MEASURE_S = 4.0
SHARE_MIN = 0.8
"""Share of the full rate that a slow follower must leave."""
BEHIND_ENTRIES_MAX = 20
LINK_BYTES_PER_S = 4 * APPLY_BYTES_PER_S
CATCH_UP_S = 3.5
"""Its snapshot needs almost two seconds. If the writes went on at their full rate, it would catch up after five."""


class Flood:
    """Callers that write to the leader without a pause."""

    def __init__(self, cluster: Cluster, clients: Clients, rng: random.Random) -> None:
        self._cluster = cluster
        self._clients = clients
        self._rng = rng
        self._leader = cluster.leader()
        self._written = 0
        for host in cluster.hosts:
            cluster.network.hardware[host.address].apply_bytes_per_s = APPLY_BYTES_PER_S
        for caller in range(CALLERS):
            clients.spawn(self._keep_writing(b"flood %d" % caller))

    async def _keep_writing(self, key: bytes) -> None:
        while True:
            await self._clients.demand(paths.PUT, at=self._leader, within_s=5.0, key=key, value=VALUE)
            self._cluster.checks.acknowledged.add(key)
            self._written += 1

    async def _rate(self) -> float:
        await asyncio.sleep(SETTLE_S)
        before = self._written
        await asyncio.sleep(MEASURE_S)
        return (self._written - before) / MEASURE_S

    async def beside_a_slow_follower(self, host: Host) -> None:
        full, share = await self._rate(), self._rng.choice((0.1, 0.2, 0.3))
        self._cluster.say(f"{host.name} applies at {share} of the speed")
        self._cluster.network.hardware[host.address].apply_bytes_per_s *= share
        rate = await self._rate()
        if rate < SHARE_MIN * full:
            raise Violation("a slow follower does not slow the writes", f"{rate} of {full} puts a second")

    async def beside_a_returning_follower(self, host: Host) -> None:
        host.crash()
        await asyncio.sleep(SETTLE_S + MEASURE_S)
        network = self._cluster.network
        network.hardware[host.address].incoming = Wire(LINK_BYTES_PER_S)
        host.start()
        began = network.time()
        while self._entries_behind(host) > BEHIND_ENTRIES_MAX:
            if network.time() - began > CATCH_UP_S:
                raise Violation("a returning follower catches up", f"{self._entries_behind(host)} entries behind")
            await asyncio.sleep(POLL_INTERVAL_S)

    def _entries_behind(self, host: Host) -> int:
        applied = 0 if host.node is None else host.node.raft.applied_index
        return self._leader.node.raft.commit_index - applied
