"""The thread of a blocking client, which must never wait for the program.

Its log records are handled on another thread. A handler or filter might call the client, or wait for a thread that does.

A handler can also block, for example on a full pipe. The records of an asyncio client, and of the thread that supervises
`raftkv.member`, therefore take the same way, unless a custom handler or filter might depend on their thread.
"""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import logging
import threading
from collections.abc import Callable
from typing import Final

from raftkv.client.threads.ordered_calls import OrderedCalls

HANDLER_S: Final = 0.1
"""Time for which the thread waits for the handlers, so that a record normally appears before its consequences."""
RECORDS_MAX: Final = 1000
"""Further records are dropped while this many wait for a handler."""
EXIT_S: Final = 1.0
"""Longest wait for the handlers at the end of the program."""

_records: Final = OrderedCalls()
_this_thread: Final = threading.local()
_dropped_count = 0


class ClientThread(threading.Thread):
    """Runs the event loop of a blocking client, which `owner` identifies."""

    def __init__(self, target: Callable[[], None], owner: object) -> None:
        super().__init__(target=target, name="raftkv-client", daemon=True)
        self.owner = owner

    def run(self) -> None:
        _this_thread.owner = self.owner
        super().run()


def is_thread_of(owner: object) -> bool:
    return getattr(_this_thread, "owner", None) is owner


def is_client_thread() -> bool:
    """Return whether the caller runs on the thread of any blocking client."""
    return hasattr(_this_thread, "owner")


def protect_from_handlers() -> None:
    """Keep the standard handlers from blocking the calling thread, like that of an event loop."""
    _this_thread.is_protected = True


def _is_handled_here(record: logging.LogRecord) -> bool:
    global _dropped_count
    logger = logging.getLogger(record.name)
    if not is_client_thread() and not (logger.name != "asyncio" and _is_protected() and _only_writes(logger)):
        return True
    was_idle = _records.wait(0)
    if _records.waiting_count >= RECORDS_MAX:
        _dropped_count += 1
        return False
    try:
        _records.wrapped(_handle)(logger, record, contextvars.copy_context())
    except RuntimeError:  # No thread can start, for example at the end of the program.
        return True
    if was_idle:
        _records.wait(HANDLER_S)
    return False


def _handle(logger: logging.Logger, record: logging.LogRecord, context: contextvars.Context) -> None:
    global _dropped_count
    context.run(logger.handle, record)
    if (count := _dropped_count) and not _records.waiting_count:
        _dropped_count -= count
        logging.getLogger("raftkv.client").warning("dropped %d log records, because a handler was blocked", count)


def _is_protected() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return hasattr(_this_thread, "is_protected")
    return True


def _only_writes(logger: logging.Logger) -> bool:
    """Return whether the records reach only the standard library's handlers for files and sockets, without filters."""
    handlers: list[logging.Handler] = []
    current: logging.Logger | None = logger
    while current is not None:
        handlers += current.handlers
        current = current.parent if current.propagate else None
    if not handlers and logging.lastResort is not None:
        handlers = [logging.lastResort]
    active = [one for one in handlers if not isinstance(one, logging.NullHandler)]
    return bool(active) and logger.filters == [_is_handled_here] and all(map(_is_plain_writer, active))


def _is_plain_writer(handler: logging.Handler) -> bool:
    kind = type(handler)
    is_writer = isinstance(handler, logging.StreamHandler) or kind.__name__ in ("SysLogHandler", "SocketHandler")
    return is_writer and kind.__module__ in ("logging", "logging.handlers") and not handler.filters


for _name in ("raftkv.client", "raftkv.jobs", "raftkv.member", "asyncio"):
    logging.getLogger(_name).filters.insert(0, _is_handled_here)
atexit.register(_records.wait, EXIT_S)
