"""A production installation with its clients, and the measurement of a fault.

async with running_fleet(Shape(clients=300, history=50_000)) as fleet:
    outcome = await fleet.measure(kill_leader)      # from scenarios.py, or any coroutine function of the fleet
"""

from __future__ import annotations

import asyncio
import math
import os
import resource
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.fleet.bystander import Bystander, port_of
from benchmarks.fleet.marks import MARK_KEY, mark_value
from benchmarks.fleet.model_process import ModelProcess, model_process
from benchmarks.fleet.real_clients import RealClients
from raftkv.lab.cluster import SERVE
from raftkv.pb import paths, rpc_pb2
from raftkv.system.process import ProcessRef, family_of
from tests.rigs.gauges import cpu_seconds, heap_bytes
from tests.rigs.production import PASSWORD, Site, production
from tests.rigs.production_secret import production_with_secret
from tests.rigs.scratch import scratch_directory

SERVED_SHARE: Final = 0.99
LIMIT_S: Final = 30.0
ARRIVAL_S: Final = 240.0
_QUIET_S: Final = 0.5
_QUIET_CORES: Final = 0.3
_POLL_S: Final = 0.02
_SETTLE_POLL_S: Final = 0.25


@dataclass(frozen=True, kw_only=True)
class Shape:
    """A fleet.

    Attributes:
        clients: modelled ones.
        history: changes of keys that no client watches. The clients' watches date from all parts of it.
        with_password: the clients log in with one password, besides having a certificate.
        is_balanced: a modelled client has one connection, as behind a balancer, instead of one to each member.
        python_clients, etcdctl_clients: real ones, which have all endpoints.
    """

    clients: int
    history: int = 0
    with_password: bool = False
    is_balanced: bool = False
    python_clients: int = 3
    etcdctl_clients: int = 3


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """What a fault has done, until all clients were served and had renewed their leases, or until the limit.

    Attributes:
        served_s: until 99 % of the clients had a mark, for the slowest mark. None if that took longer than the limit.
        real_served_s: the same for the slowest real client.
        unserved: clients that lack a mark at the end.
        lost_leases: clients that have lost a lease, including `real_lost_leases`.
        write_s: the longest write of the bystander.
        needless_elections: terms beyond one for each leader that was ended.
        errors: of the modelled clients and of etcdctl, by text.
        cpu_s: CPU time of all members.
        kib_per_client: growth of all members' memory since before the first client and the history. None after a fault.
        model_cpu_s, model_stall_s: CPU time and longest pause of the process of the modelled clients.
        other_cores: cores that other processes have used. With the previous two, it shows if the host was the limit.
    """

    served_s: float | None
    real_served_s: float | None
    unserved: int
    lost_leases: int
    real_lost_leases: int
    write_s: float
    needless_elections: int
    logins: int
    errors: dict[str, int]
    took_s: float
    cpu_s: float
    kib_per_client: float | None
    model_cpu_s: float
    model_stall_s: float
    other_cores: float


class _Meters(NamedTuple):
    """Seconds of the clock, and of CPU time."""

    clock: float
    members: float
    model: float
    bystander: float
    host: float


class Fleet:
    """The running members and clients. A fault calls `send`, `put_mark`, `wait_until_ended` and `start`."""

    def __init__(self, site: Site, bystander: Bystander, model: ModelProcess, real: RealClients) -> None:
        self.site = site
        self.names = site.cluster.names
        self._ports = {name: port_of(endpoint) for name, endpoint in site.cluster.endpoints.items()}
        self._processes = {name: ProcessRef.of(site.cluster.pid(name)) for name in self.names}
        """Of the members that have not ended."""
        self._bystander = bystander
        self._model = model
        self._real = real
        self._mark_times = [0.0]
        self._needed_elections = 0
        self._has_had_fault = False
        self._empty_bytes = self._memory_bytes()

    # The steps of a fault

    async def leader(self) -> str:
        return (await self._leadership())[0]

    async def send(self, number: signal.Signals, *names: str) -> None:
        """Send a signal that ends these members."""
        self._needed_elections += await self.leader() in names
        self._has_had_fault = True
        for name in names:
            self._processes[name].send(number)

    async def put_mark(self) -> None:
        self._mark_times.append(time.monotonic())
        await self._bystander.put_mark(len(self._mark_times) - 1)

    async def wait_until_ended(self, *names: str) -> None:
        async with asyncio.timeout(ARRIVAL_S):
            while any(self._processes[name].alive for name in names):  # noqa: ASYNC110
                await asyncio.sleep(_POLL_S)
        await asyncio.to_thread(self.site.cluster.stop, *names)
        for name in names:
            del self._processes[name]

    async def start(self, *names: str) -> None:
        """Start members, without waiting for them."""
        await asyncio.to_thread(self.site.cluster.start, names, wait=False)
        self._processes |= {name: ProcessRef.of(self.site.cluster.pid(name)) for name in names}

    async def wait_until_serving(self, name: str) -> None:
        await self._bystander.get(MARK_KEY, self._ports[name])

    # Measuring

    async def measure(
        self, fault: Callable[[Fleet], Awaitable[None]], *, limit_s: float = LIMIT_S, with_writes: bool = True
    ) -> Outcome:
        """Run a fault, and wait at most `limit_s` after it for the clients."""
        first_mark, (_, first_term) = len(self._mark_times), await self._leadership()
        earlier, earlier_lost = await self._model.ask("report"), await self._real.lost_keys()
        self._real.errors.clear()
        self._needed_elections = 0
        self._bystander.longest_write_s = 0.0
        before = self._meters()
        async with _beside(self._bystander.keep_writing() if with_writes else asyncio.sleep(0)):
            await fault(self)
            await self._settle(limit_s, since=time.monotonic() if with_writes else before.clock)
        spent = _Meters(*(now - then for now, then in zip(self._meters(), before, strict=True)))
        report, real_lost = await self._model.ask("report"), await self._real.lost_keys() - earlier_lost
        real_delays = [self._delay_s(one.times, first_mark) for one in self._real.sightings]
        delays = [self._delay_s(times, first_mark) for times in report["sightings"]] + real_delays
        lost = sum(now > then for now, then in zip(report["losses"], earlier["losses"], strict=True))
        return Outcome(
            served_s=_quantile(delays, SERVED_SHARE),
            real_served_s=_quantile(real_delays, 1.0),
            unserved=delays.count(math.inf),
            lost_leases=lost + len(real_lost),
            real_lost_leases=len(real_lost),
            write_s=round(self._bystander.longest_write_s, 3),
            needless_elections=max(0, (await self._leadership())[1] - first_term - self._needed_elections),
            logins=report["logins"] - earlier["logins"],
            errors=dict(Counter(report["errors"]) - Counter(earlier["errors"]) + self._real.errors),
            took_s=round(spent.clock, 2),
            cpu_s=round(spent.members, 2),
            kib_per_client=None if self._has_had_fault else self._grown_kib(len(delays)),
            model_cpu_s=round(spent.model, 2),
            model_stall_s=round(report["stall_s"], 3),
            other_cores=round(max(0, spent.host - spent.members - spent.model - spent.bystander) / spent.clock, 2),
        )

    async def wait_until_quiet(self) -> None:
        """Wait until the members have done the work that the history has left, but at most for `LIMIT_S`."""
        for _ in range(round(LIMIT_S / _QUIET_S)):
            before_s = self._live_cpu_s()
            await asyncio.sleep(_QUIET_S)
            if self._live_cpu_s() - before_s < _QUIET_CORES * _QUIET_S:
                return

    async def _settle(self, limit_s: float, *, since: float) -> None:
        end, mark = time.monotonic() + limit_s, len(self._mark_times) - 1
        while time.monotonic() < end:
            is_real_behind = mark > 0 and any(len(one.times) <= mark for one in self._real.sightings)
            if not is_real_behind and not await self._model.ask("count_behind", mark or -1, since):
                return
            await asyncio.sleep(_SETTLE_POLL_S)

    def _delay_s(self, sightings: Sequence[float], first_mark: int) -> float:
        """Return the longest time for which a client has waited for a mark."""
        marks = range(first_mark, len(self._mark_times))
        if marks and len(sightings) <= marks[-1]:
            return math.inf
        return max((sightings[mark] - self._mark_times[mark] for mark in marks), default=0.0)

    async def _leadership(self) -> tuple[str, int]:
        """Return the leader and its term."""
        async with asyncio.timeout(ARRIVAL_S):
            while True:
                for name in self._processes:
                    status = await self._bystander.status(self._ports[name])
                    if status.leader == status.header.member_id:
                        return name, status.raftTerm
                await asyncio.sleep(_POLL_S)

    def _meters(self) -> _Meters:
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        members = ended.ru_utime + ended.ru_stime + self._live_cpu_s()
        user, nice, system, _idle, _waiting, *interrupts = map(int, Path("/proc/stat").read_text().split()[1:8])
        host = (user + nice + system + sum(interrupts)) / os.sysconf("SC_CLK_TCK")
        return _Meters(time.monotonic(), members, cpu_seconds(self._model.pid), time.process_time(), host)

    def _live_cpu_s(self) -> float:
        """Return the CPU time of the running members, with that of their running and ended child processes."""
        family = [process for member in self._processes.values() for process in family_of(member.pid)]
        return sum(cpu_seconds(process.pid, with_ended_children=True) for process in family)

    def _grown_kib(self, clients: int) -> float:
        return round((self._memory_bytes() - self._empty_bytes) / 1024 / clients, 1)

    def _memory_bytes(self) -> int:
        return sum(heap_bytes(process.pid) for process in self._processes.values())


def _quantile(delays_s: Sequence[float], share: float) -> float | None:
    delay_s = sorted(delays_s)[math.ceil(share * len(delays_s)) - 1] if delays_s else 0.0
    return round(delay_s, 3) if delay_s < math.inf else None


@asynccontextmanager
async def _beside(work: Awaitable[None]) -> AsyncIterator[None]:
    """Run a task until the block ends, and raise its exception then."""
    task = asyncio.ensure_future(work)
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])
    if not task.cancelled():
        task.result()


@asynccontextmanager
async def running_fleet(
    shape: Shape, command: Sequence[str] = SERVE, *, flags: Sequence[str] = (), has_secret: bool = False
) -> AsyncIterator[Fleet]:
    """Start three members with `command` and `flags`, and yield when all clients are up.

    Raises:
        TimeoutError: the clients are not up after `ARRIVAL_S`.
    """
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    async with AsyncExitStack() as stack:
        installed = production_with_secret if has_secret else production
        site = stack.enter_context(installed(command, flags=flags, parent=scratch_directory()))
        bystander = Bystander(site)
        await stack.enter_async_context(_beside(bystander.channel.run()))
        await bystander.insist(paths.PUT, rpc_pb2.PutRequest(key=MARK_KEY, value=mark_value(0)))
        ports = list(map(port_of, site.endpoints))
        addresses = [ports] if shape.is_balanced else [[port] for port in ports]
        login = ("shop", PASSWORD) if shape.with_password else None
        real = RealClients(site, bystander, stack, with_password=shape.with_password)
        async with model_process(site.files("shop"), addresses, login) as model:
            fleet = Fleet(site, bystander, model, real)
            async with asyncio.timeout(ARRIVAL_S):
                await _arrive(shape, fleet, bystander, model, real)
            yield fleet


async def _arrive(shape: Shape, fleet: Fleet, bystander: Bystander, model: ModelProcess, real: RealClients) -> None:
    """The real clients live through the history. The modelled ones follow it, which saves their renewals meanwhile."""
    for _ in range(shape.python_clients):
        await real.add_python()
    for _ in range(shape.etcdctl_clients):
        await real.add_etcdctl()
    first = (await bystander.get(MARK_KEY)).header.revision
    await asyncio.to_thread(fleet.site.add_history, shape.history)
    await fleet.wait_until_quiet()
    last = (await bystander.get(MARK_KEY)).header.revision
    await model.ask("add", [first + (last - first) * number // shape.clients for number in range(shape.clients)])
