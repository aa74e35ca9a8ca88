"""Keeps the repetition of a write from overtaking the response to its first attempt.

A large response takes long, so the client repeats the write at another member. The client's session (`session.py`)
stores no large response, so that member answers at once with an error. Only the member that received the first attempt
has the real response. `Operation.left_attempts` counts the earlier attempts that can still get one.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any, Final

from raftkv.client.operation import Operation
from raftkv.errors import ANSWER_NOT_KEPT, ANSWER_TOO_LARGE, WRITTEN, RequestError
from raftkv.state.replicated_limits import BYTES_MAX

WAIT_SHARE: Final = 0.9
"""The wait ends before the deadline, because a timeout would not tell the caller that the write was applied."""
WAIT_MAX_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.05
STORED_INSTEAD: Final = (ANSWER_NOT_KEPT, ANSWER_TOO_LARGE.format(size=BYTES_MAX >> 20))
"""The errors that a session stores in place of a response."""


def is_response_lost(message: str) -> bool:
    """Return whether an error shows that the write was applied, and that no other attempt can get its response."""
    return message.startswith(WRITTEN) and message not in STORED_INSTEAD


async def fail_unless_answered(operation: Operation[Any], error: RequestError) -> None:
    """Pass an error to the caller when no earlier attempt can answer in time, or when the client is closed."""
    now = time.monotonic()
    end = now + min(WAIT_MAX_S, WAIT_SHARE * (operation.deadline - now))
    try:
        while operation.left_attempts > 0 and not operation.waiter.done() and now < end:
            await asyncio.sleep(min(POLL_INTERVAL_S, end - now))
            now = time.monotonic()
    finally:
        operation.fail(error)
