"""A process that generates a share of the load, and its parent's handle of it.

The parent writes a `Share` to its stdin, waits until it is ready, and starts it with one more byte. The worker then
writes a `Reading` to its stdout for each *lap*, an interval of `LAP_S`. It stops early when its stdin is closed. That
also happens if the parent is killed, so no worker is left behind.
"""

from __future__ import annotations

import asyncio
import gc
import os
import pickle
import selectors
import signal
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from raftkv.client import AsyncClient
from raftkv.client.limits import Limits
from raftkv.errors import RequestError
from raftkv.lab.bench.allowance import Costs
from raftkv.lab.bench.caveats import Routes
from raftkv.lab.bench.generator import Call, Caller, Generator, Lap
from raftkv.lab.bench.target import Target
from raftkv.lab.bench.traffic import Traffic
from raftkv.lab.bench.workloads import Plan
from raftkv.lab.errors import LabError

LAP_S: Final = 0.25
_LENGTH_BYTES: Final = 4
_PROGRAM: Final = f"from {__name__} import main; main()"


@dataclass(frozen=True, slots=True)
class Share:
    """The part of a run for process number `process`."""

    target: Target
    plan: Plan
    prefix: bytes
    process: int
    costs: Costs
    budget_bytes: int
    reachable_endpoints: frozenset[str]
    """Their callers wait for them. Those of other endpoints, which might hang, take the first one that answers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ending:
    """The totals of one process.

    Attributes:
        busy_share: of the time of the load, in which it did not wait for answers or timers.
        cores: used during the load, on average.
        routes: the number of calls by their intended and their actual endpoint.
        behind_s: how long the next call had been due when the load stopped.
        is_out_of_space: whether its writes have used up `Share.budget_bytes`, its part of the database's free space.
    """

    busy_share: float
    cores: float
    routes: Routes
    behind_s: float
    was_batched: bool
    is_out_of_space: bool


@dataclass(frozen=True, slots=True)
class Reading:
    """A lap, and its end in seconds since the start. The last one has an `ending`."""

    end_s: float
    lap: Lap
    ending: Ending | None = None


# In the parent.


class Worker:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._process = process
        self._stdin = process.stdin
        self._stdout = process.stdout

    async def prepare(self, share: Share) -> None:
        """Return when the process has connected and logged in."""
        self._stdin.write(pickle.dumps(share))
        await self._receive()

    def start(self) -> None:
        self._stdin.write(b"!")

    def stop(self) -> None:
        self._stdin.close()

    async def next_reading(self) -> Reading:
        reading: Reading = await self._receive()
        return reading

    async def _receive(self) -> Any:
        try:
            length = int.from_bytes(await self._stdout.readexactly(_LENGTH_BYTES))
            message = pickle.loads(await self._stdout.readexactly(length))  # noqa: S301 - from our own child
        except asyncio.IncompleteReadError:
            raise LabError(f"a process of the generator has ended with status {await self._process.wait()}") from None
        if isinstance(message, LabError):
            raise message
        return message


@asynccontextmanager
async def running_worker() -> AsyncIterator[Worker]:
    """Start a process. After the block, it has ended, and so have its calls."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-c", _PROGRAM),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        process_group=0,  # Ctrl-C is for the parent.
    )
    worker = Worker(process)
    try:
        yield worker
    finally:
        worker.stop()
        await process.communicate()


# In the child.


class _TimedSelector(selectors.SelectSelector):
    """Adds up the idle time of an event loop. epoll would round timeouts up to milliseconds, and delay due calls."""

    idle_s = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        since = time.perf_counter()
        events = super().select(timeout)
        if timeout != 0:
            self.idle_s += time.perf_counter() - since
        return events


def main() -> None:
    signal.signal(
        signal.SIGTERM, signal.SIG_IGN
    )  # A service manager sends it to all, but the parent needs the figures.
    selector = _TimedSelector()
    parent_is_gone = suppress(EOFError, BrokenPipeError)
    with parent_is_gone, asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
        try:
            runner.run(_work(pickle.load(sys.stdin.buffer), selector))  # noqa: S301 - from our own parent
        except RequestError as error:
            _send(LabError(f"a process of the generator could not begin: {error}"))


async def _work(share: Share, selector: _TimedSelector) -> None:
    plan, target = share.plan, share.target
    traffic = Traffic(plan, share.prefix, share.process, share.costs, share.budget_bytes)
    limits = Limits(unary_flights_max=plan.callers)
    numbers = range(
        plan.callers * share.process // plan.processes, plan.callers * (share.process + 1) // plan.processes
    )
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(target.client(at, limits)) for at in range(len(target.endpoints))]
        patient = [kv for kv, own in zip(clients, target.endpoints, strict=True) if own in share.reachable_endpoints]
        await asyncio.gather(*(kv._sender.engine().connect_to_first() for kv in patient))
        for kv in clients:
            await kv.get(share.prefix)
        has_batches = all(kv._sender.engine().has_batches for kv in clients)
        routes: Routes = Counter()
        callers = [_caller(traffic, clients[number % len(clients)], routes) for number in numbers]
        generator = Generator(
            callers, rate=plan.rate / plan.processes, phase=share.process / plan.processes, lanes=len(clients)
        )
        gc.freeze()  # A collection of all imported objects would count as latency.
        _send("ready")
        if not sys.stdin.buffer.read(1):
            return
        selector.idle_s = 0.0
        cpu_before_s = time.process_time()
        running = asyncio.create_task(generator.run(plan.duration_s))
        await _send_laps(generator, running)
        ending = Ending(
            busy_share=1 - selector.idle_s / generator.elapsed_s,
            cores=(time.process_time() - cpu_before_s) / generator.elapsed_s,
            routes=routes,
            behind_s=generator.behind_s,
            was_batched=plan.batch and has_batches,
            is_out_of_space=traffic.is_out_of_space,
        )
        await running
        _send(Reading(generator.load_s, generator.take_lap(), ending))


def _caller(traffic: Traffic, kv: AsyncClient, routes: Routes) -> Caller:
    own_endpoint = kv.endpoints[0]
    engine = kv._sender.engine()

    def next_call() -> Call | None:
        call = traffic.next_call(kv)
        if call is not None and engine.address:
            routes[own_endpoint, engine.address] += 1
        return call

    return next_call


async def _send_laps(generator: Generator, running: asyncio.Task[float]) -> None:
    """Send laps until the load stops. They carry the time on the clock, because a busy event loop ends them late."""
    loop = asyncio.get_running_loop()

    def stop() -> None:
        loop.remove_reader(sys.stdin)
        generator.stop()

    await asyncio.sleep(0)  # The generator's clock starts with its task.
    loop.add_reader(sys.stdin, stop)
    ends = [running, asyncio.create_task(generator.wait_for_stop())]
    while True:
        await asyncio.wait(ends, timeout=LAP_S - generator.elapsed_s % LAP_S, return_when=asyncio.FIRST_COMPLETED)
        if running.done() or generator.is_stopped:
            return
        _send(Reading(generator.elapsed_s, generator.take_lap()))


def _send(message: object) -> None:
    data = pickle.dumps(message)
    with open(sys.stdout.fileno(), "wb", closefd=False) as pipe:  # sys.stdout would report a broken pipe at the exit.
        pipe.write(len(data).to_bytes(_LENGTH_BYTES) + data)
