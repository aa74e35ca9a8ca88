"""The light load of both trials."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

from raftkv.errors import RequestError
from raftkv.lab.drill.writer import Writer

Call = Callable[[], Awaitable[object]]
"""Fails by raising a RequestError, or by returning a text, as `EtcdClient` does."""


async def error_of(call: Call) -> str | None:
    try:
        result = await call()
    except RequestError as error:
        return type(error).__name__
    return result if isinstance(result, str) else None


def keep_calling(stack: AsyncExitStack, call: Call, per_s: float) -> Writer:
    """Make one call after the other until `stack` ends."""
    caller = Writer(lambda _: error_of(call))
    caller.start(per_s)
    stack.push_async_callback(caller.stop)
    return caller
