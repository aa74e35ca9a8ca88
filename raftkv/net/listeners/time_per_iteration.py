"""Limits the time that new connections or new streams take in one iteration of the event loop.

After a failover, all clients of a member arrive together. One iteration would serve all whose sockets are readable, and the
same event loop must send Raft's heartbeats.

A limit on open handshakes would not do, because silent connections could then keep clients out.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import Final

ITERATION_S: Final = 0.01
"""Time for the steps of one iteration: a fifth of the default heartbeat interval."""
INFLATED_BYTE_S: Final = 2e-8
"""Estimated time to parse and copy a byte of a decompressed request."""


class TimePerIteration:
    """Runs steps in the order of their arrival, for about `ITERATION_S` in each iteration of the event loop.

    Large steps wait behind the others, so that a lease renewal does not wait for thousands of new streams. One of them
    runs in every iteration.

    Attributes:
        is_behind: whether a new step would have to wait for a later iteration.
    """

    def __init__(self) -> None:
        self._waiting: deque[Callable[[], object]] = deque()
        """Each connection has at most two steps here, and one for each stream, which bounds this queue."""
        self._large: deque[Callable[[], object]] = deque()
        self._spent_s = 0.0
        self._is_scheduled = False
        self.is_behind = False

    def run(self, step: Callable[[], object], *, is_large: bool = False) -> None:
        """Run `step` at once if this iteration has time left, and otherwise after the steps that already wait."""
        if self.is_behind:
            (self._large if is_large else self._waiting).append(step)
        else:
            self._run_timed(step)

    def charge(self, seconds: float) -> None:
        """Count time against this iteration, such as the estimate for a task that was just created."""
        self._spent_s += seconds
        self.is_behind |= self._spent_s >= ITERATION_S
        self._schedule()

    def inflate(self, decompress: Callable[[], bytes]) -> bytes:
        """Decompress a request, and count the time. One read from a socket can contain 250 MB of compressed requests."""
        began = time.perf_counter()
        message = b""
        try:
            message = decompress()
        finally:
            self.charge(time.perf_counter() - began + INFLATED_BYTE_S * len(message))
        return message

    async def wait(self, *, cost_s: float = 0.0) -> None:
        """Wait for a later iteration, and for the steps that already wait. `cost_s` estimates the caller's next step."""
        reached = asyncio.Event()

        def step() -> None:
            self._spent_s += cost_s
            reached.set()

        self._waiting.append(step)
        self._schedule()
        await reached.wait()

    def _run_timed(self, step: Callable[[], object]) -> None:
        began = time.perf_counter()
        try:
            step()
        finally:
            self.charge(time.perf_counter() - began)

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._begin_iteration)

    def _begin_iteration(self) -> None:
        self._is_scheduled = False
        self._spent_s = 0.0
        while self._waiting and self._spent_s < ITERATION_S:
            self._run_timed(self._waiting.popleft())
        while self._large:
            self._run_timed(self._large.popleft())
            if self._spent_s >= ITERATION_S:
                break
        self.is_behind = self._spent_s >= ITERATION_S
