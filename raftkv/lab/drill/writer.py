"""The writer behind the demo, the background load of failure drills, and the benchmarks of outages."""

from __future__ import annotations

import asyncio
import itertools
import math
import random
import time
from array import array
from bisect import bisect_left
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress

from raftkv.aio import AsyncClient
from raftkv.errors import RequestError

PAUSE_AFTER_FAILURE_S = 0.002
"""A server can refuse a call within microseconds, so a caller without this pause would spin."""
BACKLOG_S = 0.1
"""Maximum backlog of scheduled writes, in seconds. Older ones are skipped, for example after an outage."""
LOAD_CALLERS = 64
LOAD_KEYS = 1_000
LOAD_VALUE = b"x" * 256


class Writer:
    """Runs concurrent callers, each of which sends one put at a time, and records the outcomes.

    Args:
        put: sends the write with the given number, counted from 1. Returns None if it was acknowledged, and otherwise
            the error as text.
        callers: number of concurrent puts.
        pause_s: pause of a caller after each put.
        keeps_times: whether to fill `acknowledged_at`, which grows by eight bytes with each write.
    """

    def __init__(
        self,
        put: Callable[[int], Awaitable[str | None]],
        *,
        callers: int = 1,
        pause_s: float = 0.0,
        keeps_times: bool = True,
    ) -> None:
        self._put = put
        self._callers = callers
        self._keeps_times = keeps_times
        self._numbers = itertools.count(1)
        self._interval_s = self._next_at = 0.0
        self._work: list[asyncio.Task[None]] = []
        self._stopped = asyncio.Event()
        self.pause_s = pause_s
        self.is_running = False
        self.acknowledged = 0
        self.acknowledged_at = array("d")
        """Times of the acknowledgements on `time.monotonic()`, in ascending order."""
        self.errors: Counter[str] = Counter()

    def start(self, rate: float = math.inf) -> None:
        """Start the callers unless they are running. Together they send at most `rate` writes per second."""
        self._interval_s, self._next_at = 1 / rate, time.monotonic()
        if not self.is_running:
            self.is_running = True
            self._stopped.clear()
            self._work = [asyncio.create_task(self._call()) for _ in range(self._callers)]

    async def stop(self) -> None:
        """Stop, and wait for the puts in progress. Cancelling them would let one be applied after the keys were cleaned
        up.
        """
        self.is_running = False
        self._stopped.set()
        await asyncio.gather(*self._work)

    def check(self) -> None:
        """Raise the exception that has ended a caller, if there is one."""
        for task in self._work:
            if task.done():
                task.result()

    def acknowledged_since(self, moment: float) -> int:
        return len(self.acknowledged_at) - bisect_left(self.acknowledged_at, moment)

    async def full_rate(self, seconds: float) -> float:
        """Write without a limit for some time, and return the acknowledged writes per second."""
        self.start()
        before, began = self.acknowledged, time.monotonic()
        await asyncio.sleep(seconds)
        rate = (self.acknowledged - before) / (time.monotonic() - began)
        await self.stop()
        return rate

    async def _call(self) -> None:
        while await self._turn():
            error = await self._put(next(self._numbers))
            if error is None:
                self.acknowledged += 1
                if self._keeps_times:
                    self.acknowledged_at.append(time.monotonic())
            else:
                self.errors[error] += 1
            if pause_s := max(self.pause_s, 0.0 if error is None else PAUSE_AFTER_FAILURE_S):
                await asyncio.sleep(pause_s)

    async def _turn(self) -> bool:
        """Wait until the next write is due. Returns False as soon as the writer is stopped."""
        now = time.monotonic()
        self._next_at = max(self._next_at + self._interval_s, now - BACKLOG_S)
        if self._next_at > now:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._next_at - now):
                    await self._stopped.wait()
        return self.is_running


def background_load(client: AsyncClient, prefix: str) -> Writer:
    """Return a writer of random keys under a prefix, for load that no linearizability check covers."""

    async def put(_number: int) -> str | None:
        try:
            await client.put(f"{prefix}{random.randrange(LOAD_KEYS):04}", LOAD_VALUE)
        except RequestError as error:
            return f"load: {type(error).__name__}: {error} ({error.outcome.value})"
        return None

    return Writer(put, callers=LOAD_CALLERS, keeps_times=False)
