"""A run of tier seven."""

from __future__ import annotations

import asyncio
import math
import random
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import patch

import raftkv.aio
from raftkv.client.coordination import reader_queue
from raftkv.offline.restoring import restore
from raftkv.server.queues import lock_waiters
from raftkv.state.machine import jumps
from tests.application.context import Context, Setting, call
from tests.application.history import require
from tests.application.restores import GoBack, wait_across_restores
from tests.application.running import FALLBACKS, compact, draw_features, run_application
from tests.rigs.production import PASSWORD, user_requests
from tests.sim.application.beliefs import checked_beliefs
from tests.sim.application.fakes import faked_client
from tests.sim.application.geography import ZonedNetwork
from tests.sim.application.roaming import Roaming
from tests.sim.application.session_checks import SessionChecks
from tests.sim.application.write_checks import checked_writes
from tests.sim.checkers import Violation
from tests.sim.hiccups import run as hiccups
from tests.sim.infrastructure.cluster import HEAL_S, POLL_INTERVAL_S, Layout
from tests.sim.infrastructure.host import Host
from tests.sim.infrastructure.network import HostProcess
from tests.sim.minority.hardware import CLIENTS, on_hardware
from tests.sim.scenario import Result

STOP_S = 10.0
"""Docker kills a container that needs longer to stop."""
FAULT_S = 5.0
"""The longest fault. It outlasts the TTLs and timeouts of the application."""
FAILOVER_S = 4.5
"""A watch can need 2.5 s to leave a silent member. Head starts, the client's pause and its next step come on top."""
REFUSAL_S = 4.0
"""Further time at a member that is cut off from its peers. It answers, and refuses requests only after this time."""
CLOSE_S = 300
"""Several nested blocks can each wait for a timeout of 15 s."""
FIRST_RESTORE_SEED = 10_000_000
"""From here on, a seed only waits for jobs across restores, which is quick. A third of the others end with that."""


class Run(hiccups.Run):
    network_type = ZonedNetwork
    layouts = (*[Layout(3, 3)] * 6, Layout(2, 2, has_tie_breaker=True), Layout(5, 5))

    def run(self) -> Result:
        with checked_beliefs(), checked_writes():
            result = super().run()
        if self.seed >= FIRST_RESTORE_SEED:
            return replace(result, fingerprint=zlib.crc32(repr(self._outcomes).encode()), reads=len(self._outcomes))
        history = self._application.history
        fingerprint = zlib.crc32(repr([(one.key, one.item.mod_revision) for one in history.events(b"")]).encode())
        return replace(result, fingerprint=fingerprint, committed=history.revision, reads=len(self._application.checks))

    @contextmanager
    def _faked(self) -> Iterator[None]:
        self._sessions = SessionChecks(self._cluster.checks.fail)
        with (
            on_hardware(self._network, self._cluster.records, self._sessions.looked_at),
            faked_client(random.Random(f"client {self.seed}"), self._network.time),
            # The simulated wall clocks begin in 2001, and files have real times.
            patch.multiple(jumps, EPOCH_MS=10**12, FILE_AHEAD_MAX_S=math.inf),
            ExitStack() as self._patches,
        ):
            yield

    async def _script(self) -> None:
        # With its own random numbers, a seed keeps its features and faults when the nodes' code changes.
        rng = self._rng = random.Random(f"tier seven {self.seed}")
        features, is_calm = draw_features(rng), self.seed % 3 == 0
        if self.seed % 4 == 3:
            features.append(FALLBACKS)
            self._patches.enter_context(patch.object(lock_waiters, "WAITERS_MAX", 0))
        if self.seed % 2:  # A few readers then count as a long queue.
            self._patches.enter_context(patch.object(reader_queue, "SHORT_KEYS_MAX", 2))
        snapshot_count = rng.choice((20, 10_000))
        for host in self._cluster.hosts:
            host.config = replace(host.config, snapshot_count=snapshot_count, watch_progress_notify_interval_s=0.7)
        self._say(self._network.place([host.address for host in self._cluster.hosts], self.seed))
        await self._start_with_default_timeouts()
        setting = Setting(
            seed=str(self.seed),
            endpoints=[f"{host.address}:2379" for host in self._cluster.hosts],
            credentials=lambda user: {"user": user, "password": PASSWORD} if "login" in features else {},
            features=features,
            is_calm=is_calm,
            ttl_s=10 if is_calm else 3,
            timeout_s=15.0 if is_calm else rng.choice((1.0, 3.0, 10.0)),
        )
        self._say(f"{'maintenance' if is_calm else 'faults'} with {', '.join(features)}")
        self._process = HostProcess(CLIENTS)
        await self._process.run(self._network.create_task, self._run_clients(setting))

    async def _run_clients(self, setting: Setting) -> None:
        if "login" in setting.features:
            async with raftkv.aio.connect(setting.endpoints) as kv:
                for path, fields in user_requests():
                    await call(kv, path, **fields)
        self._outcomes: list[str] = []
        if self.seed < FIRST_RESTORE_SEED:
            self._application = await self._run_application(setting)
        if self.seed >= FIRST_RESTORE_SEED or self.seed % 3 == 1:
            await self._strike("go_back", partial(self._wait_across_restores, setting))

    async def _wait_across_restores(self, setting: Setting) -> None:
        run = Context(replace(setting, seed=f"{setting.seed}-restores"))
        self._outcomes = await wait_across_restores(run, self._back_up)
        self._say(f"the waits: {', '.join(self._outcomes)}")

    async def _back_up(self) -> GoBack:
        await self._wait_until_whole()
        source = self._cluster.leader()
        copy = self._cluster.disks.copy(source.disk)
        return partial(self._force, source, copy) if self._rng.random() < 0.4 else partial(self._restore, copy)

    async def _crash_for_good(self) -> None:
        for host in self._cluster.hosts:
            host.crash(is_silent=self._rng.random() < 0.3)
        await asyncio.sleep(self._rng.uniform(0.1, FAULT_S))
        self._sessions.begin_anew()

    async def _force(self, host: Host, copy: Path) -> None:
        self._say(f"{host.name} IS FORCED WITH AN OLDER DISK")
        await self._crash_for_good()
        self._cluster.records.clear()
        host.disk = self._cluster.disks.copy(copy)
        host.start(force_new_cluster=True)

    async def _restore(self, copy: Path) -> None:
        self._say("ALL MEMBERS ARE RESTORED")
        await self._crash_for_good()
        self._cluster.records.clear()
        for host in self._cluster.hosts:
            host.disk = self._cluster.disks.empty()
            restore(copy / "state" / "data.mdb", replace(host.config, data_dir=host.disk), skip_hash_check=True)
            host.start()

    async def _run_application(self, setting: Setting) -> Context:
        operator = HostProcess(CLIENTS)  # It continues while the application is paused.
        spawn = partial(operator.run, self._network.create_task)
        roaming = Roaming(self._cluster, setting)
        roaming.observe(self._patches)
        async with roaming.running():
            application = await run_application(setting, lambda run: spawn(self._disturb(run)))
            await roaming.come_to_rest()
            await self._wait_until_whole()  # The lag before a client's move can leave one member of a pair alone.
            await self._strike("lose_a_zone", partial(self._lose_a_zone, roaming))
            await roaming.come_to_rest()
            await roaming.stay_quiet()
            await self._strike("refuse_clients", roaming.be_refused)
        return application

    def _end(self, *tasks: asyncio.Task[None]) -> None:
        """Also wait for the clients of a failed run. Their cleanup ends only by timeouts, because the nodes are gone."""
        super()._end(*tasks)
        self._world.run_until(self._world.now + CLOSE_S * 1_000_000, lambda: all(task.done() for task in tasks))
        assert all(task.done() for task in tasks), f"a cancelled client still runs after {CLOSE_S} s"

    async def _lose_a_zone(self, roaming: Roaming) -> None:
        """The zone with the most connections fails until all clients are served elsewhere."""
        network, zone = self._network, self._network.zones[roaming.busiest_member()]
        hosts = [host for host in self._cluster.hosts if host.address in zone]
        kinds = ["crashed", "without power", "hidden"]
        if not self._cluster.layout.has_tie_breaker:  # Its record stays reachable, so the lost zone could continue.
            kinds += ["dark", "dark", "cut off"]
        kind = self._rng.choice(kinds)
        self._say(f"{', '.join(zone)}: {kind}")
        if kind in ("dark", "hidden"):
            network.hidden.update(zone)
        if kind in ("dark", "cut off"):
            network.cut.update(zone)
        if kind in ("crashed", "without power"):
            for host in hosts:
                host.crash(is_silent=kind == "without power")
        await roaming.served_within(FAILOVER_S + REFUSAL_S if kind == "cut off" else FAILOVER_S)
        self._say("THE ZONE RETURNS")
        network.hidden.clear()
        network.cut.clear()
        for host in hosts:
            host.start()
        await self._wait_until_whole()

    async def _disturb(self, run: Context) -> None:
        cluster, rng = self._cluster, self._rng
        faults = [self.restart, self.restart, self.hiccup]
        if not run.setting.is_calm:
            faults += [self.crash, self.crash, self.crash_all, self.link_gap, self.dark_zone]
            faults += [self.pause_clients, self.lose_responses, self.congest]
        for fault in rng.choices(faults, k=3):
            await asyncio.sleep(rng.uniform(0.5, 2.5))
            if rng.random() < 0.4:
                await self._strike("compact", lambda: self._process.run(self._network.create_task, compact(run)))
            host = rng.choice((cluster.leader() or cluster.hosts[0], rng.choice(cluster.hosts)))
            await self._strike(fault.__name__, partial(fault, host, rng.uniform(0.0, FAULT_S)))
            await self._wait_until_whole()

    async def _wait_until_whole(self) -> None:
        end = self._network.time() + HEAL_S
        while not self._cluster.is_whole():
            require(self._network.time() < end, "the cluster heals", f"not within {HEAL_S} s")
            await asyncio.sleep(POLL_INTERVAL_S)

    async def restart(self, host: Host, _for_s: float) -> None:
        try:
            async with asyncio.timeout(STOP_S):
                await host.stop()
        except TimeoutError:
            raise Violation("a planned stop ends in time", host.name) from None
        host.start()

    async def hiccup(self, _host: Host, _for_s: float) -> None:
        await self._hiccup(self._rng)

    async def crash(self, host: Host, for_s: float) -> None:
        host.crash(is_silent=self._rng.random() < 0.5)
        await asyncio.sleep(for_s)
        host.start()

    async def crash_all(self, _host: Host, for_s: float) -> None:
        await asyncio.gather(*(self.crash(host, self._rng.uniform(0, for_s)) for host in self._cluster.hosts))

    async def dark_zone(self, host: Host, for_s: float) -> None:
        """Drop all packets of a zone, also those of the clients."""
        zone = self._network.zones[host.address]
        self._network.hidden.update(zone)
        await asyncio.gather(*(self.link_gap(one, for_s) for one in self._cluster.hosts if one.address in zone))
        self._network.hidden.clear()

    async def pause_clients(self, _host: Host, for_s: float) -> None:
        self._process.is_paused = True
        try:
            await asyncio.sleep(for_s)
        finally:
            self._network.resume(self._process)

    async def congest(self, _host: Host, _for_s: float) -> None:
        """Delay the responses to the application, and then hold its requests until its leases have expired."""
        network = self._network
        network.response_delay_s = self._rng.uniform(0.5, 1.4)
        await asyncio.sleep(1.5)
        network.response_delay_s = 0.0
        network.requests_wait_until = network.time() + FAULT_S
        await asyncio.sleep(FAULT_S)

    async def lose_responses(self, _host: Host, for_s: float) -> None:
        """Break the application's connections while its writes wait for the disks."""
        for _ in range(3):
            await asyncio.gather(*(self.disk_stall(host, for_s / 8) for host in self._cluster.hosts))
            for connection in list(self._process.sockets):
                connection.close()
            await asyncio.sleep(0.3)
