"""Lets one coroutine use the blocking or the asyncio client. With the blocking client, it never suspends."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any

import raftkv
import raftkv.aio

Client = raftkv.Client | raftkv.aio.AsyncClient

SETTLING_S = 0.02


def connect_like(kv: Client, endpoint: str, **options: Any) -> Client:
    return (raftkv if isinstance(kv, raftkv.Client) else raftkv.aio).connect(endpoint, **options)


async def waiting(kv: Client, call: Callable[[], Any]) -> Callable[[], Any]:
    """Begin a call on a thread or task, and give it time to become idle. Returns a function that awaits its result."""
    if isinstance(kv, raftkv.Client):
        thread = ThreadPoolExecutor(1)
        future = thread.submit(call)
        thread.shutdown(wait=False)
        time.sleep(SETTLING_S)  # noqa: ASYNC251 - no event loop runs
        return future.result
    task = asyncio.ensure_future(call())
    await asyncio.sleep(SETTLING_S)
    return lambda: task


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def listed(items: Any) -> list[Any]:
    return [item async for item in items] if hasattr(items, "__aiter__") else list(items)


@asynccontextmanager
async def entered(manager: Any) -> AsyncIterator[Any]:
    if hasattr(manager, "__aenter__"):
        async with manager as value:
            yield value
    else:
        with manager as value:
            yield value
