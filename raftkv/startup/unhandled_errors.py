"""Stops a node after an error has ended a timer, callback or thread that it needs.

Python only prints such an error. The process would keep its ports without working, and nothing would restart it. Tasks
need no such help, because their owners await them.
"""

from __future__ import annotations

import asyncio
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

NEEDED: Final = (
    "raftkv.node.",
    "raftkv.storage.writer",
    "raftkv.net.listeners.tls_server",
    "raftkv.server.services.renewals",
    "raftkv.server.services.watch_feed",
)
"""The modules whose callbacks and threads work for the whole node. Those of others serve one connection, or a report."""

_stops: Final[list[Callable[[BaseException], None]]] = []


@contextmanager
def stopped_by_errors(stop: Callable[[BaseException], None]) -> Iterator[None]:
    """Have `errors_caught` call `stop`, on any thread."""
    _stops.append(stop)
    try:
        yield
    finally:
        _stops.remove(stop)


@contextmanager
def errors_caught() -> Iterator[None]:
    """Catch the unhandled errors of all threads, and of the running event loop."""
    print_error = threading.excepthook

    def on_thread(event: threading.ExceptHookArgs) -> None:
        _stop_if_needed(event.exc_value)
        print_error(event)

    def on_loop(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if "future" not in context:  # Otherwise, it is only a result that no caller has wanted.
            _stop_if_needed(context.get("exception"))
        loop.default_exception_handler(context)

    asyncio.get_running_loop().set_exception_handler(on_loop)
    threading.excepthook = on_thread
    try:
        yield
    finally:
        threading.excepthook = print_error


def _stop_if_needed(error: BaseException | None) -> None:
    if error is None:
        return
    modules = (frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__))
    outermost = next((name for name in modules if name.startswith("raftkv.")), "")
    if outermost.startswith(NEEDED):
        for stop in _stops:
            stop(error)
