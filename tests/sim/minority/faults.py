"""Faults that last. Each begins when its method is called, and ends with `Faults.end`."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace

from raftkv.raft import RoleName
from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import Cluster
from tests.sim.infrastructure.host import Host
from tests.sim.minority.clients import FAILOVER_S, HANDOVER_S, Clients
from tests.sim.minority.hardware import Hardware, Wire

KINDS = (
    *("narrow_link", "distant_link", "slow_disk", "hanging_disk", "nearly_full_disk", "slow_processor"),
    *("wrong_clock", "other_flags", "crash_loop"),
)
DEATHS = ("death", "frozen_process")
FLAGS = (
    {"quota_backend_bytes": 1 << 20, "keeps_history": True},
    {"quota_backend_bytes": 1 << 20, "limit_history": True},
    {"heartbeat_interval_ms": 10, "election_timeout_ms": 50},
    {"heartbeat_interval_ms": 1000, "election_timeout_ms": 10_000},
    {"max_request_bytes": 1024, "max_txn_ops": 1},
    {"auto_compaction_revisions": 1, "log_bytes_retained": 400, "corrupt_check_time_s": 1.0},
    {"watchdog_fsync_ms": 1, "watchdog_disk_free_bytes": 1 << 40},
)


class Faults:
    """Attributes:
    until: the time at which `end` will be called.
    """

    def __init__(self, cluster: Cluster, clients: Clients, rng: random.Random) -> None:
        self.until = 0.0
        self._cluster = cluster
        self._clients = clients
        self._network = cluster.network
        self._rng = rng
        self._configs = {host: host.config for host in cluster.hosts}
        self._tasks: list[asyncio.Task[None]] = []

    def _begin(self, host: Host, what: str, excuse_s: float = HANDOVER_S) -> Hardware:
        is_leader = host.node is not None and host.node.raft.role is RoleName.LEADER
        self._cluster.say(f"{host.name}{', the leader' if is_leader else ''}: {what}")
        if is_leader:
            self._clients.excuse(excuse_s)
        return self._network.hardware[host.address]

    async def narrow_link(self, host: Host) -> None:
        kilobits, queue_s = self._rng.choice((100, 500, 2000)), self._rng.choice((0.0, 0.05, 0.2))
        directions = self._rng.choice((["outgoing"], ["incoming"], ["outgoing", "incoming"]))
        hardware = self._begin(host, f"{kilobits} kbit/s {' and '.join(directions)}, with a queue of {queue_s} s")
        self._clients.narrow.add(host)
        for direction in directions:
            setattr(hardware, direction, Wire(kilobits * 125, queue_s))

    async def distant_link(self, host: Host) -> None:
        round_trip_s = self._rng.choice((0.1, 0.3, 0.6, 1.8))
        self._begin(host, f"a round trip of {round_trip_s} s").round_trip_s = round_trip_s
        if host is self._cluster.leader():
            self._tasks.append(self._clients.spawn(self._expect_successor(host)))

    async def _expect_successor(self, host: Host) -> None:
        """The clients' time limit would not show a short distance."""
        await asyncio.sleep(HANDOVER_S)
        if any(one.node.raft.leader == host.node.raft.node_id for one in self._clients.healthy if host.node):
            raise Violation("a distant leader is replaced", host.name)

    async def cut_link(self, host: Host) -> None:
        """Only clients still reach the host. One of them watches keys there."""
        self._begin(host, "it is cut off", FAILOVER_S)
        self._network.cut.add(host.address)
        self._tasks.append(self._clients.spawn(self._clients.leave_watch(host)))

    async def slow_disk(self, host: Host) -> None:
        sync_s = self._rng.choice((0.05, 0.2, 1.0))
        self._begin(host, f"a sync takes about {sync_s} s").sync_s = sync_s

    async def hanging_disk(self, host: Host) -> None:
        parts = self._rng.choice((["log"], ["state"], ["log", "state"]))
        hardware = self._begin(host, f"the disk hangs for the {' and the '.join(parts)}")
        for part in parts:
            setattr(hardware, f"{part}_hangs_until", self.until)

    async def nearly_full_disk(self, host: Host) -> None:
        free_bytes = self._rng.choice((100_000, 10_000_000, 68_000_000))
        self._begin(host, f"{free_bytes} bytes are free", 0.0).free_bytes = free_bytes

    async def slow_processor(self, host: Host) -> None:
        """The process runs for a moment in each period, as under a container's limit."""
        period_s = self._rng.choice((0.1, 0.2, 0.4, 1.0))
        self._begin(host, f"the process runs once in {period_s} s").job_s = 0.003

        async def throttle() -> None:
            while True:
                self._pause(host)
                await asyncio.sleep(0.95 * period_s)
                if host.program is not None and host not in self._clients.frozen:
                    self._network.resume(host.program)
                await asyncio.sleep(0.05 * period_s)

        self._tasks.append(self._clients.spawn(throttle()))

    async def wrong_clock(self, host: Host) -> None:
        ahead_s = self._rng.choice((-7200, -20, 20, 7200, 7200, 3e8))
        self._begin(host, f"the clock is {ahead_s} s ahead", 0.0).clock_ahead_s = ahead_s
        if self._rng.random() < 0.3:
            self._crash(host)
            host.start()

    async def other_flags(self, host: Host) -> None:
        self._restart_with(host, self._rng.choice(FLAGS))

    async def long_timeout(self, host: Host) -> None:
        """With the usual heartbeats, this member can stay the leader."""
        self._restart_with(host, {"election_timeout_ms": self._rng.choice((1000, 5000, 20_000))})

    def _restart_with(self, host: Host, flags: dict[str, object]) -> None:
        self._begin(host, f"{flags}", 0.0)
        self._crash(host)
        host.config = replace(host.config, **flags)
        host.start()

    async def crash_loop(self, host: Host) -> None:
        async def repeat() -> None:
            while True:
                self._crash(host)
                await asyncio.sleep(self._rng.uniform(0.0, 1.5))
                host.start()
                await asyncio.sleep(self._rng.uniform(0.0, 2.0))

        self._tasks.append(self._clients.spawn(repeat()))

    async def death(self, host: Host) -> None:
        self._crash(host)

    async def frozen_process(self, host: Host) -> None:
        self._begin(host, "the process stops", FAILOVER_S)
        self._clients.frozen.add(host)
        self._pause(host)

    async def running_clone(self, host: Host) -> None:
        self._begin(host, f"{self._cluster.clone(host).address} is its copy", 0.0)

    async def leadership(self, host: Host) -> None:
        """An operator moves the leadership to a sick member."""
        if (leader := self._cluster.leader()) not in (None, host) and host.node is not None:
            self._cluster.say(f"{host.name} is asked to lead")
            self._clients.excuse(HANDOVER_S)
            leader.program.run(leader.node.transfer_leadership, host.node.raft.node_id)

    def _pause(self, host: Host) -> None:
        if host.program is not None:
            host.program.is_paused = True

    def _crash(self, host: Host) -> None:
        is_silent = self._rng.random() < 0.3
        self._begin(host, "the power fails" if is_silent else "the process is killed", FAILOVER_S)
        host.crash(is_silent=is_silent)

    def end(self) -> None:
        self._cluster.say("ALL FAULTS END")
        for task in self._tasks:
            task.cancel()
        for clone in self._cluster.clones:
            clone.crash()
        self._network.hardware.clear()
        self._network.cut.clear()
        self._clients.frozen.clear()
        self._clients.narrow.clear()
        for host, config in self._configs.items():
            if host.config is not config:
                self._crash(host)
                host.config = config
            host.start()
            self._network.resume(host.program)
