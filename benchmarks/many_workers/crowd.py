"""Runs workers as threads of several processes, each with a client of its own, and measures them all at once."""

from __future__ import annotations

import multiprocessing
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from tests.rigs.gauges import cpu_seconds

PROCESSES = 8
WARM_S = 2.0
WAIT_S = 60.0

Work = Callable[[int, Callable[[float], None], threading.Event], None]
"""Gets the worker's number, a function to call with a value when a job or turn begins, and the event that ends it."""


@dataclass(frozen=True)
class Run:
    """`steps` has the time and the value of each job or turn, in order. `cpu_s` includes servers and workers."""

    steps: list[tuple[float, float]]
    begin: float
    end: float
    cpu_s: float

    @property
    def measured(self) -> list[tuple[float, float]]:
        return [step for step in self.steps if self.begin <= step[0] < self.end]

    @property
    def per_s(self) -> float:
        return len(self.measured) / (self.end - self.begin)

    @property
    def cpu_ms(self) -> float:
        return 1000 * self.cpu_s / max(1, len(self.measured))


class Crowd:
    """The processes of the workers. They end with `stack`."""

    def __init__(self, stack: ExitStack, seconds: float) -> None:
        context = multiprocessing.get_context("spawn")
        self._seconds = seconds
        self._manager = stack.enter_context(context.Manager())
        self._pool = stack.enter_context(ProcessPoolExecutor(PROCESSES, context))

    def run(
        self,
        work: Work,
        workers: int,
        servers: Sequence[int],
        drive: Callable[[float], None] = time.sleep,
        *,
        warms_up: bool = True,
    ) -> Run:
        """Measure while `drive` runs, which gets its duration. `servers` are process IDs."""
        shares = [range(first, workers, PROCESSES) for first in range(min(PROCESSES, workers))]
        barrier = self._manager.Barrier(len(shares) + 1, timeout=WAIT_S + self._seconds)
        futures = [self._pool.submit(_process, work, share, barrier) for share in shares]
        barrier.wait()
        if warms_up:
            drive(min(self._seconds, WARM_S) * max(1, workers / 32))  # Each worker warms up with as many jobs.
        barrier.wait()
        begin, cpu_s = time.monotonic(), -sum(map(cpu_seconds, servers))
        drive(self._seconds)
        end, cpu_s = time.monotonic(), cpu_s + sum(map(cpu_seconds, servers))
        barrier.wait()
        results = [future.result() for future in futures]
        steps = sorted(step for steps, _ in results for step in steps)
        return Run(steps, begin, end, cpu_s + sum(used_s for _, used_s in results))


def _process(work: Work, numbers: range, barrier: Any) -> tuple[list[tuple[float, float]], float]:
    steps: list[tuple[float, float]] = []
    ends = threading.Event()
    barrier.wait()
    with ThreadPoolExecutor(len(numbers)) as threads:
        futures = [
            threads.submit(work, number, lambda value: steps.append((time.monotonic(), value)), ends)
            for number in numbers
        ]
        try:
            barrier.wait()
            before_s = time.process_time()
            barrier.wait()
            used_s = time.process_time() - before_s
        finally:
            ends.set()
    for future in futures:
        future.result()
    return steps, used_s
