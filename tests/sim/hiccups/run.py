"""A run of tier six."""

from __future__ import annotations

import asyncio
import random
from functools import partial

from tests.sim.checkers import Violation
from tests.sim.hiccups.clients import DEADLINE_S, Client
from tests.sim.infrastructure.cluster import Layout
from tests.sim.infrastructure.host import Host
from tests.sim.infrastructure.network import HostProcess
from tests.sim.minority import run as minority
from tests.sim.minority.hardware import CLIENTS, ShapedNetwork
from tests.sim.swarm import MS

HICCUP_S = 2.0
SERIES_EVERY = 10
"""One in so many seeds has three hiccups, which must not add up, and then waits for late effects."""
AFTERMATH_S = 4.0


class BackoffNetwork(ShapedNetwork):
    def retransmit_delay(self, lost: int) -> int:
        """TCP doubles its pause, so a connection stalls for longer than its link."""
        return 210 * MS << lost


class Run(minority.Run):
    network_type = BackoffNetwork
    layouts = (
        *[Layout(3, 3)] * 6,
        *(Layout(1, 1), Layout(2, 2, has_tie_breaker=True), Layout(4, 3, voters=3), Layout(5, 5)),
    )

    async def _script(self) -> None:
        await self._start_with_default_timeouts()
        try:
            await HostProcess(CLIENTS).run(self._network.create_task, self._disturb_clients())
        except ExceptionGroup as group:
            error = group
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            raise error from None

    async def _disturb_clients(self) -> None:
        # With its own random numbers, a seed keeps its faults when the nodes' code changes.
        cluster, rng, is_over = self._cluster, random.Random(f"hiccups {self.seed}"), asyncio.Event()
        is_series = self.seed % SERIES_EVERY == SERIES_EVERY - 1
        clients = [Client(cluster, host) for host in cluster.hosts]
        async with asyncio.TaskGroup() as group:
            working = [group.create_task(client.run(is_over)) for client in clients]
            for client in clients:
                await client.is_ready.wait()
            for _ in range(3 if is_series else 1):
                await asyncio.sleep(rng.uniform(0.5, 2.0) if is_series else rng.uniform(0.0, 0.3))
                await self._hiccup(rng)
                await cluster.heal("a hiccup")
            await asyncio.sleep(AFTERMATH_S if is_series else 0.0)
            is_over.set()
            if (await asyncio.wait(working, timeout=2 * DEADLINE_S))[1]:
                raise Violation("a hiccup is only a delay", "a watch, lock or campaign still waits")

    async def _hiccup(self, rng: random.Random) -> None:
        """One or two kinds of fault strike some members, for all of the hiccup or for a part."""
        leader, strikes = self._cluster.leader(), []
        hosts = sorted(self._cluster.hosts, key=lambda host: host is not leader)
        length_s = rng.choice((HICCUP_S, rng.uniform(0.1, HICCUP_S)))
        for fault in rng.sample((self.pause, self.disk_stall, self.link_gap), rng.choice((1, 1, 2))):
            for host in rng.sample(hosts, rng.randint(1, len(hosts))):
                part = sorted(rng.uniform(0.0, length_s) for _ in range(2))
                from_s, to_s = part if rng.random() < 0.3 else (0.0, length_s)
                strikes.append(self._strike_after(from_s, fault, host, to_s - from_s))
        if rng.random() < 0.2:
            strikes.append(self._strike_after(rng.uniform(0.0, length_s), self.handover, rng.choice(hosts)))
        await asyncio.gather(*strikes)
        self._say("THE HICCUP ENDS")

    async def _strike_after(self, after_s: float, fault, *arguments) -> None:
        await asyncio.sleep(after_s)
        await self._strike(fault.__name__, partial(fault, *arguments))

    async def pause(self, host: Host, for_s: float) -> None:
        self._say(f"{host.name} for {for_s:.2f} s")
        program = host.program
        program.is_paused = True
        await asyncio.sleep(for_s)
        self._network.resume(program)

    async def disk_stall(self, host: Host, for_s: float) -> None:
        parts = self._world.rng.choice((["log"], ["state"], ["log", "state"]))
        self._say(f"the {' and the '.join(parts)} of {host.name} for {for_s:.2f} s")
        for part in parts:
            setattr(self._network.hardware[host.address], f"{part}_hangs_until", self._network.time() + for_s)
        await asyncio.sleep(for_s)

    async def link_gap(self, host: Host, for_s: float) -> None:
        self._say(f"{host.name} for {for_s:.2f} s")
        self._network.cut.add(host.address)
        await asyncio.sleep(for_s)
        self._network.cut.remove(host.address)

    async def handover(self, host: Host) -> None:
        if (leader := self._cluster.leader()) not in (None, host) and not leader.program.is_paused:
            self._say(f"to {host.name}")
            leader.program.run(leader.node.transfer_leadership, host.node.raft.node_id)
