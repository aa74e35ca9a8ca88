"""The latency of clients in zone a, at first and some time after each event. The same clients go through all events."""

from __future__ import annotations

import asyncio
import signal
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final, NamedTuple

import raftkv
from benchmarks.failover.client import CALL_DEADLINE_S
from benchmarks.failover.go_client import go_client
from benchmarks.zones.callers import Call, error_of, keep_calling
from raftkv.pb import paths
from tests.rigs.distant_zones import Zones

CALLS_PER_S: Final = 4
PAUSE_S: Final = 0.02
"""Between two measured calls, so that none waits for the rest of the other's work."""
FAULT_S: Final = 4.0
WARM_S: Final = 5.0


def _kill_leader(zones: Zones) -> None:
    zones.members[zones.leader()].kill()
    time.sleep(FAULT_S)
    zones.start()


def _darken_leader(zones: Zones) -> None:
    zones.darken(zones.leader()[0])
    time.sleep(FAULT_S)
    zones.darken()
    zones.start()


def _restart_all(zones: Zones) -> None:
    """Zone c comes first. As the last one, it could never be left with the leader or a client."""
    for member in reversed(list(zones.members.values())):
        member.kill(signal.SIGTERM)
        zones.start()


class Event(NamedTuple):
    title: str
    happen: Callable[[Zones], None]


EVENTS: Final = {
    "kill": Event("after kill -9", _kill_leader),
    "dark": Event("after an unreachable zone", _darken_leader),
    "restart": Event("after a rolling restart", _restart_all),
}


async def _medians_ms(calls: Mapping[str, Call], seconds: float) -> dict[str, Any]:
    """A kind of call that has always failed has no median."""
    times_s: dict[str, list[float]] = {}
    errors, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        for name, call in calls.items():
            await asyncio.sleep(PAUSE_S)
            began = time.monotonic()
            if await error_of(call) is None:
                times_s.setdefault(name, []).append(time.monotonic() - began)
            else:
                errors += 1
    return {"ms": {name: round(1000 * statistics.median(one), 2) for name, one in times_s.items()}, "errors": errors}


async def measure(zones: Zones, events: Sequence[str], settle_s: float, measure_s: float) -> dict[str, Any]:
    """Return the medians, and the members that lead and serve, for "before" and each event."""
    names = {member.call(paths.STATUS).header.member_id: name for name, member in zones.members.items()}
    first, *others = zones.endpoints()
    endpoints = [first, *reversed(others)]  # The worst order: after a1, the clients try zone c.
    phases = {}
    async with (
        raftkv.aio.connect(endpoints) as reader,
        raftkv.aio.connect(endpoints) as writer,
        go_client(endpoints) as go,
    ):
        calls: dict[str, Call] = {
            "get": partial(reader.get, "key"),
            "put": partial(writer.put, "key", ""),
            "go_get": partial(go.get, b"key", timeout_s=CALL_DEADLINE_S),
            "go_put": partial(go.put, b"key", b"", timeout_s=CALL_DEADLINE_S),
        }
        for phase in ("before", *events):
            async with AsyncExitStack() as load:
                for name in ("get", "put", "go_get"):
                    keep_calling(load, calls[name], CALLS_PER_S)
                if phase in EVENTS:
                    await asyncio.to_thread(EVENTS[phase].happen, zones)
                await asyncio.sleep(settle_s if phase in EVENTS else min(settle_s, WARM_S))
            phases[phase] = await _medians_ms(calls, measure_s)
            phases[phase]["members"] = {
                "leader": await asyncio.to_thread(zones.leader),
                "reader": names[(await reader.status()).member_id],
                "writer": names[(await writer.status()).member_id],
            }
    return phases
