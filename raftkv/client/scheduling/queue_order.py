"""Takes each job from the first of several queues that has a waiting one.

    read which queues have jobs ─► claim in the first ─► job
           ▲                            │ none has any
           └── one has a free job ◄── wait in all of them, without claiming

Only one queue claims at a time, so jobs that arrive together are not all taken. Only the first queue claims in advance,
because such a job begins without a check of the others. A job is *free* if no worker has claimed it.

`Taker.on_loop()` returns a queue's `Dispatcher`, which claims its jobs on the event loop (`taking.py`).
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Sequence

from raftkv.client.cancelling import mark_error_retrieved
from raftkv.client.scheduling.claims import LivenessToken
from raftkv.client.scheduling.dispatcher import WaitMode
from raftkv.client.scheduling.taking import JobSource, Taken, Taker
from raftkv.errors import DeadlineExceeded


class QueueOrder(JobSource):
    """Takes the jobs of several queues for one worker, with a `Taker` of its own for each."""

    def __init__(self, takers: Sequence[Taker]) -> None:
        super().__init__(takers[0]._sender, ", ".join(taker.names for taker in takers))
        self._takers = takers
        for taker in takers[1:]:
            taker.worker.claims_ahead = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stoppable: set[asyncio.Timeout] = set()
        """The time limits of the `for` loops that wait outside of a dispatcher, so that `stop` can end them."""

    def stop(self) -> None:
        for taker in self._takers:
            taker.stop()
        if self._loop is not None:
            with contextlib.suppress(RuntimeError):  # The event loop is closed, so no call waits.
                self._loop.call_soon_threadsafe(self._end_loops)

    async def take(self, timeout: float | None, *, is_for_statement: bool = False) -> Taken | None:
        first, liveness_token = self._takers[0], LivenessToken()
        if is_for_statement and first.worker.is_stopped:
            return None
        try:
            if (claim := first.worker.begin_next(liveness_token)) is not None:
                return Taken(first, claim, liveness_token)
            return await self._sender.run(
                lambda _: self._take_on_loop(liveness_token, timeout, is_for_statement), timeout
            )
        except BaseException as error:
            liveness_token.has_call_failed = True
            for taker in self._takers:
                await taker.await_claims_if_interrupted(error)
            raise

    async def take_if_ready(self, limit_s: float) -> Taken | None:
        for taker in self._takers:
            if (taken := await taker.take_if_ready(limit_s)) is not None:
                return taken
        return None

    async def _take_on_loop(
        self, liveness_token: LivenessToken, timeout: float | None, is_for_statement: bool
    ) -> Taken | None:
        self._loop = asyncio.get_running_loop()
        end = None if timeout is None else time.monotonic() + timeout
        expecting = (position for position, one in enumerate(self._takers) if one.on_loop().expects_job(one.worker))
        try:
            taken = await self._take_waiting(next(expecting, None), liveness_token, end, is_for_statement)
            return taken or await self._take_next(liveness_token, end, is_for_statement)
        except DeadlineExceeded:  # An error of a request must not look like `stop`.
            raise
        except TimeoutError:
            return None

    async def _take_next(self, liveness_token: LivenessToken, end: float | None, is_for_statement: bool) -> Taken:
        """Wait for a job. The client's idle calls for the same queues take turns, or each job would wake them all."""
        names = tuple(taker.store.name for taker in self._takers)
        turn = self._takers[0].on_loop().idle_turns.setdefault(names, asyncio.Lock())
        async with self._limited(end, is_for_statement):
            await turn.acquire()
        try:
            while True:
                async with self._limited(end, is_for_statement):
                    position = await self._first_free(is_for_statement)
                if (taken := await self._take_waiting(position, liveness_token, end, is_for_statement)) is not None:
                    return taken
        finally:
            turn.release()

    async def _take_waiting(
        self, likely: int | None, liveness_token: LivenessToken, end: float | None, is_for_statement: bool
    ) -> Taken | None:
        """Take a job, unless none is waiting. The queue at the position `likely` is tried without a read."""
        while True:
            async with self._limited(end, is_for_statement):
                position = await self._first_waiting(likely)
            if position is None:
                return None
            taker, likely = self._takers[position], None
            claim = await taker.on_loop().take(
                taker.worker,
                liveness_token,
                _left_s(end),
                is_for_statement=is_for_statement,
                wait_mode=WaitMode.UNTIL_EMPTY,
            )
            if claim is not None:
                return Taken(taker, claim, liveness_token)

    async def _first_waiting(self, likely: int | None) -> int | None:
        """Return the position of the first queue before `likely` that has a waiting job; otherwise `likely`."""
        found = await asyncio.gather(*(taker.on_loop().has_waiting() for taker in self._takers[:likely]))
        return found.index(True) if any(found) else likely

    async def _first_free(self, is_for_statement: bool) -> int:
        """Wait until a queue has a free job, and return its position."""
        waits = [
            asyncio.create_task(one.on_loop().until_free(one.worker, is_for_statement=is_for_statement))
            for one in self._takers
        ]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            ended = [position for position, wait in enumerate(waits) if not wait.cancel()]
            for wait in waits:
                wait.add_done_callback(mark_error_retrieved)
        for position in ended:
            waits[position].result()
        return ended[0]

    @contextlib.asynccontextmanager
    async def _limited(self, end: float | None, is_for_statement: bool) -> AsyncIterator[None]:
        """End a block that claims nothing with TimeoutError: at the time `end` or, for a loop, after `stop`."""
        left_s = _left_s(end)
        if left_s == 0 or (is_for_statement and self._takers[0].worker.is_stopped):
            raise TimeoutError
        async with asyncio.timeout(left_s) as limit:
            if is_for_statement:
                self._stoppable.add(limit)
            try:
                yield
            finally:
                self._stoppable.discard(limit)

    def _end_loops(self) -> None:
        for limit in self._stoppable:
            if not limit.expired():
                limit.reschedule(0)


def _left_s(end: float | None) -> float | None:
    return None if end is None else max(0.0, end - time.monotonic())
