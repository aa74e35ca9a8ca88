"""The command `manage.py raftkv_worker`, which runs the tasks of `django.tasks`."""

from __future__ import annotations

import logging
import multiprocessing
import os
import signal
import sys
import threading
import traceback
from argparse import ArgumentParser
from collections.abc import Callable
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError

from raftkv.adapters.django.task_threads import TaskThreads
from raftkv.adapters.django.tasks import RaftkvBackend, backend_of
from raftkv.errors import RaftkvError

THREADS_MAX: Final = 256
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


class Command(BaseCommand):
    help = (
        "Run the tasks in raftkv's queues. SIGTERM or Ctrl-C ends the worker after its current tasks, and a second "
        "signal ends it at once. Example: manage.py raftkv_worker --queue mails --threads 4"
    )
    _threads: TaskThreads | None = None

    def run_from_argv(self, argv: list[str]) -> None:
        """End the process even if tasks hang. Python would wait for their threads and child processes."""
        status = 1
        try:
            super().run_from_argv(argv)
            status = 0
        finally:
            if self._threads is not None and self._threads.hung():
                if isinstance(sys.exception(), Exception):
                    traceback.print_exc()
                for child in multiprocessing.active_children():
                    child.kill()
                logging.shutdown()
                sys.stdout.flush()
                os._exit(status)

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--backend", default="default", help="Name in the setting TASKS (default: default).")
        parser.add_argument("--queue", action="append", help="Queue to serve; can be repeated (default: all QUEUES).")
        parser.add_argument("--threads", type=int, default=1, help="Tasks at a time for each queue (default: 1).")

    def handle(self, *, backend: str, queue: list[str] | None, threads: int, **_: Any) -> None:
        if not 1 <= threads <= THREADS_MAX:
            raise CommandError(f"--threads is {threads}; allowed: 1 to {THREADS_MAX}")
        try:
            tasks = backend_of(backend)
            names = _queue_names(queue, tasks)
            self._threads = TaskThreads(tasks, names)
            _stop_at_signals(self._threads.stop)
            self.stdout.write(f"Waiting for tasks in {', '.join(names)}")
            self.stdout.flush()
            self._threads.serve(threads)
        except RaftkvError as error:
            raise CommandError(str(error)) from error


def _queue_names(chosen: list[str] | None, backend: RaftkvBackend) -> list[str]:
    """An empty list QUEUES allows any name."""
    names = sorted(set(chosen or backend.queues or ["default"]))
    if unknown := [name for name in names if backend.queues and name not in backend.queues]:
        raise CommandError(f"--queue is {unknown[0]!r}; allowed: {', '.join(sorted(backend.queues))}")
    return names


def _stop_at_signals(stop: Callable[[], None]) -> None:
    """Call `stop` at the first signal. A forked child gets the earlier handlers back, so that it can be terminated."""

    def handle(*_: object) -> None:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        stop()

    def block() -> None:
        """A signal that reached the child before `restore` would be lost."""
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def restore() -> None:
        while earlier:  # The children of this child keep its handlers.
            signal.signal(*earlier.popitem())
        unblock()

    forking = threading.local()
    earlier = {number: signal.signal(number, handle) or signal.SIG_DFL for number in STOP_SIGNALS}
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=restore)
