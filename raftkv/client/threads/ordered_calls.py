"""Calls functions one after the other on a separate thread, because the client's own thread must not wait for them."""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable
from typing import ParamSpec

P = ParamSpec("P")


class OrderedCalls:
    """Runs queued calls in order, even after one has raised. The thread exists only while there are calls."""

    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        self._process = os.getpid()
        self._lock = threading.RLock()  # A finalizer can log while its thread holds the lock.
        self._waiting: deque[Callable[[], object]] = deque()
        self._is_running = False
        self._thread: threading.Thread | None = None

    @property
    def waiting_count(self) -> int:
        return len(self._waiting)

    def wait(self, timeout: float) -> bool:
        """Wait until all calls have ended. Returns False if they have not after `timeout` seconds."""
        if (thread := self._thread) is not None:
            thread.join(timeout)
        return thread is None or not thread.is_alive()

    def wrapped(self, function: Callable[P, object]) -> Callable[P, None]:
        """Return a function that queues a call of `function`, and does not wait for it."""

        def call(*args: P.args, **kwargs: P.kwargs) -> None:
            if os.getpid() != self._process:  # A fork has ended the thread, perhaps while it held the lock.
                self._reset()
            with self._lock:
                self._waiting.append(lambda: function(*args, **kwargs))
                self._start()

        return call

    def _start(self) -> None:
        if self._waiting and not self._is_running:
            thread = threading.Thread(target=self._run, name="raftkv-calls", daemon=True)
            thread.start()
            self._thread, self._is_running = thread, True

    def _run(self) -> None:
        try:
            while (function := self._next()) is not None:
                function()
        except BaseException:  # An exception in `function` ends the thread, and Python prints the exception.
            with self._lock:
                self._is_running = False
                self._start()
            raise

    def _next(self) -> Callable[[], object] | None:
        with self._lock:
            self._is_running = bool(self._waiting)
            return self._waiting.popleft() if self._waiting else None
