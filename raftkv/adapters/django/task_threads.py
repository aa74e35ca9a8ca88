"""The threads of `manage.py raftkv_worker`.

Python cannot stop a thread. One whose task exceeds its time limit is therefore replaced, and ends after this task.
They are plain threads, because a process that is forked from a `ThreadPoolExecutor` fails at its exit.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final

from django.core.management.base import CommandError
from django.db import close_old_connections, connections, reset_queries

from raftkv.adapters.django.tasks import RaftkvBackend
from raftkv.client import JobQueue

HUNG_TASKS_MAX: Final = 50
"""With this many hanging tasks, the worker ends, because only that frees their memory and database connections."""
SIGNAL_CHECK_S: Final = 0.5
"""If another thread receives a signal, its handler runs only when the main thread wakes up."""


class TaskThreads:
    """Serves queues. Only the thread that calls `serve` changes this object; the others send it calls."""

    def __init__(self, backend: RaftkvBackend, names: Sequence[str]) -> None:
        self._backend = backend
        self._calls: SimpleQueue[Callable[[], None]] = SimpleQueue()
        """At most two for each thread, and one for each abandoned task, whose worker has died in the last attempt."""
        self._queues = [backend.queue(name, on_abandoned=self._report_soon) for name in names]
        self._working: set[threading.Thread] = set()
        self._hung: set[threading.Thread] = set()
        self._error: BaseException | None = None

    def serve(self, threads_per_queue: int) -> None:
        """Run tasks until `stop`. If a thread fails, the others finish their tasks, and its error is raised."""
        try:
            for queue in self._queues * threads_per_queue:
                self._start(partial(self._take_tasks, queue))
            while self._working or not self._calls.empty():
                try:
                    call = self._calls.get(timeout=SIGNAL_CHECK_S)
                except Empty:
                    continue
                call()
        finally:
            self.stop()
        if self._error is not None:
            raise self._error

    def stop(self) -> None:
        """Take no more tasks. Can be called in a signal handler."""
        for queue in self._queues:
            queue.stop()

    def hung(self) -> int:
        """Return the number of tasks that still run after their time limit."""
        return sum(thread.is_alive() for thread in self._hung)

    def _start(self, work: Callable[[], None]) -> None:
        def run() -> None:
            try:
                try:
                    work()
                finally:
                    connections.close_all()
            except BaseException as error:
                self._calls.put(partial(self._fail, error))
            self._calls.put(partial(self._forget, thread))

        thread = threading.Thread(target=run, name="raftkv-worker")
        thread.start()
        self._working.add(thread)

    def _forget(self, thread: threading.Thread) -> None:
        self._working.discard(thread)
        self._hung.discard(thread)

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error
        self.stop()

    def _replace(self, thread: threading.Thread, queue: JobQueue) -> None:
        self._working.remove(thread)
        self._hung.add(thread)
        if self.hung() >= HUNG_TASKS_MAX:
            self._fail(CommandError(f"{HUNG_TASKS_MAX} tasks hang beyond their time limit; start the worker again"))
        self._start(partial(self._take_tasks, queue))

    # These methods run on other threads.

    def _report_soon(self, task_id: str) -> None:
        self._calls.put(lambda: self._start(partial(self._backend.report_abandoned, task_id)))

    def _take_tasks(self, queue: JobQueue) -> None:
        """Treat database connections as Django does around a request."""
        thread, is_replaced = threading.current_thread(), threading.Event()

        def replace() -> None:
            is_replaced.set()
            self._calls.put(partial(self._replace, thread, queue))

        for job in queue:
            reset_queries()
            close_old_connections()
            self._backend.run(job, on_time_limit=replace)
            if is_replaced.is_set():
                return
            close_old_connections()
