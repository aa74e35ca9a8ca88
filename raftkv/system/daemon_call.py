"""Calls functions that might hang on daemon threads. A `ThreadPoolExecutor` would keep the process alive for them."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from concurrent.futures import Future

T = TypeVar("T")


class DaemonCall(Generic[T]):
    """One call of `work` on its own thread. Its `future` cannot be cancelled."""

    def __init__(self, work: Callable[[], T], *, name: str) -> None:
        from concurrent.futures import Future  # Slow to import, and most commands do not need it.

        self.future: Future[T] = Future()
        self.future.set_running_or_notify_cancel()
        self.thread = threading.Thread(target=fill, args=(self.future, work), name=name, daemon=True)

    def start(self) -> Future[T]:
        self.thread.start()
        return self.future


def fill(future: Future[T], work: Callable[[], T]) -> None:
    """Call `work`, and pass its result or its exception to `future`."""
    try:
        future.set_result(work())
    except BaseException as error:
        future.set_exception(error)
