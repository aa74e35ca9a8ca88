"""Distinguishes the cancellation of the running task from the cancellation of something that it awaits."""

from __future__ import annotations

import asyncio


def is_cancelled() -> bool:
    """Return whether somebody has cancelled the running task. If not, a CancelledError in this task comes from another
    task or future that was cancelled. On a thread without an event loop, the result is False.
    """
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return False
    return task is None or task.cancelling() > 0
