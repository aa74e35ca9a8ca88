"""The command `manage.py raftkv_worker`, which runs the tasks of `django.tasks`."""

from __future__ import annotations

import signal
from argparse import ArgumentParser
from collections.abc import Sequence
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError
from django.db import close_old_connections, connections, reset_queries

from raftkv.adapters.django.tasks import RaftkvBackend, backend_of
from raftkv.client import JobQueue
from raftkv.errors import RaftkvError

THREADS_MAX: Final = 256
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
SIGNAL_CHECK_S: Final = 0.5
"""If another thread receives a signal, its handler runs only when the main thread wakes up."""


class Command(BaseCommand):
    help = (
        "Run the tasks in raftkv's queues. SIGTERM or Ctrl-C ends the worker after its current tasks, and a second "
        "signal ends it at once. Example: manage.py raftkv_worker --queue mails --threads 4"
    )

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
            queues = [tasks.queue(name) for name in names]
            _stop_at_signals(queues)
            self.stdout.write(f"Waiting for tasks in {', '.join(names)}")
            self.stdout.flush()
            _serve_all(tasks, queues * threads)
        except RaftkvError as error:
            raise CommandError(str(error)) from error


def _queue_names(chosen: list[str] | None, backend: RaftkvBackend) -> list[str]:
    """An empty list QUEUES allows any name."""
    names = sorted(set(chosen or backend.queues or ["default"]))
    if unknown := [name for name in names if backend.queues and name not in backend.queues]:
        raise CommandError(f"--queue is {unknown[0]!r}; allowed: {', '.join(sorted(backend.queues))}")
    return names


def _stop_at_signals(queues: Sequence[JobQueue]) -> None:
    def stop(*_: object) -> None:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        for queue in queues:
            queue.stop()

    for number in STOP_SIGNALS:
        signal.signal(number, stop)


def _serve_all(backend: RaftkvBackend, queues: Sequence[JobQueue]) -> None:
    """Serve each queue on a thread. If one fails, the others finish their tasks, and its error is raised."""
    with ThreadPoolExecutor(len(queues), "raftkv-worker") as pool:
        try:
            loops = [pool.submit(_serve, backend, queue) for queue in queues]
            while not wait(loops, SIGNAL_CHECK_S, FIRST_COMPLETED).done:
                pass
        finally:
            for queue in queues:
                queue.stop()
    for loop in loops:
        loop.result()


def _serve(backend: RaftkvBackend, queue: JobQueue) -> None:
    """Treat database connections as Django does around a request."""
    try:
        for job in queue:
            reset_queries()
            close_old_connections()
            backend.run(job)
            close_old_connections()
    finally:
        connections.close_all()
