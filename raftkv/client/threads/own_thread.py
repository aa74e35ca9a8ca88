"""The thread of a blocking client, which must never wait for the program.

Its log records are handled on another thread. A handler or filter might call the client, or wait for a thread that does.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Final

from raftkv.client.threads.ordered_calls import OrderedCalls

HANDLER_S: Final = 0.1
"""Time for which the thread waits for the handlers, so that a record normally appears before its consequences."""
RECORDS_MAX: Final = 1000
"""Further records are dropped while this many wait for a handler."""

_records: Final = OrderedCalls()
_this_thread: Final = threading.local()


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


def _is_handled_here(record: logging.LogRecord) -> bool:
    if not is_client_thread():
        return True
    was_idle = _records.wait(0)
    if _records.waiting_count < RECORDS_MAX:
        try:
            _records.wrapped(logging.getLogger(record.name).handle)(record)
        except RuntimeError:  # No thread can start, for example at the end of the program.
            return True
    if was_idle:
        _records.wait(HANDLER_S)
    return False


for _name in ("raftkv.client", "raftkv.jobs", "asyncio"):
    logging.getLogger(_name).filters.insert(0, _is_handled_here)
