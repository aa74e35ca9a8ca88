"""Helpers for tasks whose callers can be cancelled."""

from __future__ import annotations

import asyncio
from typing import Any


def is_cancelled() -> bool:
    """Return whether somebody has cancelled the running task. If not, a CancelledError in this task comes from another
    task or future that was cancelled. On a thread without an event loop, the result is False.
    """
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return False
    return task is None or task.cancelling() > 0


def mark_error_retrieved(task: asyncio.Future[Any]) -> None:
    """Mark the exception of a task as retrieved, so that asyncio does not log it."""
    if not task.cancelled():
        task.exception()
