"""Finds out whether this member could write the tie-breaker's record, before an election depends on it.

The record is stored outside the cluster, and lets half of the voters continue (`raftkv.raft.tie_breaker`). A full
store, or an account that may only read, still answers every read. The result is only reported. The Raft core does not
get it, so a wrong one cannot prevent a takeover.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

from raftkv.errors import Unavailable

log = logging.getLogger("raftkv.node")

ATTEMPTS: Final = 4
"""Failures in a row after which writes count as refused. Fewer might be an election in the record's own cluster."""


class WriteProbe:
    """Probes one record.

    Args:
        check: raises Unavailable if a write would fail.
        failed: receives any other exception of `check`.
        call_s: timeout of one attempt.
        read_s: interval at which the record is read. Attempts are a tenth of it apart.

    Attributes:
        trouble: why writes fail; empty if they do not, or before the first result.
        probed_at: time of the last result, in seconds since 1970; 0 before the first.
    """

    def __init__(
        self,
        check: Callable[[], Awaitable[None]],
        failed: Callable[[BaseException], None],
        *,
        call_s: float,
        read_s: float,
    ) -> None:
        self._check = check
        self._failed = failed
        self._call_s = call_s
        self._read_s = read_s
        self._task: asyncio.Task[None] | None = None
        self._begun_at = -math.inf
        self.trouble = ""
        self.probed_at = 0.0

    def begin(self) -> None:
        """Begin a probe, unless one is in progress or recent. Call it whenever the record has answered."""
        loop = asyncio.get_running_loop()
        if self._task is None and loop.time() - self._begun_at >= self._read_s / 2:
            self._begun_at = loop.time()
            self._task = loop.create_task(self._probe(), name="raftkv-tie-breaker-probe")
            self._task.add_done_callback(self._ended)

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._task = None
        if not task.cancelled() and (error := task.exception()) is not None:
            self._failed(error)

    async def _probe(self) -> None:
        failure = await self._attempt()
        for _ in range(ATTEMPTS - 1):
            if failure and not self.trouble:
                await asyncio.sleep(self._read_s / 10)
                failure = await self._attempt()
        if failure and not self.trouble:
            log.warning("this member could not take over, because it cannot write the tie-breaker record: %s", failure)
        elif self.trouble and not failure:
            log.info("the tie-breaker record can be written again")
        self.trouble = failure
        self.probed_at = time.time()

    async def _attempt(self) -> str:
        try:
            async with asyncio.timeout(self._call_s):
                await self._check()
        except (Unavailable, TimeoutError) as error:
            return str(error) or "no answer in time"
        return ""
