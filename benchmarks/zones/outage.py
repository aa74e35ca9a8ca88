"""The leader's zone a goes dark without a packet, while the Python clients in zone b are connected to it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final

import raftkv
from benchmarks.failover.client import PUT_DEADLINE_S
from benchmarks.failover.go_client import go_client
from benchmarks.zones.callers import Call, keep_calling
from benchmarks.zones.layouts import Layout
from raftkv.aio import AsyncClient
from raftkv.lab.drill.measuring import longest_outage
from tests.rigs.distant_zones import Zones

CALLS_PER_S: Final = 20
WARM_S: Final = 3.0
TIMEOUT_S: Final = 15.0
LOCK_TTLS_S: Final = (2, 3, 5, 10) * 3


async def _calls(zones: Zones, stack: AsyncExitStack, new_client: Callable[[], AsyncClient]) -> dict[str, Call]:
    """Each has its own client. The watcher and the worker only wait, for the writes of another one."""
    reader, writer, watcher, worker, producer = (new_client() for _ in range(5))
    go = await stack.enter_async_context(go_client(zones.endpoints()))
    watch = await stack.enter_async_context(watcher.watch("watched"))
    jobs, added = worker.queue("jobs"), producer.queue("jobs")

    async def see_a_put() -> None:
        await producer.put("watched", "")
        await watch.next(timeout=TIMEOUT_S)

    async def work() -> None:
        async with await jobs.get(timeout=TIMEOUT_S):
            pass

    return {
        "get": partial(reader.get, "key"),
        "put": partial(writer.put, "key", ""),
        "go": partial(go.put, b"key", b"", timeout_s=PUT_DEADLINE_S),
        "watch": see_a_put,
        "worker": lambda: asyncio.gather(work(), added.put("")),
    }


async def measure(zones: Zones, layout: Layout, dark_s: float) -> dict[str, Any]:
    """Return the longest time without a result for each kind of client, and the harm to the Python clients."""
    async with AsyncExitStack() as stack:

        def new_client() -> AsyncClient:
            # Between the sites of a tie-breaker, clients would leave zone a before it goes dark.
            client = raftkv.aio.connect(zones.endpoints(), timeout=TIMEOUT_S, prefer_leader=not layout.has_tie_breaker)
            stack.push_async_callback(client.close)
            return client

        locks = [new_client().lock(f"lock-{number}", ttl=ttl_s) for number, ttl_s in enumerate(LOCK_TTLS_S)]
        for lock in locks:
            await lock.acquire()
        calls = await _calls(zones, stack, new_client)
        callers = {name: keep_calling(stack, call, CALLS_PER_S) for name, call in calls.items()}
        await asyncio.sleep(WARM_S)
        await asyncio.to_thread(zones.elect, "a1")  # A busy host can have caused an election.
        zones.darken("a")
        began = time.monotonic()
        await asyncio.sleep(dark_s)
        ended = time.monotonic()
        seconds = {}
        if not layout.name_servers:  # A new process would find no member, but this one remembers their addresses.
            await new_client().get("key")
            seconds["new"] = time.monotonic() - ended
        await asyncio.gather(*(caller.stop() for caller in callers.values()))
        for name, caller in callers.items():
            seconds[name] = longest_outage(caller.acknowledged_at, since=began, until=ended).seconds
        return {
            "seconds": {name: round(value, 2) for name, value in seconds.items()},
            "errors": sum(caller.errors.total() for name, caller in callers.items() if name != "go"),
            "lost_locks": sum(not lock.is_held for lock in locks),
        }
