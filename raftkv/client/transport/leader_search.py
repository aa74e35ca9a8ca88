"""Finds the leader among a client's endpoints, because a write through a follower takes a second round trip.

    enough writes ─► status of the current member ─► status of the others ─► compare distances ─► `Engine` moves

Only writes in batches (`batch_stream.py`) count. Reads gain little at the leader, and stay spread over the members. The
search runs beside the calls, and its failures reach no caller. A member's *distance* is its response time.

Among three voters, a follower could instead commit by itself, because it forms a quorum with the leader. That halves
its writes' latency on long links, but makes gets ten times slower if the followers have slow disks.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from raftkv.client.operation import STATUS
from raftkv.client.transport.candidates import HEALTH, STEP_S, open_batches, status_of, time_of, trying
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.outcomes import CallFailed
from raftkv.client.transport.pool import Pool

WRITES_BEFORE: Final = 32
"""Batches with writes before each search, so that a client with few writes opens no further connections."""
PAUSE_S: Final = 2.0
PAUSE_MAX_S: Final = 300.0
"""The pause doubles with each search among the other endpoints, and halves whenever the client is still at the leader.
A leader that is distant, unreliable or often replaced is therefore tried less and less often.
"""
BUSY_S: Final = 0.05
"""If the current member's status takes longer, the search is put off. Under such load, it would measure queues instead of
distances, and the searches of many clients would add to them.
"""
SAMPLES: Final = 8
NEAR_RATIO: Final = 1.1
NEAR_S: Final = 0.0005
"""Two members are equally near if their fastest responses differ by less than this ratio plus this time."""


class LeaderSearch:
    """The searches of one client."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._pause_s = PAUSE_S
        self._next_at = 0.0 if pool.may_move else math.inf
        self._kept: Connection | None = None
        """The connection for which the last search found no leader as near. That says nothing about the next one."""

    def is_due(self, current: Connection) -> bool:
        """Can be called on any thread."""
        if current.write_count < WRITES_BEFORE:
            return False
        return time.monotonic() >= self._next_at or self._kept not in (None, current)

    def begin(self, current: Connection) -> None:
        """Allow no further search until `run` has ended."""
        if self._kept not in (None, current):
            self._pause_s = PAUSE_S
        current.write_count, self._next_at, self._kept = 0, math.inf, None

    async def run(self, current: Connection, move: Callable[[Connection, Connection], Awaitable[None]]) -> None:
        """Call `move` with the current connection and one to the leader, if that is another endpoint and as near."""
        try:
            with suppress(CallFailed, TimeoutError):
                began = time.monotonic()
                status = await current.call_unary(STATUS, b"", STEP_S)
                if time.monotonic() - began > BUSY_S:
                    return
                if status.leader in (0, status.header.member_id):
                    self._pause_s = max(self._pause_s / 2, PAUSE_S)
                    return
                self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)
                with trying(self._pool, current) as others:
                    for other in others:
                        if await _leads(other, status.header.cluster_id) and await _is_as_near(other, current):
                            await move(current, other)
                            return
                self._kept = current
        finally:
            self._next_at = time.monotonic() + self._pause_s


async def _leads(connection: Connection, cluster_id: int) -> bool:
    """Connect, and return whether the server is the cluster's leader and accepts batches."""
    status = await status_of(connection, cluster_id)
    if status is not None and status.leader == status.header.member_id:
        with suppress(CallFailed):
            await open_batches(connection)
            return True
    return False


async def _is_as_near(leader: Connection, current: Connection) -> bool:
    fastest_s = {leader: math.inf, current: math.inf}
    for connection in [leader, current] * SAMPLES:
        fastest_s[connection] = min(fastest_s[connection], await time_of(connection, HEALTH))
    return fastest_s[leader] <= NEAR_RATIO * fastest_s[current] + NEAR_S
