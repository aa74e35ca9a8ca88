"""Limits how many tasks continue in one iteration of the event loop."""

from __future__ import annotations

import asyncio
from collections import deque


class TasksPerIteration:
    """Lets at most `at_once` waiting tasks continue in each iteration of the event loop.

    Thousands can be ready at the same time, for example when one log entry answers them all. If they ran in one
    iteration, every other event would have to wait for them.
    """

    def __init__(self, at_once: int) -> None:
        self._at_once = self._left = at_once
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._is_running = False

    async def wait(self) -> None:
        """Wait until the calling task may continue. Tasks continue in the order of their calls."""
        loop = asyncio.get_running_loop()
        if not self._is_running:
            self._is_running = True
            loop.call_soon(self._next_iteration, loop)
        if self._left and not self._waiting:
            self._left -= 1
            return
        future = loop.create_future()
        self._waiting.append(future)
        await future

    def _next_iteration(self, loop: asyncio.AbstractEventLoop) -> None:
        self._left = self._at_once
        while self._waiting and self._left:
            future = self._waiting.popleft()
            if not future.done():  # The future of a cancelled task is already done.
                future.set_result(None)
                self._left -= 1
        self._is_running = self._left < self._at_once
        if self._is_running:
            loop.call_soon(self._next_iteration, loop)
