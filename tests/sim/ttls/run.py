"""A run of tier five."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server import server
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import StateMachine
from raftkv.version import CLUSTER_VERSION
from tests.lifetimes import LATE_S, POLL_INTERVAL_S, Lifetimes
from tests.sim.checkers import Violation
from tests.sim.infrastructure.checks import keys_in
from tests.sim.infrastructure.cluster import HEAL_S, Layout
from tests.sim.infrastructure.host import Host, Program
from tests.sim.minority import run as minority

TICK_S = 0.1
"""Ticks are most of the work of a quiet node, so they are longer here."""
STOPS_S = (0, 3, 12, 7200, 30 * 86_400)
HANGS_S = (1, 3)
CLOCKS_S = (-7200, -20, -3, 3, 20, 7200, 3e8)
REPORT_S = 1.5
"""Time in which the log has the new offset of a clock."""
REQUEST_S = 1.0
LONG_EVERY = 10
"""One in so many seeds has four faults. The others have an outage and an election."""


class Run(minority.Run):
    layouts = (*[Layout(1, 1)] * 3, *[Layout(3, 3)] * 16, Layout(5, 5))
    run_max = 4 * max(STOPS_S) * 1_000_000

    @contextmanager
    def _faked(self) -> Iterator[None]:
        with super()._faked(), patch.object(server, "NodeConfig", partial(server.NodeConfig, tick_s=TICK_S)):
            yield

    async def _script(self) -> None:
        rng = self._rng = random.Random(f"time {self.seed}")
        hosts = self._hosts = self._cluster.hosts
        self._lifetimes, self._leases = Lifetimes(), 0
        self._unsteady = rng.sample(hosts, rng.randint(0, len(hosts) // 2))
        for host in hosts:
            host.config = replace(host.config, heartbeat_interval_ms=100, election_timeout_ms=500)
            self._network.hardware[host.address].clock_ahead_s = rng.choice((0, rng.choice(CLOCKS_S)))
            self._network.hardware[host.address].sync_s = rng.choice((0.002, 0.002, 0.02))
        await self._start()
        while any(one.machine.records.cluster_version < CLUSTER_VERSION for one in self._cluster.programs()):  # noqa: ASYNC110
            await asyncio.sleep(TICK_S)
        outages, elections = (self.stop_of_all, self.hang), (self.handover, self.handover, self.restart_of_leader)
        is_long = self.seed % LONG_EVERY == LONG_EVERY - 1
        more = rng.choices((*outages, self.new_clocks), k=2 * is_long)
        for fault in (rng.choice(outages), *more, rng.choice(elections)):
            await self._strike(fault.__name__, fault)
        await self._serve(2 * LATE_S if is_long else 2 * POLL_INTERVAL_S)

    # Faults

    async def stop_of_all(self) -> None:
        rng, stop_s = self._rng, self._rng.choice(STOPS_S)
        await self._prepare(stop_s)
        for host in self._hosts:
            host.crash()
        await self._wait_out(stop_s)
        for host in rng.sample(self._hosts, len(self._hosts)):
            host.start()
            host.program.run(self._network.create_task, self._write_during_start(host.program))
            await asyncio.sleep(rng.choice((0.0, 0.0, rng.random())))

    async def hang(self) -> None:
        """A quorum hangs, often with an advance on its way. Some members restart before it continues."""
        rng, hang_s = self._rng, self._rng.choice(HANGS_S)
        await self._prepare(hang_s)
        hanging = rng.sample(self._hosts, rng.randint(len(self._hosts) // 2 + 1, len(self._hosts)))
        for host in hanging:
            self._say(f"{host.name} hangs")
            host.program.is_paused = True
            await asyncio.sleep(rng.choice((0.0, rng.uniform(0.0, 0.3))))
        await self._wait_out(hang_s)
        for host in self._hosts:
            if rng.random() < (0.2 if host in hanging else 0.6):
                host.crash()
                host.start()
            self._network.resume(host.program)

    async def handover(self) -> None:
        await self._serve(self._rng.uniform(0.0, 1.5))
        self._hand_over()

    async def restart_of_leader(self) -> None:
        await self._serve(self._rng.uniform(0.0, 1.5))
        if leader := self._cluster.leader():
            leader.crash()
            leader.start()

    async def new_clocks(self) -> None:
        """All clocks are set while the store runs, and an election follows."""
        await self._serve(REPORT_S)
        self._set_clocks(self._hosts)
        await self._serve(self._rng.random())
        self._hand_over()
        await self._serve(REPORT_S)

    def _hand_over(self) -> None:
        leader = self._cluster.leader()
        if leader and (others := [host.node.raft.node_id for host in self._hosts if host is not leader and host.node]):
            leader.program.run(leader.node.transfer_leadership, self._rng.choice(others))

    def _set_clocks(self, hosts: list[Host]) -> float:
        by_s = self._rng.choice(CLOCKS_S)
        for host in hosts:
            self._say(f"the clock of {host.name} jumps by {by_s} s")
            self._network.hardware[host.address].clock_ahead_s += by_s
        return by_s

    async def _prepare(self, outage_s: int) -> None:
        """Write keys that end one after the other after an outage."""
        await self._serve(0.0)
        await self._at_any(partial(self._write, ttls_s=range(max(1, outage_s), outage_s + 5)))
        await self._serve(self._rng.uniform(0.3, 1.2))
        await asyncio.sleep(self._rng.uniform(0.0, POLL_INTERVAL_S))

    async def _wait_out(self, outage_s: int) -> None:
        self._say(f"{outage_s} s pass")
        if self._unsteady and (by_s := self._set_clocks(self._unsteady)) < 0:
            self._lifetimes.extend_keys(-by_s)
        await asyncio.sleep(outage_s)

    # Clients

    async def _serve(self, for_s: float) -> None:
        """Write and look until the store has served for this time."""
        limit = self._network.time() + HEAL_S
        while self._network.time() < limit:
            if await self._at_any(self._look) and (for_s := for_s - POLL_INTERVAL_S) < 0:
                return
            await asyncio.sleep(POLL_INTERVAL_S)
        raise Violation("the cluster heals", "it does not serve")

    async def _at_any(self, work) -> bool:
        """Run requests at a member. Returns whether they succeeded."""
        program = self._world.rng.choice(self._cluster.programs())
        with suppress(RequestError):
            if program.node is not None:
                await program.run(self._network.create_task, work(program))
                return True
        return False

    async def _write_during_start(self, program: Program) -> None:
        while program.node is None and not program.is_dead:  # noqa: ASYNC110
            await asyncio.sleep(TICK_S)
        for _ in range(self._world.rng.randint(0, 3)):
            with suppress(RequestError):
                if program.node is not None:
                    await self._write(program, ttls_s=[self._world.rng.randint(1, 4)])

    async def _write(self, program: Program, *, ttls_s, is_key: bool = True) -> None:
        sent, batch, leases = self._network.time(), store_pb2.BatchRequest(), dict(enumerate(ttls_s, self._leases + 1))
        self._leases += len(leases)
        for lease, ttl_s in leases.items():
            batch.commands.add(lease_grant=rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl_s, countsStops=is_key))
            batch.commands.add(put=rpc_pb2.PutRequest(key=b"%d" % lease, lease=lease))
        count = len(batch.commands)
        for answer in await program.node.submit(batch.SerializeToString(), count, caller=THE_NODE, timeout_s=REQUEST_S):
            if isinstance(answer, RequestError):
                raise answer
        for lease, ttl_s in () if program.is_dead else leases.items():
            self._lifetimes.granted(lease, ttl_s, is_key=is_key, sent=sent, answered=self._network.time())
            self._cluster.checks.acknowledged.add(b"%d" % lease)

    async def _look(self, program: Program) -> None:
        rng, lifetimes, sent = self._world.rng, self._lifetimes, self._network.time()
        await self._write(program, ttls_s=[rng.randint(1, 3)], is_key=rng.random() < 0.6)
        term, found = await program.node.read(_term_and_leases, timeout_s=REQUEST_S)
        lifetimes.looked(found, term=term, sent=sent, answered=self._network.time())
        self._say(f"the store's time is {program.machine.clock.wall_ms / 1000 - self._network.time():.2f} s ahead")
        if lifetimes.early:
            raise Violation("no TTL ends early", lifetimes.early[0])
        if lifetimes.late:
            raise Violation("no TTL ends late", lifetimes.late[0])


def _term_and_leases(machine: StateMachine) -> tuple[int, set[int]]:
    return machine.records.applied.term, {int(key) for key in keys_in(machine) if key.isdigit()}
