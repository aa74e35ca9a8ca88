"""Waits for work that must continue if the caller is cancelled."""

from __future__ import annotations

import asyncio
from typing import TypeVar

T = TypeVar("T")


async def shielded(work: asyncio.Future[T]) -> T:
    """Like `asyncio.shield`, for work whose exception other code handles after a cancellation.

    From Python 3.14 on, `asyncio.shield` logs such an exception with its traceback, even if it is handled.
    """
    if not work.done():
        await asyncio.wait([work])
    return work.result()
