"""Retry rules for queued jobs and periodic runs. Neither a busy node nor an orderly stop, such as Ctrl-C, counts as a
failure of the job.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import signal
import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from raftkv.client.sending import Sender
from raftkv.errors import TOO_MANY_REQUESTS, Outcome, ResourceExhausted

log: Final = logging.getLogger("raftkv.jobs")
"""This logger has no handler, so Python prints its warnings and errors in programs that do not configure logging."""

T = TypeVar("T")

ATTEMPTS_MAX: Final = 5
"""Attempts after which a job or a run is given up. Without a limit, a job that crashes its process would be repeated
forever.
"""
BUSY_PAUSE_MIN_S: Final = 0.05
BUSY_PAUSE_MAX_S: Final = 2.0
_ORDERLY_STATUSES: Final = (None, 0, 128 + signal.SIGINT, 128 + signal.SIGTERM)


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
    """Call `send` again, after a growing pause, while the node rejects its request with "too many requests".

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
            if error.message != TOO_MANY_REQUESTS or not is_safe or time.monotonic() + pause_s > end:
                raise
            if pause_s == BUSY_PAUSE_MIN_S:
                log.warning("waiting for a busy node: %s", error)
        await _pause(random.uniform(pause_s / 2, pause_s), sender)
        pause_s = min(2 * pause_s, BUSY_PAUSE_MAX_S)


async def _pause(seconds: float, sender: Sender | None) -> None:
    await (asyncio.sleep(seconds) if sender is None else sender.run(lambda _: asyncio.sleep(seconds)))
