"""Finds a much nearer member among a client's endpoints, if the current one is distant.

    distance of the current member ─far─► connect to the others ─► compare response times ─► the pool's owner moves

A busy member or client must not look distant, because the searches of many clients would add to the load. The kernel's
shortest round trip does not depend on load. But it ends at a proxy, and grpcio and some systems do not report it. Health
checks then show the distance, as the part of their time that is steady, and that the event loop does not explain.

Calls and watches have a search each. It runs only while they are in use, and its failures reach no caller.

The *distance* of a member is its network round trip. A *zone* is a group of hosts such as a data centre.
"""

from __future__ import annotations

import asyncio
import math
import os
import random
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple
from weakref import WeakSet

from raftkv.client.operation import MEMBERS, STATUS
from raftkv.client.transport.candidates import HEALTH, STEP_S, open_batches, status_of, time_of, trying
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.outcomes import CallFailed
from raftkv.client.transport.own_cluster import LINEARIZABLE
from raftkv.client.transport.pool import Pool

FAR_S: Final = 0.005
"""A member with a shorter round trip is near. Zones of one region are up to about 2 ms apart."""
PAUSE_S: Final = 2.0
"""Time before a connection's first search, so that short programs and failovers have none. The pause doubles with each
search, also across connections, because a near member can fail again and again.
"""
FIRST_PAUSE_MAX_S: Final = 12.0
PAUSE_MAX_S: Final = 30.0
QUIET_PAUSE_MAX_S: Final = 300.0
"""The limit while all endpoints serve, and none is nearer. After so long without a search, the pause begins anew."""
SAMPLES: Final = 5
SAMPLE_PAUSE_S: Final = 0.25
"""Spreads the health checks of the current member, so that a burst of work does not delay all of them."""
CHECKED_MAX: Final = 4
"""Connections of a process that get health checks at once. Those of 100 blocking clients halved a busy one's calls."""
CALL_ITERATIONS: Final = 8
"""A call takes fewer iterations of the event loop."""
SAME_ZONE_S: Final = 0.0005
"""Among members whose times differ by less, the order of the endpoints decides. This keeps clients spread."""

_NOT_SERVING: Final = b"\x08\x02"
"""An encoded `HealthCheckResponse`. Its module could clash with the program's own copy of health.proto."""

_checked: Final[dict[int, WeakSet[Connection]]] = {}
"""The connections that are getting health checks, by process ID, because a forked child does not continue them."""

Move = Callable[[Connection, Connection, float], Awaitable[None]]
"""Replaces the first connection by the second. The number is the first one's distance in seconds."""


class ResponseTimes(NamedTuple):
    """A member's fastest health check, and its fastest linearizable read."""

    health_s: float
    read_s: float


def steady_part_s(times_s: Sequence[float]) -> float:
    """Return a cautious estimate of the distance in some response times. Unlike a distance, waits in a queue vary."""
    fastest_s = min(times_s)
    return fastest_s - 3 * (statistics.median(times_s) - fastest_s)


def nearest(distance_s: float, current: ResponseTimes, others: Sequence[ResponseTimes | None]) -> int | None:
    """Return the index of the member to move to. None among `others` stands for one that cannot serve.

    It must save half of the distance. Its reads may still need a distant leader, but must not be much slower.
    """
    margin_s = distance_s / 2
    times_s = {
        index: other.health_s
        for index, other in enumerate(others)
        if other and other.health_s < current.health_s - margin_s and other.read_s < current.read_s + margin_s
    }
    return next((index for index, time_s in times_s.items() if time_s <= min(times_s.values()) + SAME_ZONE_S), None)


class NearSearch:
    """The searches of one pool."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._connection: Connection | None = None
        self._next_at = math.inf
        self._pause_s = PAUSE_S
        self._searched_at = -math.inf

    def is_due(self, current: Connection) -> bool:
        """Can be called on any thread."""
        return current is self._connection and time.monotonic() >= self._next_at

    def begins(self, current: Connection) -> bool:
        """Record that a connection is in use, and return whether the caller must now start `run`."""
        if current is not self._connection:
            self._connection, self._next_at = current, math.inf
            if time.monotonic() - self._searched_at > QUIET_PAUSE_MAX_S:
                self._pause_s = PAUSE_S
            if self._pool.may_move:
                self._pause(FIRST_PAUSE_MAX_S)
        if not self.is_due(current):
            return False
        self._next_at = math.inf
        return True

    async def run(self, current: Connection, move: Move) -> None:
        """Call `move` if the current member is distant, and another one is much nearer."""
        pause_max_s: float | None = PAUSE_MAX_S
        with suppress(CallFailed, TimeoutError):
            pause_max_s = await self._search(current, move)
        if pause_max_s is not None and current is self._connection:
            self._pause(pause_max_s)

    def _pause(self, most_s: float) -> None:
        """The clients that a failure has moved together do not search together."""
        self._pause_s = min(self._pause_s, most_s)
        self._next_at = time.monotonic() + self._pause_s * random.SystemRandom().uniform(0.75, 1.25)

    async def _search(self, current: Connection, move: Move) -> float | None:
        """Return the limit for the next pause; None if this connection needs no further search."""
        distance_s = await _distance_s(current)
        if distance_s is None:
            return None
        self._pause_s, self._searched_at = 2 * self._pause_s, time.monotonic()
        if distance_s < FAR_S:
            return PAUSE_MAX_S
        status = await current.call_unary(STATUS, b"", STEP_S)
        if not status.raftkvVersion:  # Before 3.5, etcd ignores `LINEARIZABLE`.
            return None
        own = await _response_times(current)
        with trying(self._pool, current) as others:
            times = await asyncio.gather(*(_times_if_serving(other, status.header.cluster_id) for other in others))
            index = nearest(distance_s, own, times)
            if index is not None:
                await move(current, others[index], distance_s)
        is_quiet = all(other and other.health_s >= own.health_s - distance_s / 2 for other in times)
        return QUIET_PAUSE_MAX_S if is_quiet else PAUSE_MAX_S


async def _distance_s(connection: Connection) -> float | None:
    """Return a time that the round trip takes at least; None if the member is certainly near."""
    if (round_trip_s := connection.round_trip_s) >= FAR_S:
        return round_trip_s
    checked = _checked.setdefault(os.getpid(), WeakSet())
    if len(checked) >= CHECKED_MAX:
        return 0.0  # The next search tries again.
    checked.add(connection)
    try:
        return await _distance_by_checks_s(connection)
    finally:
        checked.discard(connection)


async def _distance_by_checks_s(connection: Connection) -> float | None:
    times_s, own_times_s = [], []
    for _ in range(SAMPLES):
        times_s.append(await time_of(connection, HEALTH))
        if times_s[-1] < FAR_S:
            return None
        own_times_s.append(await _own_time_s())
        if min(times_s) - statistics.median(own_times_s) < FAR_S:
            return 0.0  # The event loop explains the time. Further checks would only add to its work.
        await asyncio.sleep(SAMPLE_PAUSE_S)
    return steady_part_s(times_s) - statistics.median(own_times_s)


async def _own_time_s() -> float:
    """Return for how long the program's other tasks and threads would delay a call."""
    began = time.perf_counter()
    for _ in range(CALL_ITERATIONS):
        await asyncio.sleep(0)
    return time.perf_counter() - began


async def _times_if_serving(connection: Connection, cluster_id: int) -> ResponseTimes | None:
    with suppress(CallFailed):
        status = await status_of(connection, cluster_id)
        if status is not None and await connection.call_unary(HEALTH, b"", STEP_S) != _NOT_SERVING:
            await open_batches(connection)
            return await _response_times(connection)
    return None


async def _response_times(connection: Connection) -> ResponseTimes:
    health_s = min([await time_of(connection, HEALTH) for _ in range(SAMPLES)])
    read_s = min([await time_of(connection, MEMBERS, LINEARIZABLE) for _ in range(SAMPLES)])
    return ResponseTimes(health_s, read_s)
