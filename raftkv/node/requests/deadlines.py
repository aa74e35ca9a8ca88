"""Expires requests. They share one timer, because a timer for each would cost more than the answer to a read."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from typing import Any

from raftkv.errors import Outcome, RequestError, Unavailable

GRAIN_S = 0.01
"""Deadlines are rounded to multiples of this interval, so that close ones expire together."""
LONG_S = 10.0
"""Timeouts above this value are rounded up more coarsely: by about a second, or by up to a thirtieth of their length if
that is more. This limits the number of distinct deadlines, each of which needs memory until it has passed.
"""
LONG_BITS = 7
"""The step for timeouts of more than `LONG_S` seconds is at least 2**LONG_BITS intervals of `GRAIN_S` seconds."""
LONGEST_S = 1e9
"""Longer timeouts are reduced to this value, which practically means "forever"."""

Slot = dict[Any, Callable[[], None]]


class Deadlines:
    """Requests, grouped by their deadline."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._slots: dict[int, Slot] = {}
        self._order: list[int] = []
        self._timer: asyncio.TimerHandle | None = None
        """A single timer, which is set to the earliest deadline of all requests."""

    def add(self, seconds: float) -> Slot:
        """Return the group of requests that expire in about `seconds`. The caller adds its request as a key, with the
        function to call at the deadline as the value, and removes the key when the request ends.
        """
        seconds = min(seconds, LONGEST_S)
        number = int((self._loop.time() + seconds) / GRAIN_S)
        if seconds > LONG_S:
            number |= (1 << max(LONG_BITS, int(seconds / GRAIN_S / 64).bit_length())) - 1
        slot = self._slots.get(number)
        if slot is None:
            slot = self._slots[number] = {}
            heappush(self._order, number)
            if self._order[0] == number:
                self._wait()
        return slot

    def _wait(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(self._order[0] * GRAIN_S, self._give_up) if self._order else None

    def _give_up(self) -> None:
        # Because of rounding, a timer can fire slightly too early. Without a tolerance for early timers, the requests
        # would not have expired yet, and the timer would be set again at once.
        end = self._loop.time() + GRAIN_S / 2
        # Most groups are empty long before their deadline, and would each wake the event loop for nothing.
        while self._order and (self._order[0] * GRAIN_S <= end or not self._slots[self._order[0]]):
            for give_up in tuple(self._slots.pop(heappop(self._order)).values()):
                give_up()
        self._wait()


class LateResult:
    """The responses to a write that was applied after its caller had received an error."""

    __slots__ = ("_answers", "_receive")

    def __init__(self) -> None:
        self._answers: Sequence[Any] | None = None
        self._receive: Callable[[Sequence[Any]], None] | None = None

    def then(self, receive: Callable[[Sequence[Any]], None]) -> None:
        """Call `receive` if this node applies the write, or has applied it. That might never happen."""
        self._receive = receive
        if self._answers is not None:
            receive(self._answers)

    def set(self, answers: Sequence[Any]) -> None:
        self._answers = answers
        if self._receive is not None:
            self._receive(answers)


class Unanswered(Unavailable):
    """A proposed write has no result yet. A caller that must undo it can get the result later, from `late`."""

    def __init__(self, message: str, late: LateResult) -> None:
        super().__init__(message, outcome=Outcome.UNKNOWN)
        self.late = late


class Reply:
    """Calls a function as soon as a request has its result. An asyncio future would wait for the next loop iteration.

    Args:
        respond: called with the result or a RequestError.
        deadline: the group from `Deadlines.add`, which the reply leaves when it has its result.
    """

    __slots__ = ("_deadline", "_is_done", "_respond", "late")

    def __init__(self, respond: Callable[[Any], None], deadline: dict[Any, Callable[[], None]]) -> None:
        self._respond = respond
        self._deadline = deadline
        self._is_done = False
        self.late: LateResult | None = None

    def done(self) -> bool:
        return self._is_done

    def cancel(self) -> None:
        """Record that nobody waits for the result any more."""
        self._is_done = True
        self._deadline.pop(self, None)

    def set_result(self, result: Any) -> None:
        self.cancel()
        self._respond(result)

    def set_exception(self, error: RequestError) -> None:
        if type(error) is Unavailable and error.outcome is Outcome.UNKNOWN:
            self.late = LateResult()
            error = Unanswered(error.message, self.late)
        self.set_result(error)
