"""The load of `benchmarks.soak`: unary calls on many connections, as fast as they are answered or at a fixed rate."""

from __future__ import annotations

import asyncio
import time
from array import array
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, Self

from benchmarks.loads.h2load import shares_of
from benchmarks.loads.light_grpc import DEADLINE_S, LightConnection
from benchmarks.soak.data import Data
from raftkv.errors import TOO_MANY_REQUESTS, Code, Outcome
from raftkv.net.grpc_status import End

LATE: Final = "succeeded after the deadline"
NOT_SENT: Final = "not sent before the deadline"
_TICK_S: Final = 0.002
_BURST_CALLS: Final = 32
"""At a fixed rate, a connection gets this many calls in a row. A system call for each would cost more than the call."""


@dataclass(kw_only=True)
class Tally:
    """The calls that ended in one period. Times are in seconds since the planned start of a call.

    Attributes:
        succeeded: times of the calls that succeeded before their deadline.
        refused: times of the calls that failed with the outcome *not applied*.
        conflicts: transactions whose compare failed, because an earlier write of the key had an unknown outcome.
        errors: all other calls, by reason.
        writes: acknowledged writes, including late ones.
        unknown: calls that failed, and might have been applied.
    """

    seconds: float = 0.0
    succeeded: array[float] = field(default_factory=lambda: array("d"))
    refused: array[float] = field(default_factory=lambda: array("d"))
    conflicts: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    writes: int = 0
    unknown: int = 0

    @property
    def per_s(self) -> float:
        return len(self.succeeded) / self.seconds

    def add(self, other: Tally) -> None:
        self.seconds += other.seconds
        self.succeeded += other.succeeded
        self.refused += other.refused
        self.conflicts += other.conflicts
        self.errors += other.errors
        self.writes += other.writes
        self.unknown += other.unknown


class Generator:
    """A load in progress, for `async with`. Each caller makes one call after the other until `set_rate` is called.

    Attributes:
        tally: the calls that have ended since the last `lap`.
    """

    def __init__(self, endpoints: Sequence[str], data: Data, *, callers: int, connections: int) -> None:
        self.tally = Tally()
        shares = enumerate(shares_of(callers, min(callers, connections)))
        self._lanes = [_Lane(self, data, endpoints[n % len(endpoints)], share) for n, share in shares]
        self._pacer: asyncio.Task[None] | None = None
        self._lap_began = 0.0

    async def __aenter__(self) -> Self:
        for lane in self._lanes:
            await lane.connection.open()
        self._lap_began = time.perf_counter()
        self.set_rate(None)
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        """Wait for the calls in progress, except after an exception. They are counted in `tally`."""
        self.set_rate(0)
        end = time.monotonic() + 2 * DEADLINE_S
        while kind is None and self.unfinished and time.monotonic() < end:  # noqa: ASYNC110 - no event for each call
            await asyncio.sleep(0.01)
        for lane in self._lanes:
            lane.close()

    @property
    def unfinished(self) -> int:
        """Number of calls that are in progress, or that wait until their connection has room."""
        return sum(len(lane.connection.calls) + len(lane.planned) for lane in self._lanes)

    def set_rate(self, per_s: float | None) -> None:
        """Begin calls at this rate, whether or not earlier ones have ended. With None, return to the callers."""
        if self._pacer is not None:
            self._pacer.cancel()
        self._pacer = asyncio.create_task(self._pace(per_s)) if per_s else None
        for lane in self._lanes:
            lane.has_callers = per_s is None
            lane.send()

    async def lap(self, seconds: float) -> Tally:
        """Wait until the current period has lasted this long, return its calls, and begin the next.

        Raises:
            ConnectionError: a node has closed a connection.
        """
        await asyncio.sleep(self._lap_began + seconds - time.perf_counter())
        for lane in self._lanes:
            if not lane.connection.is_open:
                raise ConnectionError(f"the node at {lane.connection.endpoint} closed a connection")
        now, tally, self.tally = time.perf_counter(), self.tally, Tally()
        tally.seconds, self._lap_began = now - self._lap_began, now
        return tally

    async def _pace(self, per_s: float) -> None:
        began, planned, lanes = time.perf_counter(), 0, self._lanes
        while True:
            await asyncio.sleep(_TICK_S)
            due = range(planned, int((time.perf_counter() - began) * per_s))
            for call in due:
                lanes[call // _BURST_CALLS % len(lanes)].planned.append(began + call / per_s)
            planned += len(due)
            for lane in lanes:
                if lane.planned:
                    lane.send()


class _Lane:
    """One connection and its share of the load.

    Attributes:
        planned: planned starts of the calls that wait until the connection has room. They leave at their deadline.
    """

    def __init__(self, generator: Generator, data: Data, endpoint: str, callers: int) -> None:
        self.connection: LightConnection[tuple[float, int]] = LightConnection(endpoint, self._count)
        self.planned: deque[float] = deque()
        self.has_callers = False
        self._generator = generator
        self._data = data
        self._callers = callers

    def send(self) -> None:
        connection, planned, request, now = self.connection, self.planned, self._data.request, time.perf_counter()
        while planned and now - planned[0] > DEADLINE_S:
            planned.popleft()
            self._generator.tally.errors[NOT_SENT] += 1
        if self.has_callers:
            planned += [now] * (self._callers - len(connection.calls) - len(planned))
        while planned and connection.has_room():
            path, message, number = request()
            connection.begin(path, message, (planned.popleft(), number))
        connection.flush()

    def close(self) -> None:
        """Close the connection, and count the calls that are still in progress as failed."""
        self.connection.close()
        tokens = list(self.connection.calls.values())
        self.connection.calls.clear()
        self._count([(token, End(Code.DEADLINE_EXCEEDED, "no response"), b"") for token in tokens])

    def _count(self, ended: list[tuple[tuple[float, int], End, bytes]]) -> None:
        tally, settle, now, ok = self._generator.tally, self._data.settle, time.perf_counter(), Code.OK
        for (start, number), end, response in ended:
            if end.code is not ok:
                settle(number, None)
                # etcd 3.5 sends this refusal with the code UNKNOWN.
                if end.message == TOO_MANY_REQUESTS or end.outcome is Outcome.NOT_APPLIED:
                    tally.refused.append(now - start)
                else:
                    tally.unknown += 1
                    tally.errors[end.message or end.code.name] += 1
            elif (writes := settle(number, response)) is None:
                tally.conflicts += 1
            else:
                tally.writes += writes
                if now - start <= DEADLINE_S:
                    tally.succeeded.append(now - start)
                else:
                    tally.errors[LATE] += 1
        self.send()
