"""Retry rules for queued jobs and periodic runs. A busy node, an outage and an orderly stop, such as Ctrl-C, do not
count as failures of the job.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import signal
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, TypeVar

from raftkv.client.sending import Sender
from raftkv.durations import DURATION_FORMS, Duration, in_seconds
from raftkv.errors import (
    NO_SPACE,
    TOO_MANY_REQUESTS,
    Cancelled,
    ConfigError,
    DeadlineExceeded,
    Outcome,
    RequestError,
    ResourceExhausted,
    Unavailable,
)

log: Final = logging.getLogger("raftkv.jobs")
"""This logger has no handler, so Python prints its warnings and errors in programs that do not configure logging."""

T = TypeVar("T")

ATTEMPTS_MAX: Final = 5
"""Attempts after which a run, and by default a job, is given up. Without a limit, a job that crashes its process would
be repeated forever.
"""
PAUSES_S: Final = (1, 2, 4, 8)
DURATION_MAX_S: Final = 100 * 365 * 86400
BUSY_PAUSE_MIN_S: Final = 0.05
BUSY_PAUSE_MAX_S: Final = 2.0
OUTAGE_PAUSE_MAX_S: Final = 0.5
REPORT_S: Final = 3.0
"""A long outage ends the leases of all processes. A process that has lost its own waits this long before it repeats
the work of others, which might only be about to record it as done.
"""
_PASSING: Final = {TOO_MANY_REQUESTS: "a busy node", NO_SPACE: "space"}
"""Temporary refusals, and what a worker then waits for."""
_ORDERLY_STATUSES: Final = (None, 0, 128 + signal.SIGINT, 128 + signal.SIGTERM)


@dataclass(frozen=True, slots=True)
class AttemptRules:
    """How often and for how long a worker tries a job; see `AsyncClient.queue`.

    Attributes:
        on_abandoned: gets the ID of a job that this worker gives up because another one has died in the last attempt.
            It is called on the client's event loop.
    """

    attempts: int
    pauses_s: tuple[float, ...]
    time_limit_s: float | None
    on_abandoned: Callable[[str], None] | None = None

    @staticmethod
    def checked(attempts: int, pauses: Duration | Sequence[Duration], time_limit: Duration | None) -> AttemptRules:
        """Return the rules for a user's arguments, or raise ConfigError."""
        if not isinstance(attempts, int) or isinstance(attempts, bool) or attempts < 1:
            raise ConfigError(f"attempts is {attempts!r}; it must be a whole number greater than 0")
        given = pauses if isinstance(pauses, Sequence) and pauses and not isinstance(pauses, str | bytes) else [pauses]
        limit_s = checked_time_limit(time_limit)
        return AttemptRules(attempts, tuple(seconds_of("a pause", pause) for pause in given), limit_s)

    def is_used_up(self, attempts_used: int) -> bool:
        return attempts_used >= self.attempts

    def pause_after(self, failures: int) -> float:
        return self.pauses_s[min(max(1, failures), len(self.pauses_s)) - 1]


def seconds_of(name: str, duration: object) -> float:
    """Return the seconds of the argument `name`, or raise ConfigError unless it is a `Duration`."""
    seconds = in_seconds(duration)
    if isinstance(duration, bool) or not 0 <= seconds <= DURATION_MAX_S:
        raise ConfigError(f"{name} is {duration!r}; it must be {DURATION_FORMS}, from 0 to 100 years")
    return seconds


def checked_time_limit(limit: Duration | None) -> float | None:
    """Return a time limit in seconds, or raise ConfigError unless it is positive, or None for no limit."""
    seconds = None if limit is None else seconds_of("time_limit", limit)
    if seconds == 0:
        raise ConfigError("time_limit is 0; it must be greater than 0, or None for no limit")
    return seconds


def is_orderly(error: BaseException) -> bool:
    """Return whether an exception is a request to stop: Ctrl-C, a cancellation, or an exit without an error status."""
    if isinstance(error, SystemExit):
        return error.code in _ORDERLY_STATUSES
    return isinstance(error, KeyboardInterrupt | asyncio.CancelledError)


async def retried_while_busy(
    send: Callable[[], Awaitable[T]],
    *,
    timeout: float = math.inf,
    sender: Sender | None = None,
    is_repeatable: bool = True,
) -> T:
    """Call `send` again, after a growing pause, while the node is too busy or too full for its request.

    Args:
        send: sends the request.
        timeout: seconds after which the rejection is raised.
        sender: runs the pauses; necessary if the caller might be a thread without an event loop.
        is_repeatable: if False, a request is sent again only if it was certainly not applied.
    """
    end = time.monotonic() + timeout
    pause_s = BUSY_PAUSE_MIN_S
    while True:
        try:
            return await send()
        except ResourceExhausted as error:
            is_safe = is_repeatable or error.outcome is Outcome.NOT_APPLIED
            if not _awaited(error) or not is_safe or time.monotonic() + pause_s > end:
                raise
            if pause_s == BUSY_PAUSE_MIN_S:
                log.warning("waiting for %s: %s", _awaited(error), error)
        await _pause(random.uniform(pause_s / 2, pause_s), sender)
        pause_s = min(2 * pause_s, BUSY_PAUSE_MAX_S)


def is_outage(error: RequestError) -> bool:
    """Return whether a request has failed for lack of a response or of space. Closing can also cut a response off."""
    is_cut_off = isinstance(error, Cancelled) and error.outcome is Outcome.UNKNOWN
    return is_cut_off or isinstance(error, Unavailable | DeadlineExceeded) or bool(_awaited(error))


def _awaited(error: RequestError) -> str:
    """Return what a worker waits for after a refusal that ends by itself; otherwise an empty string."""
    return next((what for start, what in _PASSING.items() if error.message.startswith(start)), "")


async def retried_through_outage(
    send: Callable[[], Awaitable[T]], sender: Sender, subject: object, *, gives_up: Callable[[], bool] = lambda: False
) -> T:
    """Call `send` until the store answers, the client is closed, or `gives_up` returns True. Its request must be
    harmless if it is applied twice. `subject` is the job or run that waits, for the log.
    """
    is_logged = False
    while True:
        try:
            return await send()
        except RequestError as error:
            if not is_outage(error) or gives_up():
                raise
            if not is_logged:
                log.warning("%r waits for the store: %s", subject, error)
                is_logged = True
        await _pause(random.uniform(0, OUTAGE_PAUSE_MAX_S), sender)


async def _pause(seconds: float, sender: Sender | None) -> None:
    await (asyncio.sleep(seconds) if sender is None else sender.run(lambda _: asyncio.sleep(seconds)))
