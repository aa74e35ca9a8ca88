"""Play rows on one new cluster. This program runs on the clients' host, and prints a line of JSON for each row."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
import signal
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import raftkv
import raftkv.aio
from benchmarks.failover.go_client import go_client
from benchmarks.hiccups import clients
from benchmarks.hiccups.balancer import balancers
from benchmarks.hiccups.clients import DEADLINE_S, TTL_S, WAITERS, Wait
from benchmarks.hiccups.rows import ROWS, STEP_S, Deployment, Stop
from raftkv.errors import RaftkvError
from raftkv.lab.drill.writer import Writer
from tests.rigs.hosts import Host

SETTLE_S: Final = 2.0
BEFORE_S: Final = TTL_S / 3 - 0.5
"""A hiccup begins at the worst time for a lease: shortly before its renewal."""
CALLS_BEFORE_S: Final = 0.5
AFTER_S: Final = 1.5
CALLER_PER_S: Final = 2.5
MOVER_PUTS_BEFORE: Final = 33
"""One more than `leader_search.WRITES_BEFORE`, which the client of a release might lack."""
MOVER_PER_S: Final = 30
"""Puts of the client that follows the leader: enough for another move within `AFTER_S`."""
LAG_S_MAX: Final = 0.1
"""After a longer turn of the clients' event loop, the longest call is not reported, because it would measure that loop."""
PROXY_PORT: Final = 23790
_STOPPED: Final = re.compile(r"connection|EOF|closing|closed|stopp|shutting down|goaway|cancel", re.IGNORECASE)

Call = Callable[[int], Awaitable[str | None]]


def was_in_flight(error: str, began: float, ended: float, stops: Sequence[Stop]) -> bool:
    """Whether a call failed because its own member stopped. Go's client does not name the member, so the text decides."""
    return bool(_STOPPED.search(error)) and any(began <= stop.ended and stop.began <= ended for stop in stops)


class Round:
    """The clients of one row, and their errors."""

    def __init__(self, name: str, deployment: Deployment, stack: AsyncExitStack) -> None:
        self._name, self._deployment, self._stack = name, deployment, stack
        self._enter = stack.enter_async_context
        self._writers: list[tuple[Writer, float]] = []
        self._waiters: list[tuple[str, Wait, asyncio.Task[str | None]]] = []
        self._errors: dict[str, Counter[str]] = {kind: Counter() for kind in ("failed", "ended", "in_flight")}
        self._longest_s = 0.0
        self._moves = 0

    async def play(self) -> dict[str, Any]:
        log = logging.getLogger("raftkv.client")
        log.setLevel(logging.INFO)
        log.addFilter(self._count_move)
        self._stack.callback(log.removeFilter, self._count_move)
        cluster = self._deployment.cluster
        ways = {"all": cluster.endpoints(0)}
        self._deployment.route()
        addresses = await self._enter(balancers(self._deployment.endpoints_file))
        ways |= {f"via {member.name}": [address] for member, address in zip(cluster.members, addresses, strict=True)}
        await self._add_mover(ways["all"])
        await asyncio.gather(*(self._connect(way, ways[way], port) for port, way in enumerate(ways, PROXY_PORT)))
        await asyncio.gather(self._compact_behind_waiters(), asyncio.sleep(BEFORE_S - CALLS_BEFORE_S))
        leader = (await asyncio.to_thread(self._deployment.leader_first))[0]
        for writer, rate in self._writers:
            writer.start(rate)
            await asyncio.sleep(CALLS_BEFORE_S / len(self._writers))
        clock, began = time.strftime("%T"), time.monotonic()
        lag = asyncio.create_task(_until_loop_lags())
        try:
            await asyncio.to_thread(ROWS[self._name].happen, self._deployment)
            lasted_s = time.monotonic() - began
            await asyncio.sleep(AFTER_S)
        finally:
            await asyncio.gather(*(writer.stop() for writer, _ in self._writers))
            has_lagged = not lag.cancel()
        await self._release_waiters()
        return {
            **{kind: errors.total() for kind, errors in self._errors.items()},
            "calls": sum(writer.acknowledged + writer.errors.total() for writer, _ in self._writers),
            "waiters": len(self._waiters),
            "moves": self._moves,
            "longest_s": None if has_lagged else round(self._longest_s, 2),
            "lasted_s": round(lasted_s, 2),
            "began": clock,
            "leader": leader.name,
            "errors": self._errors,
        }

    def _count_move(self, record: logging.LogRecord) -> bool:
        self._moves += record.getMessage().startswith("moved to the leader")
        return True

    async def _add_mover(self, endpoints: list[str]) -> None:
        """Add a writer that begins at a follower, moves to the leader before the hiccup, and later to a new leader."""
        leader = (await asyncio.to_thread(self._deployment.leader_first))[0]
        leader_last = sorted(endpoints, key=lambda endpoint: endpoint == leader.endpoint)
        client = await self._enter(raftkv.aio.connect(leader_last, timeout=DEADLINE_S))
        for _ in range(MOVER_PUTS_BEFORE):  # Concurrent puts would share a batch, and count once.
            await client.put(clients.KEY, "")
        end = time.monotonic() + SETTLE_S  # The start of the other clients would distort its comparison of distances.
        while not self._moves and time.monotonic() < end:  # noqa: ASYNC110 - with etcd, it never moves
            await asyncio.sleep(0.05)
        call = partial(self._call, "mover", "all", partial(clients.asyncio_call, client))
        self._writers.append((Writer(lambda number: call(2 * number + 1), callers=1), MOVER_PER_S))

    async def _connect(self, way: str, endpoints: list[str], port: int) -> None:
        go = await self._enter(go_client(endpoints, port))
        client = await self._enter(raftkv.aio.connect(endpoints, timeout=DEADLINE_S))
        blocking = raftkv.connect(endpoints, timeout=DEADLINE_S)
        self._stack.push_async_callback(asyncio.to_thread, blocking.close)
        calls: dict[str, tuple[Call, int]] = {
            "go": (partial(clients.go_call, go), 4 * len(endpoints)),
            "json": (partial(clients.json_call, endpoints), 2),
            "asyncio": (partial(clients.asyncio_call, client), 2),
            "blocking": (partial(clients.blocking_call, blocking), 1),
        }
        for kind, (call, callers) in calls.items():
            writer = Writer(partial(self._call, kind, way, call), callers=callers)
            self._writers.append((writer, callers * CALLER_PER_S))
        lease = await client.lease(3600, renew=False)
        for waiter in WAITERS:
            wait = await Wait.blocked(endpoints, client, f"waiters/{self._name}/{port}/{waiter.__name__}", lease.id)
            self._waiters.append((f"{waiter.__name__}, {way}", wait, asyncio.create_task(_outcome(waiter, wait))))

    async def _call(self, kind: str, way: str, call: Call, number: int) -> str | None:
        began = time.monotonic()
        error = await call(number)
        ended = time.monotonic()
        self._longest_s = max(self._longest_s, ended - began)
        if error is not None:
            count = "in_flight" if was_in_flight(error, began, ended, self._deployment.stops) else "failed"
            self._errors[count][f"{kind} {'put' if number % 2 else 'get'}, {way}: {error}"] += 1
        return error

    def _operator(self) -> raftkv.aio.AsyncClient:
        return raftkv.aio.connect(self._deployment.cluster.endpoints(0), timeout=STEP_S)

    async def _compact_behind_waiters(self) -> None:
        """Afterwards, no waiter can resume its watch at the last revision that it has received."""
        for title, wait, task in self._waiters:
            try:
                await asyncio.wait_for(wait.is_waiting.wait(), 2 * DEADLINE_S)
            except TimeoutError:
                raise TimeoutError(f"{title} does not start: {task.result() if task.done() else 'no answer'}") from None
        await asyncio.sleep(1.0)  # A lock begins to watch some calls after it has written its key.
        async with self._operator() as operator:
            for _ in range(3):
                written = await operator.put(clients.KEY, "")
            await operator.compact(written.revision)

    async def _release_waiters(self) -> None:
        early = {task for _, _, task in self._waiters if task.done()}
        for _, wait, _ in self._waiters:
            wait.is_released.set()
        async with self._operator() as operator:
            await operator.get(clients.KEY)  # Waits for a leader. With etcd, a write cannot be repeated.
            await asyncio.gather(*(operator.delete(wait.blocker) for _, wait, _ in self._waiters))
        await asyncio.wait([task for _, _, task in self._waiters], timeout=DEADLINE_S)
        for title, _, task in self._waiters:
            error = f"still waits {DEADLINE_S:g} s after its release" if task.cancel() else task.result()
            if error or task in early:
                self._errors["ended"][f"{title}: {error or 'went on before its release'}"] += 1


async def _until_loop_lags() -> None:
    took_s = 0.0
    while took_s < 2 * LAG_S_MAX:
        began = time.monotonic()
        await asyncio.sleep(LAG_S_MAX)
        took_s = time.monotonic() - began


async def _outcome(waiter: Callable[[Wait], Awaitable[str | None]], wait: Wait) -> str | None:
    try:
        return await waiter(wait)
    except RaftkvError as error:
        return clients.describe(error)


async def _play_row(name: str, deployment: Deployment) -> dict[str, Any]:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(16))
    async with AsyncExitStack() as stack:
        return await Round(name, deployment, stack).play()


def _play(system: str, names: Sequence[str], places: Sequence[tuple[str, int]], directory: str) -> None:
    deployment = Deployment(system, ROWS[names[0]].layout, [Host(*place) for place in places], Path(directory))

    def abort(number: int, _frame: object) -> None:
        """Unwinding would wait for the row's thread. The clients' processes get the signal of the group themselves."""
        for member in deployment.members:
            member.send(signal.SIGKILL)
        os._exit(128 + number)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, abort)
    for member in deployment.members:
        member.has_own_session = (
            True  # As in `LocalCluster`. On a busy host, all would share one part with the clients.
        )
    with closing(deployment.cluster) as cluster:
        cluster.start()
        time.sleep(SETTLE_S)
        for name in names:
            cluster.start()
            ROWS[name].prepare(deployment)
            result = asyncio.run(_play_row(name, deployment))
            if ended := [member.name for member in cluster.members if member.pid is None]:
                raise RuntimeError(f"members have ended: {', '.join(ended)}")
            print(json.dumps(result), flush=True)


if __name__ == "__main__":
    _play(*json.loads(sys.argv[1]))
