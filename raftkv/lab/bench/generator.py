"""The load generator: concurrent callers on one event loop, at full speed or on a schedule."""

from __future__ import annotations

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from raftkv.errors import Outcome, RequestError
from raftkv.lab.bench.tally import Tally

Call = tuple[str, Awaitable[object]]
"""The kind under which a call is counted, and the call itself."""
Caller = Callable[[], Call | None]
"""Returns its next call, or None to stop the whole load."""


class WrongAnswer(Exception):
    """The answer to a call cannot be right."""


@dataclass(slots=True)
class Lap:
    """The calls that ended during one *lap*, a reporting interval of a run.

    Attributes:
        tallies: counts and latencies by kind of call.
        longest_gap_s: the longest time without a successful call.
        longest_lag_s: how late a call began at most, although a caller was free. This delay is the generator's own.
    """

    tallies: defaultdict[str, Tally] = field(default_factory=lambda: defaultdict(Tally))
    longest_gap_s: float = 0.0
    longest_lag_s: float = 0.0

    def total(self) -> Tally:
        return Tally(self.tallies.values())

    def merge(self, other: Lap) -> None:
        for kind, tally in other.tallies.items():
            self.tallies[kind].merge(tally)
        self.longest_gap_s = max(self.longest_gap_s, other.longest_gap_s)
        self.longest_lag_s = max(self.longest_lag_s, other.longest_lag_s)


class Generator:
    """Runs callers that each make one call at a time.

    With a rate, call number n is due after (n + phase) / rate seconds, and the next free caller of its *lane* takes it.
    No call is skipped, so the callers catch up after a pause of the store. Measuring from the due time avoids
    *coordinated omission*: otherwise, a pause would count only once for each caller.

    Args:
        callers: one for each concurrent call.
        rate: calls per second of all callers together; 0: full speed.
        phase: from 0 to 1, so that several generators take turns.
        counts_from_due: if False, latency counts from the time at which a call begins.
        lanes: callers and calls are assigned round-robin to this many groups. With one for each endpoint, the callers
            of fast endpoints cannot take the calls of a slow one.
    """

    def __init__(
        self,
        callers: Sequence[Caller],
        *,
        rate: float = 0.0,
        phase: float = 0.0,
        counts_from_due: bool = True,
        lanes: int = 1,
    ) -> None:
        self._callers = callers
        self._rate = rate
        self._next_turns = [phase + lane for lane in range(min(lanes, len(callers)))]
        self._counts_from_due = counts_from_due
        self._lap = Lap()
        self._started_at = 0.0
        self._succeeded_at = 0.0
        self._stopped = asyncio.Event()
        self._sleepers: set[asyncio.Task[object]] = set()
        self.load_s = 0.0
        """The time until the load stopped, without the wait for the last answers."""
        self.behind_s = 0.0
        """How long the next call of the slowest lane had been due when the load stopped."""

    @property
    def is_stopped(self) -> bool:
        return self._stopped.is_set()

    @property
    def elapsed_s(self) -> float:
        return time.perf_counter() - self._started_at

    async def wait_for_stop(self) -> None:
        await self._stopped.wait()

    async def run(self, duration_s: float = math.inf) -> float:
        """Make calls for this long or until `stop`, and wait for their answers. Returns the seconds that it took."""
        self._started_at = self._succeeded_at = time.perf_counter()
        async with asyncio.TaskGroup() as group:
            for number, caller in enumerate(self._callers):
                lane = number % len(self._next_turns)
                group.create_task(self._keep_calling(caller, lane, self._started_at + duration_s))
            try:
                await asyncio.wait_for(self._stopped.wait(), duration_s if duration_s < math.inf else None)
            except TimeoutError:
                self.stop()
        return self.elapsed_s

    def stop(self) -> None:
        """Begin no further call. Calls in flight are not cancelled, so no write arrives after a cleanup."""
        if self.is_stopped:
            return
        self.load_s = self.elapsed_s
        if self._rate:
            self.behind_s = max(0.0, self.load_s - min(self._next_turns) / self._rate)
        self._stopped.set()
        for task in self._sleepers:
            task.cancel()

    def take_lap(self) -> Lap:
        """Return the calls that have ended since the last lap."""
        lap = self._lap
        self._lap = Lap()
        lap.longest_gap_s = max(lap.longest_gap_s, time.perf_counter() - self._succeeded_at)
        return lap

    async def _keep_calling(self, caller: Caller, lane: int, end_at: float) -> None:
        while not self._stopped.is_set():
            if self._rate and self._next_due_at(lane) >= end_at:
                return
            since = await self._wait_for_turn(lane) if self._rate else time.perf_counter()
            call = caller() if self._rate or since < end_at else None  # On a busy loop, the timer is seconds late.
            if call is None:
                self.stop()
                return
            kind, answer = call
            try:
                await answer
            except RequestError as error:
                is_unknown = error.outcome is Outcome.UNKNOWN
                self._lap.tallies[kind].add_error("unknown" if is_unknown else "failed", error.message)
            except WrongAnswer as error:
                self._lap.tallies[kind].add_error("wrong", str(error))
            else:
                self._note_success(kind)
            self._lap.tallies[kind].add(time.perf_counter() - since)

    def _note_success(self, kind: str) -> None:
        if self._stopped.is_set():
            self._lap.tallies[kind].late_count += 1
        now = time.perf_counter()
        if now - self._succeeded_at > self._lap.longest_gap_s:
            self._lap.longest_gap_s = now - self._succeeded_at
        self._succeeded_at = now

    def _next_due_at(self, lane: int) -> float:
        return self._started_at + self._next_turns[lane] / self._rate

    async def _wait_for_turn(self, lane: int) -> float:
        """Take the next call of a lane, wait until it is due, and return the time from which latency counts."""
        due_at = self._next_due_at(lane)
        self._next_turns[lane] += len(self._next_turns)
        wait_s = due_at - time.perf_counter()
        if wait_s > 0:
            task = asyncio.current_task()
            assert task is not None
            self._sleepers.add(task)
            await asyncio.sleep(wait_s)
            self._sleepers.remove(task)
            self._lap.longest_lag_s = max(self._lap.longest_lag_s, time.perf_counter() - due_at)
        return due_at if self._counts_from_due else time.perf_counter()
