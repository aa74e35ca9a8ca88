"""The fleets and their faults."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from signal import SIGKILL, SIGTERM
from typing import Final

from benchmarks.fleet.rig import Fleet, Shape

RESTART_PAUSE_S: Final = 2.0
IDLE_S: Final = 7.0
"""Two rounds of renewals."""


async def _kill(fleet: Fleet, name: str) -> None:
    await fleet.send(SIGKILL, name)
    await fleet.put_mark()
    await fleet.wait_until_ended(name)


async def kill_leader(fleet: Fleet) -> None:
    await _kill(fleet, await fleet.leader())


async def kill_follower(fleet: Fleet) -> None:
    leader = await fleet.leader()
    await _kill(fleet, next(name for name in fleet.names if name != leader))


async def restart_in_turn(fleet: Fleet) -> None:
    """A member can end its streams at the signal, or only when it exits, so a mark follows both."""
    for name in fleet.names:
        await fleet.send(SIGTERM, name)
        await fleet.put_mark()
        await fleet.wait_until_ended(name)
        await fleet.put_mark()
        await fleet.start(name)
        await fleet.wait_until_serving(name)
        await asyncio.sleep(RESTART_PAUSE_S)


async def kill_and_start_all(fleet: Fleet) -> None:
    await fleet.send(SIGKILL, *fleet.names)
    await fleet.wait_until_ended(*fleet.names)
    await fleet.start(*fleet.names)
    await fleet.put_mark()


async def stay_idle(_fleet: Fleet) -> None:
    await asyncio.sleep(IDLE_S)


@dataclass(frozen=True)
class Scenario:
    """A fleet and its fault.

    Attributes:
        may_lose_leases: the outage can outlast what is left of a lease.
    """

    event: str
    shape: Shape
    fault: Callable[[Fleet], Awaitable[None]]
    may_lose_leases: bool = False


SCENARIOS: Final = {
    "failover": Scenario("the leader is killed", Shape(clients=1000, history=300_000), kill_leader),
    "history": Scenario("the leader is killed", Shape(clients=100, history=300_000), kill_leader),
    "password": Scenario("the leader is killed", Shape(clients=1000, with_password=True), kill_leader),
    "follower": Scenario("a follower is killed", Shape(clients=1000, with_password=True), kill_follower),
    "rolling": Scenario("a rolling restart", Shape(clients=1000, is_balanced=True), restart_in_turn),
    "all-killed": Scenario(
        "all members are killed and started",
        Shape(clients=1000, is_balanced=True),
        kill_and_start_all,
        may_lose_leases=True,
    ),
    "idle": Scenario("no fault", Shape(clients=400), stay_idle),
}


def title_of(name: str, clients: int, history: int) -> str:
    """Return a text such as "100 clients, 300,000 changes: the leader is killed"."""
    shape = SCENARIOS[name].shape
    title = f"{clients:,} clients"
    title += " with a password" if shape.with_password else ""
    title += " behind a balancer" if shape.is_balanced else ""
    title += f", {history:,} changes" if history else ""
    return f"{title}: {SCENARIOS[name].event}"
