"""Measures whether more workers finish more jobs, and what each idle worker or waiter costs."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

import click

from benchmarks.harness import measure
from benchmarks.harness.runner import Result
from benchmarks.harness.systems import note, running
from benchmarks.many_workers.crowd import WARM_S, Crowd, Run
from benchmarks.many_workers.systems import JOB_S, RabbitMq, Raftkv, check_rabbitmq, rabbitmq_running

PARTS = ("idle", "lock", "semaphore", "empty", "backlog", "due", "growth")
IDLE_JOBS_PER_S = 20
JOBS_PER_S_MAX = 2000
FILL_BATCH = 100
DUE_JOBS_PER_S = 1000
"""The part `due` does this many jobs for each second of a run."""


class Table:
    """Takes the measurements of one system."""

    def __init__(self, system: Raftkv | RabbitMq, crowd: Crowd, workers: int, seconds: float) -> None:
        self.figures: dict[str, float] = {}
        self.lines: list[str] = []
        self._system = system
        self._crowd = crowd
        self._workers = workers
        self._enough = int(JOBS_PER_S_MAX * (seconds + 2 * min(seconds, WARM_S) + 1))

    def add(self, title: str, value: float, base: float = 0.0, of: str = "") -> None:
        self.figures[title] = round(value, 2)
        self.lines.append(f"{title}: {value:,.1f}" + (f", {value / base:.2f} of {of} ({base:,.1f})" if base else ""))
        if base:
            self.figures[f"{title}, to {of}"] = round(value / base, 3)
        note(self.lines[-1])

    def backlog(self, put_rate: float = 0.0) -> float:
        run = self._drain("backlog", self._workers)
        self.add("jobs/s from a backlog", run.per_s, put_rate, "plain puts")
        self.add("ms of processor per job from a backlog", run.cpu_ms)
        distances = [abs(place - number) for place, (at, number) in enumerate(run.steps) if run.begin <= at < run.end]
        self.add("largest distance of a job from its place", max(distances, default=0))
        return run.per_s

    def growth(self, rate: float, backlog: int) -> None:
        more = 4 * self._workers
        self.add(f"jobs/s of {more} workers", self._drain("more", more).per_s, rate, "that rate")
        if backlog:
            run = self._drain("long", self._workers, backlog)
            self.add(f"jobs/s from a backlog of {backlog:,}", run.per_s, rate, "that rate")

    def due(self, store: Raftkv, seconds: float) -> None:
        """Each run lasts until its last job, because workers can move all due jobs long before they do them."""

        def run_all(name: str, delay_s: float) -> tuple[float, float]:
            def until_empty(_: float) -> None:
                while queue.count():
                    time.sleep(0.5)

            with store.connect(0) as kv:
                queue = kv.queue(name)
                jobs = queue.put_many(range(max(2, int(DUE_JOBS_PER_S * seconds))), delay=delay_s)
                work = partial(store.do_jobs, name, JOB_S)
                run = self._crowd.run(work, self._workers, store.pids, until_empty, warms_up=False)
            if sorted(number for _, number in run.steps) != list(range(jobs)):
                raise click.ClickException("a job is missing, or has begun twice")
            return jobs / (run.steps[-1][0] - run.begin), 1000 * run.cpu_s / jobs

        self._crowd.run(store.put, self._workers, store.pids, lambda _: None)  # Starts the processes.
        (waiting_per_s, waiting_ms), (per_s, ms) = run_all("waiting", 0), run_all("due", 0.001)
        self.add("jobs/s that are due together", per_s, waiting_per_s, "a backlog")
        self.add("ms of processor per such job", ms, waiting_ms, "a backlog")

    def empty(self) -> None:
        run = self._drain("empty", 1, job_s=0)
        self.add("empty jobs/s of one worker", run.per_s)
        self.add("ms of processor per empty job", run.cpu_ms)

    def idle(self) -> None:
        one, many = runs = [self._trickle(count) for count in (1, self._workers)]
        lone_ms, ms = (
            1000 * statistics.median(at - put_at for at, put_at in run.measured or run.steps) for run in runs
        )
        self.add(f"ms of processor per job, at {IDLE_JOBS_PER_S} jobs/s", many.cpu_ms, one.cpu_ms, "one worker")
        self.add("ms until such a job begins", ms, lone_ms, "one worker")

    def turns(self, store: Raftkv, kind: str) -> None:
        work = partial(store.take_turns, kind)
        one, many = (self._crowd.run(work, count, store.pids) for count in (1, self._workers))
        self.add(f"turns/s of a {kind}", many.per_s, one.per_s, "one worker")
        self.add(f"ms of processor per turn of a {kind}", many.cpu_ms, one.cpu_ms, "one worker")

    def _drain(self, name: str, workers: int, jobs: int = 0, job_s: float = JOB_S) -> Run:
        system, jobs = self._system, max(jobs, self._enough)
        with system.producer(name) as add:
            for first in range(0, jobs, FILL_BATCH):
                add(range(first, min(jobs, first + FILL_BATCH)))
        run = self._crowd.run(partial(system.do_jobs, name, job_s), workers, system.pids)
        if len({number for _, number in run.steps}) < len(run.steps):
            raise click.ClickException("a job has begun twice")
        if len(run.steps) == jobs:
            return self._drain(f"{name}+", workers, 4 * jobs, job_s)
        return run

    def _trickle(self, workers: int) -> Run:
        def drive(seconds: float) -> None:
            begin = time.monotonic()
            for number in range(1, int(seconds * IDLE_JOBS_PER_S) + 1):
                add([time.monotonic()])
                time.sleep(max(0.0, begin + number / IDLE_JOBS_PER_S - time.monotonic()))

        system, name = self._system, f"idle-{workers}"
        with system.producer(name) as add:
            return self._crowd.run(partial(system.do_jobs, name, JOB_S), workers, system.pids, drive)


def compare(parts: Sequence[str], workers: int, seconds: float, backlog: int, *, with_rabbitmq: bool) -> Result:
    """Measure each part once. RabbitMQ takes part in `idle` and `backlog`."""
    if with_rabbitmq:
        check_rabbitmq()
    tables = {}
    with ExitStack() as stack:
        crowd = Crowd(stack, seconds)
        with running("raftkv") as cluster:
            store = Raftkv(measure.endpoints_leader_first(cluster), [cluster.pid(name) or 0 for name in cluster.names])
            table = tables["raftkv"] = Table(store, crowd, workers, seconds)
            locks = {kind: partial(table.turns, store, kind) for kind in ("lock", "semaphore")}
            for part, run in {"idle": table.idle, **locks, "empty": table.empty}.items():
                if part in parts:
                    run()
            if "due" in parts:
                table.due(store, seconds)
            if "backlog" in parts or "growth" in parts:
                rate = table.backlog(crowd.run(store.put, workers, store.pids).per_s)
                if "growth" in parts:
                    table.growth(rate, backlog)
        if with_rabbitmq:
            table = tables["rabbitmq"] = Table(stack.enter_context(rabbitmq_running()), crowd, workers, seconds)
            if "idle" in parts:
                table.idle()
            if "backlog" in parts:
                table.backlog()
    lines = [f"{name}, {workers} workers: {line}" for name, table in tables.items() for line in table.lines]
    return Result({name: table.figures for name, table in tables.items()}, lines)
