"""A run of tier four."""

from __future__ import annotations

import asyncio
import random
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial

from raftkv.config import ServerConfig
from raftkv.pb import paths
from raftkv.version import CLUSTER_VERSION
from tests.sim.checkers import Violation
from tests.sim.infrastructure import run as infrastructure
from tests.sim.infrastructure.cluster import POLL_INTERVAL_S, Layout
from tests.sim.infrastructure.host import Host
from tests.sim.minority.clients import LEASE_TTL_S, Clients
from tests.sim.minority.faults import DEATHS, KINDS, Faults
from tests.sim.minority.floods import Flood
from tests.sim.minority.hardware import ShapedNetwork, on_hardware

LASTS_S = LEASE_TTL_S + 0.5
"""Time for which the faults last after the last one has begun."""
LONG_S = 70.0
LONG_EVERY = 50
"""One in so many seeds lasts for `LONG_S`, which is more than the timeouts of snapshots and of pacing."""
FAR_EVERY = 10
"""One in so many seeds has a failover beside a distant member, if it can. By chance, this would hardly ever happen."""
CUT_EVERY = 10
"""In one of so many seeds, the sick members are cut off, some of them as the leader and with other flags."""
FLOOD_EVERY = 100
FLOODS = {47: Flood.beside_a_slow_follower, 48: Flood.beside_a_returning_follower}
"""The seeds with these remainders have a flood of writes instead of other faults."""
ADAPT_S = 11.0
"""Time in which the members have measured the longest round trip three times."""
RETURN_S = 3.0
"""Time in which a healthy voter must serve after its start, even if it needs a snapshot."""
BALLAST = bytes(1_100_000)
"""More than the small quota, and than the log retains."""

Plan = list[tuple[float, str, Host]]
"""The start time, kind and host of each fault."""


class Run(infrastructure.Run):
    network_type = ShapedNetwork
    layouts = (Layout(3, 3), Layout(3, 3), Layout(5, 5), Layout(4, 3, voters=3))
    _clients: Clients | None = None

    def _faked(self) -> AbstractContextManager[None]:
        return on_hardware(self._network, self._cluster.records, lambda one, machine: setattr(one, "machine", machine))

    async def _load(self) -> None:
        """The script starts the clients, which end with this task."""
        try:
            await asyncio.Event().wait()
        finally:
            if self._clients is not None:
                self._clients.stop()

    async def _script(self) -> None:
        # With its own random numbers, a seed keeps its faults when the nodes' code changes.
        cluster, rng = self._cluster, random.Random(self.seed)
        await self._start_with_default_timeouts()
        leader = cluster.leader()
        cluster.hosts.sort(key=lambda host: host is not leader)
        voters = [host for host in cluster.hosts if host.node.raft.node_id in leader.node.raft.membership.voters]
        candidates = [host for host in voters if host is not leader] if rng.random() < 0.4 else voters
        healthy, value_bytes = rng.sample(candidates, len(voters) // 2 + 1), rng.choice((100, 5000, 50_000))
        self._say(f"healthy: {', '.join(host.name for host in healthy)}; values of {value_bytes} bytes")
        clients = self._clients = Clients(cluster, list(healthy), value_bytes)
        if (flood := FLOODS.get(self.seed % FLOOD_EVERY)) is not None:
            follower = next(host for host in voters if host is not leader)
            await self._strike(flood.__name__, lambda: clients.spawn(flood(Flood(cluster, clients, rng), follower)))
            return
        faults = self._faults = Faults(cluster, clients, rng)
        plan = self._plan(rng, [host for host in cluster.hosts if host not in healthy], leader)
        spares = [host for host in cluster.hosts if host not in voters]
        if spares and leader.config.replace_after_s > LONG_S:
            await self._return_beside(rng, spares[0], next(host for host in healthy if host is not leader))
        elif any(kind == "other_flags" for _, kind, _ in plan):
            await clients.demand(paths.PUT, key=b"ballast", value=BALLAST)
        clients.start()
        clients.spawn(self._watch(healthy))
        began = self._network.time() + 0.1
        faults.until = began + plan[-1][0] + (LONG_S if self.seed % LONG_EVERY == LONG_EVERY - 1 else LASTS_S)
        for after_s, kind, host in plan:
            await asyncio.sleep(began + after_s - self._network.time())
            await self._strike(kind, partial(getattr(faults, kind), host))
        await asyncio.sleep(faults.until - self._network.time())
        faults.end()
        await cluster.heal("the end of the faults")
        await clients.check_ttls()

    async def _start_with_default_timeouts(self) -> None:
        defaults = ServerConfig()
        for host in self._cluster.hosts:
            host.config = replace(
                host.config,
                heartbeat_interval_ms=defaults.heartbeat_interval_ms,
                election_timeout_ms=defaults.election_timeout_ms,
                log_bytes_retained=256 << 10,
            )
            if self.seed % FLOOD_EVERY in FLOODS:  # Writes wait only for a voter's snapshot, so it must keep its vote.
                host.config = replace(host.config, replace_after_s=defaults.replace_after_s)
        await self._start()
        while any(one.machine.records.cluster_version < CLUSTER_VERSION for one in self._cluster.programs()):  # noqa: ASYNC110
            await asyncio.sleep(POLL_INTERVAL_S)

    def _plan(self, rng: random.Random, sick: list[Host], leader: Host) -> Plan:
        hosts, plan = self._cluster.hosts, []
        if leader in sick and len(sick) > 1 and self.seed % FAR_EVERY == 1:
            return [(0.0, "distant_link", sick[-1]), (ADAPT_S, rng.choice(DEATHS), leader)]
        if self.seed % CUT_EVERY == 5:
            plan += [(0.0, rng.choice(("other_flags", "long_timeout")), host) for host in sick if rng.random() < 0.7]
            plan += [(1.5, "leadership", host) for host in rng.sample(sick, rng.randint(0, 1))]
            return plan + [(3.0, "cut_link", host) for host in sick]
        for host in sick:
            if host is leader and len(sick) > 1 and rng.random() < 0.4:
                plan.append((rng.uniform(3.0, 8.0), rng.choice(DEATHS), host))
                continue
            kinds = rng.sample(KINDS, rng.choice((1, 1, 2)))
            plan += [(rng.random(), kind, host) for kind in kinds]
            if set(kinds) <= {"wrong_clock", "other_flags", "nearly_full_disk"} and rng.random() < 0.7:
                plan.append((rng.uniform(1.0, 2.0), "leadership", host))
        if rng.random() < 0.15:
            plan += [(rng.random(), "running_clone", host) for host in rng.sample(hosts, rng.randint(1, 3))]
        return sorted(plan, key=lambda fault: fault[0])

    async def _return_beside(self, rng: random.Random, spare: Host, voter: Host) -> None:
        """A sick spare needs a snapshot, and a moment later a healthy voter does, too."""
        self._say(f"{spare.name} AND {voter.name} FALL BEHIND")
        spare.crash()
        voter.crash()
        await self._clients.demand(paths.PUT, at=self._cluster.leader(), key=b"ballast", value=BALLAST)
        await asyncio.sleep(2.0)
        kind = rng.choice(("narrow_link", "narrow_link", "slow_disk", "nearly_full_disk"))
        await self._strike(kind, partial(getattr(self._faults, kind), spare))
        spare.start()
        await asyncio.sleep(1.0)
        voter.start()
        await self._clients.demand(paths.RANGE, at=voter, within_s=RETURN_S, key=b"ballast", count_only=True)

    async def _watch(self, healthy: list[Host]) -> None:
        nodes = {host: host.node for host in healthy}
        while True:
            for host, node in nodes.items():
                if host.node is not node:
                    error = node.stopped.exception() if node.stopped.done() else None
                    raise Violation("no healthy member stops or is refused", f"{host.name}: {error}")
                if node.raft.node_id not in node.raft.membership.voters:
                    raise Violation("healthy voters keep their votes", host.name)
            await asyncio.sleep(POLL_INTERVAL_S)
