"""Paces a client's attempts to connect to one address, so that many clients do not overwhelm a struggling server.

After a failure, the next attempt begins later. After a timeout, it also gets more time. Both double, with jitter.

That time is for a slow server. But the connection might also be hopeless: a load balancer has chosen a hanging member,
a name has got a new address, or TCP has backed off. So an attempt keeps its first connection, and dials again beside it
at a steady rate:

    first    ├───────────────────────────────────────┤ time limit
    further          ├───────────────┤
                             ├───────────────┤
                                     ├───────────────┤

Source: gRPC's connection backoff (`doc/connection-backoff.md`). Its limits of 20 s and 120 s would outlast most leases,
so these are lower.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections.abc import Iterator
from typing import Final

PAUSE_FIRST_S: Final = 0.02
PAUSE_MAX_S: Final = 0.5
PAUSE_MEMORY_S: Final = 1.0
"""A failure that comes this long after the last pause counts as the first, and causes no pause."""
LIMIT_MAX_S: Final = 8.0
"""Time limits grow up to this. Within a longer attempt, TCP would repeat its first packet too rarely."""
LIMIT_MEMORY_S: Final = 30.0
"""Time for which a timeout extends the next attempt."""
CONNECTS_PER_LIMIT: Final = 4
"""An attempt gets at least this many times as long as the last successful one took."""
REDIAL_S: Final = 1.0
"""Interval between the dials to a client's only endpoint. At 0.75 s, 150 clients with TLS overwhelmed a paused server."""
REDIAL_SEVERAL_S: Final = 2.0
"""The same for each of several endpoints. Queue workers must return from an outage within
`scheduling.attempts.REPORT_S` of each other.
"""
JITTER: Final = 0.2

_random: Final = random.SystemRandom()
"""Differs between forked processes, and leaves the program's seeded generator alone."""


class Endpoint:
    """An address, and the results of the attempts to connect to it. The pools of a client share this object.

    Attributes:
        is_only: whether the client has no other endpoint.
        turn: a lock that is held during an attempt, so that the pools take turns.
        refusal: why the last attempt failed; empty if it succeeded.
        rotation: which address of a host name is tried first. Each dial without an answer advances it, because the
            host of a hanging member still accepts connections.
    """

    def __init__(self, address: str, *, is_only: bool = False) -> None:
        self.address = address
        self.turn = asyncio.Lock()
        self.refusal = ""
        self.rotation = 0
        self.is_only = is_only
        self._pause_s = 0.0
        self._paused_until = -math.inf
        self._connect_s = 0.0
        self._missed_limit_s = 0.0
        self._missed_at = -math.inf

    def pause_s(self) -> float:
        """Return the seconds until the next attempt may begin."""
        return max(0.0, self._paused_until - time.monotonic())

    def limit_s(self, least_s: float) -> float:
        """Return the time limit of the next attempt."""
        return max(least_s, self._grown_s()) * _random.uniform(1, 1 + JITTER)

    def waits_s(self, limit_s: float, *, stall_s: float = math.inf) -> Iterator[float]:
        """Yield the time to wait after each dial of an attempt. The last wait can exceed the limit, to keep the rate.

        Args:
            limit_s: the result of `limit_s`.
            stall_s: an earlier time for the second dial to the only endpoint, unless it is known to be slow.
        """
        interval_s = REDIAL_S if self.is_only else REDIAL_SEVERAL_S
        left_s = limit_s
        if self.is_only and self._grown_s() < stall_s < min(interval_s, limit_s):
            yield stall_s
            left_s -= stall_s
        elif limit_s <= interval_s * (1 + JITTER):
            yield limit_s
            return
        while left_s > 0:
            wait_s = interval_s * _random.uniform(1, 1 + JITTER)
            yield wait_s
            left_s -= wait_s

    def _grown_s(self) -> float:
        """Return the time that earlier attempts suggest for the next one."""
        missed_s = self._missed_limit_s if time.monotonic() - self._missed_at < LIMIT_MEMORY_S else 0.0
        return min(max(2 * missed_s, CONNECTS_PER_LIMIT * self._connect_s), LIMIT_MAX_S)

    def connected(self, took_s: float, rotation: int) -> None:
        """Record a success. The pauses go on growing if the server then ends the connection or rejects its calls."""
        self.refusal, self._connect_s, self._missed_limit_s = "", took_s, 0.0
        self.rotation = rotation

    def timed_out(self, limit_s: float) -> None:
        self.refusal, self._missed_limit_s, self._missed_at = "no answer", limit_s, time.monotonic()

    def failed(self) -> None:
        """Record that an attempt was refused or given up, a connection broke, or the server could not serve a call."""
        now = time.monotonic()
        is_repeated = now - self._paused_until < PAUSE_MEMORY_S
        self._pause_s = min(max(2 * self._pause_s, PAUSE_FIRST_S), PAUSE_MAX_S) if is_repeated else 0.0
        self._paused_until = now + self._pause_s * _random.uniform(1 - JITTER, 1 + JITTER)
