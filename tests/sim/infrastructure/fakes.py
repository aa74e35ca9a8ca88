"""Replaces the threads, sockets and random numbers of `raftkv serve`, and the storage of the tie-breaker's record."""

from __future__ import annotations

import asyncio
import itertools
import random
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from raftkv.client.transport import channel, endpoint
from raftkv.errors import Unavailable
from raftkv.net.listeners import listener, time_per_iteration
from raftkv.node import ApplyQueue
from raftkv.node.health.flight_record import FlightRecord
from raftkv.raft.tie_breaker import TieBreakerRecord
from raftkv.server import Answers, server
from raftkv.server.background import tasks, tie_breaker
from raftkv.server.background.fingerprint import FingerprintKeeper
from raftkv.server.calls import ranges
from raftkv.server.services import report
from raftkv.startup import earlier_cluster, force_new_cluster, join, node_process, own_address, rebuilding
from raftkv.state.machine import StateMachine, StoreLimits
from raftkv.storage import DataDir, WalOptions, WalQueue, set_aside, wal
from raftkv.transport import dialing, failure_detection, transport
from raftkv.transport.link_monitor import LinkMonitor
from tests.sim.infrastructure.network import Network, PlainServer
from tests.sim.nodes.loop import PROCESS
from tests.sim.nodes.ports import VirtualApplier, VirtualLog
from tests.sim.swarm import MS

QUORUM_WAIT_S = 4.0
STEP_CPU_S = 5e-6
"""The CPU time of each step of a write, which steers the turns."""
MAP_BYTES = 4 << 20
LOG = WalOptions(segment_bytes=16384)

Records = dict[tuple[str, int, int], TieBreakerRecord]
"""The tie-breakers' records, by installation (`HostProcess.site`), cluster ID and random ID."""


class _Log(WalQueue):
    def __init__(self, network: Network, log: Any, *, failed: Callable[[BaseException], None]) -> None:
        super().__init__(log, failed=failed, clock=network.time)
        self._thread = VirtualLog(super(), network.sync_delay)
        self.save, self.compact = self._thread.save, self._thread.compact
        self.in_flight_since = self._thread.in_flight_since

    def close(self, _timeout_s: float) -> bool:
        self._thread.end()
        return True


class _Applier(VirtualApplier):
    idle_wait = 500 * MS

    def __init__(self, network: Network, looked_at: Any, machine: StateMachine, post: Any, *, wanted: Any) -> None:
        queue = ApplyQueue(machine, post, wanted=wanted)
        delay = partial(network.apply_delay, machine)
        super().__init__(machine, queue, delay, partial(looked_at, PROCESS.get(), machine))
        self._network = network
        self.observe = queue.observe

    def apply(self, entries: Any) -> None:
        if self._network.is_applying():
            self.occupy()
        super().apply(entries)

    def start(self) -> None:
        pass

    def close(self, _timeout_s: float) -> bool:
        self.end()
        return True


class _Record:
    def __init__(self, network: Network, records: Records, _address: str, **ids: Any) -> None:
        self._network = network
        self._records = records
        self._name = PROCESS.get().site, ids["cluster_id"], ids["record_id"]

    async def _arrive(self) -> None:
        await asyncio.sleep(5 * self._network.delay() / 1e6)
        if PROCESS.get().is_dead:
            raise Unavailable("the process has ended")

    async def read(self) -> TieBreakerRecord:
        await self._arrive()
        if self._name not in self._records:
            raise Unavailable("the record does not exist")
        return self._records[self._name]

    async def swap(self, expected: TieBreakerRecord, new: TieBreakerRecord) -> bool:
        if await self.read() != expected:
            return False
        self._records[self._name] = new
        return True

    async def check_writable(self) -> None:
        """This record refuses no writes."""

    async def create(self, first: TieBreakerRecord) -> None:
        await self._arrive()
        self._records[self._name] = first

    async def has_cluster(self) -> bool:
        await self._arrive()
        return any(name[:2] == self._name[:2] for name in self._records)

    async def close(self) -> None:
        pass


def _nothing(*_: Any) -> None:
    return None


@contextmanager
def faked(network: Network, records: Records, looked_at: Callable[[Any, StateMachine], None]) -> Iterator[None]:
    """Let nodes run on the virtual loop. `looked_at` is called with the process after each job of its state machine."""
    rng = random.Random(network.world.rng.getrandbits(64))
    limits = StoreLimits(map_bytes=MAP_BYTES)
    cpu_clock = partial(next, itertools.count(0.0, STEP_CPU_S))
    open_machine = partial(StateMachine.open, limits=limits, clock=network.time, cpu_clock=cpu_clock)
    open_record = partial(_Record, network, records)

    def open_monitor(self: server.Server, *_: Any) -> None:
        self._space = SimpleNamespace(free_bytes=None)

    replaced = {
        server: {
            "Applier": partial(_Applier, network, looked_at),
            # Readiness only causes a log line here, and its reads would change what each seed reproduces.
            "wait_until_ready": lambda *_: asyncio.sleep(0),
            "WalWriter": partial(_Log, network),
            "gc": SimpleNamespace(collect=_nothing, freeze=_nothing, callbacks=[]),
            "random": SimpleNamespace(Random=lambda: random.Random(rng.getrandbits(64))),
        },
        tasks: {"keep_giving_back": partial(asyncio.sleep, 0)},
        FingerprintKeeper: {"run": lambda _: asyncio.sleep(0)},  # It starts real threads.
        server.Server: {
            "_open_monitor": open_monitor,
            "_open_flight_record": lambda _, data_dir: FlightRecord(run=data_dir.incarnation, clock=network.time),
        },
        StateMachine: {"open": staticmethod(open_machine)},
        DataDir: {"open": staticmethod(partial(DataDir.open, random_bytes=rng.randbytes))},
        time: {"monotonic": network.time, "time_ns": lambda: int((1.8e9 + network.time()) * 1e9)},
        ranges: {"monotonic": network.time},
        set_aside: {"time": SimpleNamespace(strftime=time.strftime, gmtime=lambda: time.gmtime(network.time()))},
        wal: {"WalOptions": lambda: LOG},
        endpoint: {"_random": random.Random(0)},
        time_per_iteration: {"time": SimpleNamespace(perf_counter=network.time)},
        secrets: {"randbits": rng.getrandbits, "randbelow": rng.randrange},
        listener: {"bound_sockets": network.bound_sockets, "PlainServer": PlainServer},
        # The simulated network connects to a host by its name, and its round trip never changes.
        dialing: {"is_ip_address": lambda _: True},
        failure_detection: {"is_ip_address": lambda _: True},
        channel: {"is_ip_address": lambda _: True},
        LinkMonitor: {"_ping": _nothing},
        transport: {"DIAL_WAIT_MAX_S": 1.0},
        own_address: {"resolved": lambda *_: asyncio.sleep(0, ())},
        join: {"bound_sockets": network.bound_sockets},
        node_process: {
            "answers_of": lambda _: Answers(clients=listener.NOTHING_BUT_GRPC, monitors=listener.NOTHING_BUT_GRPC)
        },
        report: {"disk_of": _nothing, "machine_id": cache(report.machine_id)},
        rebuilding: {"QUORUM_WAIT_S": QUORUM_WAIT_S},
        tie_breaker: {"open_record": open_record},
        earlier_cluster: {"open_record": open_record},
        force_new_cluster: {"open_record": open_record},
    }
    with ExitStack() as stack:
        for owner, values in replaced.items():
            stack.enter_context(patch.multiple(owner, **values))
        yield
