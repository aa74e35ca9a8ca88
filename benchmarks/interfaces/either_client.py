"""Lets one coroutine use the blocking or the asyncio client. With the blocking client, it never suspends."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import raftkv
import raftkv.aio

Client = raftkv.Client | raftkv.aio.AsyncClient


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
