"""Calls the program's callbacks, such as `on_lost`. A coroutine that a callback returns is run, too."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, ParamSpec, TypeGuard

from raftkv.errors import ConfigError

P = ParamSpec("P")

_tasks: Final[set[asyncio.Task[None]]] = set()
"""An event loop keeps only weak references to its tasks. These outlive the client, which a callback might close."""


def must_be_awaited(result: object) -> TypeGuard[Awaitable[object]]:
    """Return whether the result of a callback runs only if it is awaited, unlike a task."""
    return inspect.isawaitable(result) and not asyncio.isfuture(result)


def for_event_loop(callback: Callable[P, object], *, is_ordered: bool = False) -> Callable[P, None]:
    """Wrap a callback so that its coroutine runs as a task, and its exceptions go to the event loop's exception handler.
    With `is_ordered`, each coroutine begins when the one before has ended.
    """
    latest: asyncio.Task[None] | None = None

    def report(error: Exception) -> None:
        asyncio.get_running_loop().call_exception_handler({"message": f"{callback!r} has failed", "exception": error})

    async def run(result: Awaitable[object], earlier: asyncio.Task[None] | None) -> None:
        if earlier is not None and earlier.get_loop() is asyncio.get_running_loop():
            await asyncio.wait((earlier,))
        try:
            await result
        except Exception as error:
            report(error)

    def call(*args: P.args, **kwargs: P.kwargs) -> None:
        nonlocal latest
        try:
            result = callback(*args, **kwargs)
        except Exception as error:
            report(error)
            return
        if must_be_awaited(result):
            task = asyncio.create_task(run(result, latest))
            _tasks.add(task)
            task.add_done_callback(partial(_forget, result))
            latest = task if is_ordered else None

    return call


def _forget(result: Awaitable[object], task: asyncio.Task[None]) -> None:
    _tasks.discard(task)
    if inspect.iscoroutine(result):
        result.close()  # The task might have been cancelled before the coroutine began.


def for_thread(callback: Callable[P, object], name: str) -> Callable[P, None]:
    """Wrap a callback of the blocking client. If it returns a coroutine, that runs on an event loop of its own.

    Raises:
        ConfigError: the argument `name` is a coroutine function, which probably expects the program's event loop.
    """
    if inspect.iscoroutinefunction(callback):
        raise ConfigError(f"{name} is asynchronous, and needs a client from raftkv.aio.connect")

    async def run(result: Awaitable[object]) -> None:
        await result

    def call(*args: P.args, **kwargs: P.kwargs) -> None:
        result = callback(*args, **kwargs)
        if must_be_awaited(result):
            with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:  # The thread keeps its current loop.
                runner.run(run(result))

    return call
