"""A run of tier ten."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from raftkv.errors import RequestError
from raftkv.node.requests import cost_scheduler
from raftkv.node.requests.cost_scheduler import ReadSets
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.pb.store_pb2 import Command
from raftkv.pb.txns import Txn
from raftkv.server import server
from raftkv.state.auth import THE_NODE
from raftkv.version import CLUSTER_VERSION
from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import HEAL_S, Layout
from tests.sim.infrastructure.host import Host
from tests.sim.minority import run as minority
from tests.sim.minority.clients import Clients
from tests.sim.renewals.owners import PATIENT_S, STEADY_TTL_S, STEADY_USER, Owners
from tests.sim.renewals.promises import Promises
from tests.sim.renewals.shapes import ChangingShapes
from tests.sim.scenario import Result
from tests.state.auth.support import user_changes

TICK_S = 0.05
STEP_S = 0.04
"""Time for each job or step of a slow state machine."""
USUAL_STEP_S = 0.001
CALM_EVERY = 6
"""In one of so many seeds, a backlog on all members is the only fault, and no steady lease may be lost."""
LASTING_EVERY, LASTING_REST = 3, 2
"""These seeds keep a long backlog for a long time, beside large batches. Two in three of them have a failover."""
FAILOVER_S = 2.0
"""Time that the clock may lose in a failover."""
LARGE_BYTES = 300_000
EXPIRY_EVERY = 5
"""One in so many seeds lasts until all leases have ended."""
SHAPES_EVERY, SHAPES_FROM = 8, 4
"""Seeds with this remainder or a higher one also have txns that change their cost."""


class Run(minority.Run):
    layouts = (*[Layout(3, 3)] * 10, Layout(1, 1), Layout(5, 5))

    def run(self) -> Result:
        """`Result.reads` is the number of early responses."""
        return replace(super().run(), reads=self._promises.early_count)

    @contextmanager
    def _faked(self) -> Iterator[None]:
        self._promises = Promises(self._network.time, self._cluster.checks.fail)
        long_ticks = patch.object(server, "NodeConfig", partial(server.NodeConfig, tick_s=TICK_S))
        all_costly = patch.multiple(cost_scheduler, CHEAP_COST=10, ALONE_COST=20)
        with super()._faked(), long_ticks, all_costly, self._promises.observed():
            yield

    async def _script(self) -> None:
        rng = self._rng = random.Random(f"renewals {self.seed}")
        cluster, is_calm = self._cluster, self.seed % CALM_EVERY == 0
        self._clients = Clients(cluster, cluster.hosts, 0)
        self._owners = Owners(cluster, self._promises, rng, has_users=rng.random() < 0.7)
        self._spare_users = [f"user{number}" for number in range(4)]
        # Without watchdogs, a slow member never refuses, so its backlog gets longer.
        watchdogs = {f"watchdog_{name}_ms": 0 for name in ("fsync", "apply", "loop")} if rng.random() < 0.3 else {}
        for host in cluster.hosts:
            host.config = replace(
                host.config, heartbeat_interval_ms=100, election_timeout_ms=500, snapshot_count=20, **watchdogs
            )
        await self._start()
        while any(one.machine.records.cluster_version < CLUSTER_VERSION for one in cluster.programs()):  # noqa: ASYNC110
            await asyncio.sleep(TICK_S)
        await self._add_users()
        tasks = [self._clients.spawn(self._keep_losing_leases())]
        if self.seed % SHAPES_EVERY >= SHAPES_FROM:
            tasks.append(self._clients.spawn(ChangingShapes(self._owners, cluster.hosts, rng).run()))
        if self.seed % LASTING_EVERY == LASTING_REST:
            await self._strike("lasting backlog", self._lasting_backlog)
        else:
            await self._strike("backlog", self._backlog_beside_steady_leases if is_calm else self._backlog_with_faults)
        for task in tasks:
            task.cancel()
        await self._wait_until_applied()
        if self.seed % EXPIRY_EVERY == 1:
            await self._wait_until_all_expire()

    def _spawn(self, work) -> None:
        self._clients.spawn(self._quietly(work)).add_done_callback(lambda _: work.close())

    async def _quietly(self, work) -> None:
        with suppress(RequestError):
            await work

    async def _add_users(self) -> None:
        if self._owners.has_users:
            changes = [change for name in ("root", STEADY_USER, *self._spare_users) for change in user_changes(name)]
            changes += [{"user_grant_role": {"user": "root", "role": "root"}}, {"enable": {}}]
            await self._owners.write(*(Command(auth=change) for change in changes))

    async def _keep_losing_leases(self) -> None:
        while True:
            self._spawn(self._owners.live_and_lose(self._spare_users, self._spawn))
            await asyncio.sleep(self._rng.uniform(0.0, 0.4))

    # Faults

    async def _backlog(self, slow: list[Host], for_s: float) -> None:
        """Give these members about so much work at once. Each put with `prev_kv` is a step of its own."""
        self._say(f"SLOW FOR {for_s:.1f} s: {', '.join(host.name for host in slow)}")
        for host in slow:
            self._network.hardware[host.address].job_s = STEP_S
        count = self._rng.randint(1, 12)
        puts = [
            {"request_put": {"key": b"root/%d" % one, "prev_kv": True}} for one in range(int(for_s / STEP_S / count))
        ]
        for _ in range(count):
            costly = Command(txn={"success": puts, "failure": [{"request_txn": {}}]})
            self._spawn(self._owners.write(costly, caller=self._owners.caller("root")))
            await asyncio.sleep(self._rng.uniform(0.0, 0.05))
        await asyncio.sleep(for_s)
        for host in slow:
            self._network.hardware[host.address].job_s = USUAL_STEP_S

    async def _backlog_beside_steady_leases(self) -> None:
        await asyncio.sleep(1.0)
        leases = {host: await self._owners.steady_lease() for host in self._cluster.hosts}
        holding = [self._clients.spawn(self._owners.hold(lease, host, self._spawn)) for host, lease in leases.items()]
        await asyncio.sleep(0.5)
        await self._backlog(self._cluster.hosts, self._rng.uniform(1.3, 2) * STEADY_TTL_S)
        await asyncio.sleep(STEADY_TTL_S / 2)
        for task in holding:
            task.cancel()

    async def _backlog_with_faults(self) -> None:
        rng, hosts = self._rng, self._cluster.hosts
        await asyncio.sleep(rng.uniform(0.5, 1.5))
        slow, for_s = rng.choice((hosts, rng.sample(hosts, 1))), rng.uniform(2.0, 5.0)
        faults = rng.choices((self._hand_over, self._restart_leader, self._fall_behind), k=rng.randint(0, 2))

        async def disturb() -> None:
            for fault in faults:
                await asyncio.sleep(rng.uniform(0.0, for_s / 2))
                await self._strike(fault.__name__, fault)

        await asyncio.gather(self._backlog(slow, for_s), disturb())

    async def _lasting_backlog(self) -> None:
        """Callers repeat their costly txns, so that the backlog can stay longer than the TTL of a steady lease."""
        rng, hosts, owners = self._rng, self._cluster.hosts, self._owners
        fault = rng.choice((None, self._hand_over, self._restart_leader)) if len(hosts) > 1 else None
        await asyncio.sleep(1.0)
        leases = {host: await owners.steady_lease() for host in (() if fault else hosts)}
        tasks = [self._clients.spawn(owners.hold(lease, host, self._spawn)) for host, lease in leases.items()]
        abandoned = await owners.steady_lease()
        await asyncio.sleep(1.2)  # A member that restarts has committed the leases.
        for host in hosts:
            self._network.hardware[host.address].job_s = STEP_S
        callers_count, takes_turns = rng.randint(2, 8), rng.random() < 0.3
        self._say(f"{callers_count} CALLERS REPEAT A COSTLY TXN{', IN TURNS' * takes_turns}")
        tasks += [self._clients.spawn(self._repeat_costly_txn(number, takes_turns)) for number in range(callers_count)]
        ending = self._clients.spawn(self._quietly(owners.abandon(abandoned, faults_s=FAILOVER_S if fault else 0.0)))
        await asyncio.sleep(rng.uniform(0.1, 2.0))
        for _ in range(rng.randint(0, 10)):
            large = Command(put={"key": b"root/large", "value": bytes(LARGE_BYTES)})
            self._spawn(owners.write(large, caller=owners.caller("root"), timeout_s=PATIENT_S))
        await (self._strike(fault.__name__, fault) if fault else owners.get_short_lease(rng.choice(hosts)))
        await ending
        for task in tasks:
            task.cancel()
        for host in hosts:
            self._network.hardware[host.address].job_s = USUAL_STEP_S

    async def _repeat_costly_txn(self, number: int, takes_turns: bool) -> None:
        puts = [{"request_put": {"key": b"root/%d" % one, "prev_kv": True}} for one in range(12)]
        costly = Command(txn={"success": puts, "failure": [{"request_txn": {}}]})
        options = {"caller": self._owners.caller("root"), "timeout_s": PATIENT_S}
        if takes_turns:
            options |= {"read_sets": ReadSets({0: Txn(costly.txn)}), "connection": f"caller {number % 3}"}
        while True:
            await self._quietly(self._owners.write(costly, costly, **options))
            await asyncio.sleep(0.01)

    async def _hand_over(self) -> None:
        if (leader := self._cluster.leader()) and len(self._cluster.hosts) > 1:
            leader.program.run(leader.node.transfer_leadership)

    async def _restart_leader(self) -> None:
        if leader := self._cluster.leader():
            leader.crash()
            leader.start()

    async def _fall_behind(self) -> None:
        """A member is cut off with its backlog, and then often needs a snapshot."""
        self._cluster.cut(self._rng.choice(self._cluster.hosts))
        await asyncio.sleep(self._rng.uniform(0.5, 2.5))
        self._cluster.cut()

    # The end

    async def _wait_until_applied(self) -> None:
        """Early responses are compared with the results in the log only now."""
        goal = max((host.node.raft.commit_index for host in self._cluster.hosts if host.node), default=0)
        while not self._is_up() or any(host.node.raft.applied_index < goal for host in self._cluster.hosts):  # noqa: ASYNC110
            await asyncio.sleep(TICK_S)

    def _is_up(self) -> bool:
        return all(host.node for host in self._cluster.hosts)

    async def _wait_until_all_expire(self) -> None:
        """Owners renew a lease only a few times."""
        end = self._network.time() + HEAL_S
        while self._network.time() < end:
            await asyncio.sleep(1.0)
            with suppress(RequestError):
                if self._cluster.is_whole() and not await self._owners.at(None, _mortal_leases):
                    return
        raise Violation("a lease that nobody renews ends", f"not within {HEAL_S} s")


async def _mortal_leases(program) -> list[int]:
    found = await program.server.node.read(lambda machine: machine.leases.list(THE_NODE), timeout_s=1.0)
    return [one.ID for one in found.leases if one.ID not in EVICTABLE_LEASES]
