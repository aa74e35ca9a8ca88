"""Paces a client's attempts to connect to one address, so that many clients do not overwhelm a struggling server.

After a failure, the next attempt begins later. After a timeout, it also gets more time. Both double, with jitter.

Source: gRPC's connection backoff (`doc/connection-backoff.md`). Its limits of 20 s and 120 s would outlast most leases,
so these are lower.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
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
JITTER: Final = 0.2

_random: Final = random.SystemRandom()
"""Differs between forked processes, and leaves the program's seeded generator alone."""


class Endpoint:
    """An address, and the results of the attempts to connect to it. The pools of a client share this object.

    Attributes:
        turn: held during an attempt.
        refusal: why the last attempt failed; empty if it succeeded.
        rotation: which address of a host name is tried first. Each timeout advances it, because the host of a hanging
            member still accepts connections.
    """

    def __init__(self, address: str) -> None:
        self.address = address
        self.turn = asyncio.Lock()
        self.refusal = ""
        self.rotation = 0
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
        missed_s = self._missed_limit_s if time.monotonic() - self._missed_at < LIMIT_MEMORY_S else 0.0
        grown_s = min(max(2 * missed_s, CONNECTS_PER_LIMIT * self._connect_s), LIMIT_MAX_S)
        return max(least_s, grown_s) * _random.uniform(1, 1 + JITTER)

    def connected(self, took_s: float) -> None:
        """Record a success. The pauses go on growing if the server then ends the connection or rejects its calls."""
        self.refusal, self._connect_s, self._missed_limit_s = "", took_s, 0.0

    def timed_out(self, limit_s: float) -> None:
        self.refusal, self._missed_limit_s, self._missed_at = "no answer", limit_s, time.monotonic()
        self.rotation += 1

    def failed(self) -> None:
        """Record that an attempt was refused, a connection broke, or the server could not serve a call."""
        now = time.monotonic()
        is_repeated = now - self._paused_until < PAUSE_MEMORY_S
        self._pause_s = min(max(2 * self._pause_s, PAUSE_FIRST_S), PAUSE_MAX_S) if is_repeated else 0.0
        self._paused_until = now + self._pause_s * _random.uniform(1 - JITTER, 1 + JITTER)
