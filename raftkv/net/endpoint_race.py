"""Tries endpoints in order, without taking time from any of them: a slow attempt continues beside the next one.

    first     ├──dial─────────────────────────────┤ time limit
    second           ├──dial──┼──request───────────────────────┤ response
    third                                 ├──dial──┼──request─────────────────┤
              └──────┘        └───────────┘
             head start        head start

A server that is only slow or distant therefore has as much time as if it were the only one. A silent one costs its head
start. If there are few endpoints, a silent one is dialed again, because a load balancer might choose another member.

Each dial and each request runs on a thread. One that ends after the race closes its channel.

Source: RFC 8305 (Happy Eyeballs).
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from raftkv.errors import RequestError

_WAIT_MAX_S: Final = 0.2
"""On Windows, Ctrl-C does not interrupt a wait."""


class _Channel(Protocol):
    received_at: float

    @property
    def is_open(self) -> bool: ...

    def close(self) -> None: ...


Channel = TypeVar("Channel", bound=_Channel)


class Stagger(NamedTuple):
    """When the next attempt begins.

    Attributes:
        dial_s: the head start of a dial.
        request_s: the head start of a request. It begins anew when data arrives: a duplicate would share the link.
        dials_max: dials in one attempt.
    """

    dial_s: float
    request_s: float
    dials_max: int


@dataclass(eq=False, slots=True)
class Attempt(Generic[Channel]):
    """One attempt at one endpoint. Times are by `time.monotonic()`.

    Attributes:
        due_at: it does not begin earlier.
        dial_count: 0 if it has used an open channel.
        channel: None if connecting has failed.
        response: the result of the request, unless there is an `error`.
    """

    endpoint: str
    due_at: float = -math.inf
    began_at: float = math.inf
    dialed_at: float = math.inf
    asked_at: float = math.inf
    dial_count: int = 0
    channel: Channel | None = None
    response: Any = None
    error: RequestError | None = None


class _Step(NamedTuple):
    """The end of a dial or a request. `dial_number` is 0 for a request."""

    attempt: Attempt[Any]
    dial_number: int
    channel: Any
    response: Any = None
    error: Exception | None = None


class EndpointRace(Generic[Channel]):
    """Yields each attempt when it has ended. Its channel then belongs to the caller. No step begins between two results.

    Args:
        endpoints: in the order of preference.
        channels: earlier channels by endpoint. The race removes those that it uses.
        dial: connects to an endpoint, or raises RequestError.
        request: sends something that may be executed twice, or raises RequestError; None: only connect.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        stagger: Stagger,
        channels: dict[str, Channel],
        dial: Callable[[str], Channel],
        request: Callable[[Channel], Any] | None,
    ) -> None:
        self._stagger = stagger
        self._channels = channels
        self._dial = dial
        self._request = request
        self._waiting = [Attempt[Channel](endpoint) for endpoint in endpoints]
        self._dialing: list[Attempt[Channel]] = []
        self._connected: list[Attempt[Channel]] = []
        self._asking: list[Attempt[Channel]] = []
        self._is_alone = len(endpoints) == 1
        self._steps: SimpleQueue[_Step] = SimpleQueue()
        self._lock = threading.Lock()
        self._is_closed = False

    def __iter__(self) -> Iterator[Attempt[Channel]]:
        while self._waiting or self._dialing or self._connected or self._asking:
            at, attempt = self._next()
            wait_s = at - time.monotonic()
            if attempt is not None and wait_s <= 0 and self._steps.empty():
                self._advance(attempt)
                continue
            try:
                step = self._steps.get(timeout=min(max(0.0, wait_s), _WAIT_MAX_S))
            except Empty:
                continue
            if self._record(step):
                yield step.attempt

    @property
    def is_connected(self) -> bool:
        """Whether an attempt that has not ended has reached its server."""
        return bool(self._connected or self._asking)

    def retry(self, endpoint: str, pause_s: float) -> None:
        """Add another attempt at an endpoint whose attempt has ended."""
        self._waiting.append(Attempt(endpoint, due_at=time.monotonic() + pause_s))

    def close(self) -> None:
        """End the race, without waiting for the steps that still run."""
        with self._lock:
            self._is_closed = True
        unused = [attempt.channel for attempt in self._connected]
        with suppress(Empty):
            while True:
                unused.append(self._steps.get_nowait().channel)
        for channel in filter(None, unused):
            channel.close()

    def _next(self) -> tuple[float, Attempt[Channel] | None]:
        """Return the attempt that takes the next step, and when."""
        active_at = (max(one.asked_at, one.channel.received_at) for one in self._asking if one.channel is not None)
        ask_at = max((at + self._stagger.request_s for at in active_at), default=-math.inf)
        if self._connected:
            return ask_at, self._connected[0]
        dial_at = max([ask_at, time.monotonic(), *(one.dialed_at + self._stagger.dial_s for one in self._dialing)])
        candidates = self._waiting + [one for one in self._dialing if one.dial_count < self._stagger.dials_max]
        if not candidates:
            return math.inf, None
        attempt = min(candidates, key=lambda one: (max(one.due_at, dial_at), one.dial_count))
        return max(attempt.due_at, dial_at), attempt

    def _advance(self, attempt: Attempt[Channel]) -> None:
        if attempt in self._waiting:
            self._begin(attempt)
        elif attempt in self._dialing:
            self._begin_dial(attempt)
        else:
            self._begin_request(attempt)

    def _begin(self, attempt: Attempt[Channel]) -> None:
        self._waiting.remove(attempt)
        attempt.began_at = time.monotonic()
        known = self._channels.pop(attempt.endpoint, None)
        if known is not None and known.is_open:
            attempt.channel = known
            self._connected.append(attempt)
            return
        if known is not None:
            known.close()
        self._dialing.append(attempt)
        self._begin_dial(attempt)

    def _begin_dial(self, attempt: Attempt[Channel]) -> None:
        attempt.dial_count += 1
        attempt.dialed_at = time.monotonic()
        work = partial(self._run_dial, attempt, attempt.dial_count)
        _run(work, on_thread=not self._is_alone or self._stagger.dials_max > 1)

    def _begin_request(self, attempt: Attempt[Channel]) -> None:
        self._connected.remove(attempt)
        self._asking.append(attempt)
        attempt.asked_at = time.monotonic()
        _run(partial(self._run_request, attempt), on_thread=not self._is_alone and self._request is not None)

    def _run_dial(self, attempt: Attempt[Channel], number: int) -> None:
        try:
            step = _Step(attempt, number, self._dial(attempt.endpoint))
        except Exception as error:  # `_record` raises it again, unless it is a result.
            step = _Step(attempt, number, None, error=error)
        self._report(step)

    def _run_request(self, attempt: Attempt[Channel]) -> None:
        channel = attempt.channel
        assert channel is not None, f"a request to {attempt.endpoint} without a connection"
        try:
            step = _Step(attempt, 0, channel, response=self._request and self._request(channel))
        except Exception as error:
            step = _Step(attempt, 0, channel, error=error)
        except BaseException:
            channel.close()
            raise
        self._report(step)

    def _report(self, step: _Step) -> None:
        with self._lock:
            if not self._is_closed:
                self._steps.put(step)
                return
        if step.channel is not None:
            step.channel.close()

    def _record(self, step: _Step) -> bool:
        """Process the end of a step, and return whether its attempt has ended."""
        attempt, error = step.attempt, step.error
        if error is not None and not isinstance(error, RequestError):
            if step.channel is not None:
                step.channel.close()
            raise error
        if not step.dial_number:
            self._asking.remove(attempt)
            attempt.response, attempt.error = step.response, error
            return True
        if attempt not in self._dialing:
            if step.channel is not None:
                step.channel.close()
            return False
        if error is None:
            self._dialing.remove(attempt)
            self._connected.append(attempt)
            attempt.channel = step.channel
            return False
        if step.dial_number > 1:  # A slow server might only be unable to accept another connection.
            return False
        self._dialing.remove(attempt)
        attempt.error = error
        return True


def _run(work: Callable[[], None], *, on_thread: bool) -> None:
    if on_thread:
        threading.Thread(target=work, name="raftkv-attempt", daemon=True).start()
    else:
        work()
