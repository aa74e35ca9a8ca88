"""A run of tier three."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

from raftkv.startup import rebuilding
from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import AUTO_LAYOUTS, DEFAULT_STATE, GROWN_LAYOUTS, LAYOUTS, Cluster
from tests.sim.infrastructure.empty_disks import EMPTY_DISKS, only_added_members_keep_their_data, start_in_any_order
from tests.sim.infrastructure.episodes import MILD, Havoc, follow_the_manual, pause
from tests.sim.infrastructure.fakes import faked
from tests.sim.infrastructure.meetings import MEETINGS
from tests.sim.infrastructure.network import Network
from tests.sim.nodes.loop import PROCESS
from tests.sim.scenario import Result
from tests.sim.schedule import Schedule
from tests.sim.world import World
from tests.support import memory_directory

RUN_MAX = 400_000_000
"""Virtual microseconds after which a run counts as stuck."""
SETTLE_S = 10.0
FIRST_AUTO_SEED = 1_000_000
"""From this seed on, members have `--initial-cluster-state auto`. Lower ones keep their meaning, as tests name them."""
FIRST_GROWN_SEED = 2_000_000
"""From this seed on, every other cluster also has members that `--initial-cluster` does not list."""
FIRST_DEFAULT_SEED = 3_000_000
"""From this seed on, half of the seeds draw the layouts and faults of the lowest seeds, but with the default flags."""


class Run:
    network_type = Network
    layouts = LAYOUTS
    mild = MILD
    meetings = MEETINGS
    run_max = RUN_MAX

    def __init__(self, seed: int, *, trace: list[str] | None = None, schedule: Schedule | None = None) -> None:
        self.seed = seed
        self.strikes = 0
        self._schedule = schedule or Schedule()
        self._world = World(random.Random(f"tier three {seed}"), None, None, events_max=1_000_000)
        self._world.trace = trace
        self._network = self.network_type(self._world)

    def run(self) -> Result:
        """Raises Violation."""
        world, network = self._world, self._network
        with memory_directory("raftkv-sim-") as directory, network.running(), self._logged(directory):
            cluster = self._cluster = Cluster(world.rng.choice(self.layouts), network, directory, self._say)
            checks = cluster.checks
            with self._faked(), self._watched_rebuilds():
                script, clients = network.create_task(self._script()), network.create_task(self._load())
                try:
                    world.run_until(self.run_max, lambda: script.done() or checks.violation is not None)
                    violation, is_done = checks.violation, script.done()
                finally:
                    self._end(script, clients)
        if violation is not None:
            raise violation
        if not is_done:
            raise Violation("the cluster heals", "an episode waits for a write that never succeeds")
        script.result()
        for complaint in network.complaints:
            raise Violation("nothing fails unnoticed", f"{complaint}") from complaint.get("exception")
        acknowledged = len(checks.acknowledged)
        return Result(self.seed, world.now, world.events, 0, 0, acknowledged, 0, checks.rebuilds, 0, 0, 0, 0)

    def _faked(self) -> AbstractContextManager[None]:
        return faked(self._network, self._cluster.records, self._cluster.checks.looked_at)

    async def _load(self) -> None:
        await self._cluster.keep_writing()

    async def _start(self) -> None:
        cluster = self._cluster
        self._say(f"{cluster.layout}")
        for host in cluster.hosts:
            # A member that joins before the number of voters is stored gets a vote, and keeps it for a minute.
            while host.join and not cluster.knows_its_size():  # noqa: ASYNC110
                await asyncio.sleep(0.5)
            host.start()
        await cluster.heal("the first start")

    async def _script(self) -> None:
        cluster = self._cluster
        rng = cluster.rng = random.Random(f"episodes {self.seed}")  # A seed keeps its faults when the nodes change.
        await self._start()
        if self.seed % 2 == 0:
            episodes = [rng.choice(self.mild), rng.choice(self.mild)]
            if self.seed % 4 == 2:
                episodes.append(self.meetings[self.seed // 4 % len(self.meetings)])
            for episode in episodes:
                await self._strike(episode.__name__, lambda episode=episode: episode(cluster))
                await cluster.heal(episode.__name__)
            return
        cluster.checks.may_lose = True
        havoc = Havoc(cluster)
        for fault in rng.choices(havoc.faults, k=rng.randint(2, 6)):
            await pause(cluster)
            await self._strike(fault.__name__, fault)
        await havoc.end()
        if not await cluster.heals_within(SETTLE_S):
            await follow_the_manual(cluster)
            await cluster.heal("--force-new-cluster")

    async def _strike(self, name: str, fault: Any) -> None:
        self.strikes += 1
        if self._schedule.allows(name, self.strikes):
            self._say(name.replace("_", " ").upper())
            await fault()

    def _end(self, *tasks: asyncio.Task[None]) -> None:
        """End all nodes, so that they close their files."""
        cluster = self._cluster
        hosts = (*cluster.hosts, *cluster.clones, *cluster.removed, *(cluster.staging.hosts if cluster.staging else ()))
        trace, self._world.trace = self._world.trace, None
        for task in tasks:
            task.cancel()
        for host in hosts:
            host.crash()
        programs = [program for host in hosts for program in host.ended]
        self._world.run_until(self._world.now + RUN_MAX, lambda: all(one.task.done() for one in programs))
        self._world.run_until(self._world.now + 2_000_000)
        self._world.trace = trace

    def _say(self, text: str, who: str = "--") -> None:
        if self._world.trace is not None:
            self._world.say(who, text.replace(f"{self._directory}/", ""))

    @contextmanager
    def _watched_rebuilds(self) -> Iterator[None]:
        set_aside, cluster = rebuilding.set_aside, self._cluster

        def watched(data_dir: Path, **reason: str) -> Path | None:
            checks = (cluster.staging if PROCESS.get().site else cluster).checks
            had_data = (data_dir / "state" / "data.mdb").exists()
            if not PROCESS.get().is_dead:
                checks.sets_aside(data_dir)
            kept = set_aside(data_dir, **reason)
            checks.has_set_aside(data_dir, kept, had_data)
            return kept

        with patch.object(rebuilding, "set_aside", watched):
            yield

    @contextmanager
    def _logged(self, directory: Path) -> Iterator[None]:
        """Write the log lines of the nodes to the trace, if there is one."""
        self._directory, log = directory, logging.getLogger("raftkv")
        handler = logging.Handler()
        handler.emit = lambda line: PROCESS.get().is_dead or self._say(line.getMessage(), PROCESS.get().host)
        before = log.level
        log.setLevel(logging.CRITICAL + 1 if self._world.trace is None else logging.INFO)
        try:
            with patch.multiple(log, handlers=[handler], propagate=False):
                yield
        finally:
            log.setLevel(before)


class AutoRun(Run):
    """The members have `--initial-cluster-state auto`. Six in seven seeds empty disks while the data is away."""

    layouts = AUTO_LAYOUTS
    episodes = EMPTY_DISKS

    async def _start(self) -> None:
        await start_in_any_order(self._cluster)
        await super()._start()

    async def _script(self) -> None:
        if self.seed % 7 == 0:
            await super()._script()
            return
        cluster = self._cluster
        rng = cluster.rng = random.Random(f"episodes {self.seed}")
        await self._start()
        episode = rng.choice(self.episodes)
        await self._strike(episode.__name__, lambda: episode(cluster))
        await cluster.heal(episode.__name__)


class GrownRun(AutoRun):
    layouts = GROWN_LAYOUTS
    episodes = (only_added_members_keep_their_data,)


class DefaultRun(Run):
    layouts = tuple(replace(layout, state=DEFAULT_STATE) for layout in LAYOUTS)


def run_of(seed: int, **options: Any) -> Run:
    if seed >= FIRST_DEFAULT_SEED and random.Random(f"kind {seed}").random() < 0.5:
        return DefaultRun(seed, **options)
    if seed >= FIRST_GROWN_SEED and seed % 2 and seed % 7:
        return GrownRun(seed, **options)
    return (AutoRun if seed >= FIRST_AUTO_SEED else Run)(seed, **options)
