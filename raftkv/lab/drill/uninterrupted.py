"""Runs work that a cancellation must not leave half done, such as healing a fault."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from raftkv.system.shield import shielded

T = TypeVar("T")


async def finish(work: Coroutine[Any, Any, None]) -> None:
    """Wait until the cleanup has finished, even if the caller is cancelled."""
    running = asyncio.ensure_future(work)
    try:
        await shielded(running)
    except asyncio.CancelledError:
        await running
        raise


async def in_thread(work: Callable[..., T], *arguments: object) -> T:
    """Run a blocking function in a thread. If the caller is cancelled, wait for the function to return, so that two
    functions never change the cluster at once.
    """
    running = asyncio.ensure_future(asyncio.to_thread(work, *arguments))
    try:
        return await shielded(running)
    except asyncio.CancelledError:
        await asyncio.wait([running])
        if not running.cancelled():
            running.exception()  # Mark the exception as retrieved, because the cancellation is raised instead.
        raise
