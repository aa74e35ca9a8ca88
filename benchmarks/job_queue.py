"""Measure the job queue on three nodes, beside huey on one Redis that syncs every write.

Each worker takes a job, finishes it, and adds a new one with a separate call (`combined`: in the same transaction), so the backlog keeps its size. huey
removes a job when it is taken, and has neither replicas nor an acknowledgement.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import shlex
import statistics
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Any

import click

import raftkv
import raftkv.aio
from benchmarks.harness import measure
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note, redis_running, running
from benchmarks.many_workers.table import PARTS, compare
from raftkv.cli.options import FiniteRange

PROCESSES = 8
TASKS = 64
IDLE_WORKERS = 4
VALUE = "x" * 100
WARM_S = 1.0
IDLE_S = 0.02
"""Pause before each put of the latency measurement, in which the workers become idle."""
WAIT_S = 60.0
FILL_BATCH = 100
NAME = "jobs"


def rate_of(step: Callable[[], object], begin: float, seconds: float) -> float:
    """Call `step` again and again, and return the calls per second from the monotonic time `begin` on."""
    count = 0
    while (now := time.monotonic()) < begin + seconds:
        step()
        count += now >= begin
    return count / seconds


def raftkv_process(endpoints: Sequence[str], begin: float, seconds: float, *, is_combined: bool = False) -> float:
    with raftkv.connect(endpoints, timeout=WAIT_S) as kv:
        queue = kv.queue(NAME)

        def step() -> None:
            job = queue.get(timeout=WAIT_S)
            if is_combined:
                job.done(queue.adding(VALUE))
            else:
                job.done()
                queue.put(VALUE)

        return rate_of(step, begin, seconds)


def huey_of(port: int) -> tuple[Any, Callable[[str], object]]:
    """Return a queue of huey, and the function that adds a job to it."""
    from huey import RedisHuey

    huey = RedisHuey(NAME, host="127.0.0.1", port=port, results=False)
    # huey names a task after its module, which must be the same in all processes. This function does nearly nothing.
    return huey, huey.task()(shlex.quote)


def huey_process(port: int, begin: float, seconds: float) -> float:
    huey, add = huey_of(port)

    def step() -> None:
        huey.execute(huey.dequeue())
        add(VALUE)

    return rate_of(step, begin, seconds)


def in_processes(pool: ProcessPoolExecutor, work: Callable[..., float], target: object, seconds: float) -> float:
    begin = time.monotonic() + WARM_S
    return sum(future.result() for future in [pool.submit(work, target, begin, seconds) for _ in range(PROCESSES)])


async def in_tasks(endpoints: Sequence[str], seconds: float) -> float:
    """Return the jobs per second of many tasks that share a queue object."""
    begin, count = time.monotonic() + WARM_S, 0
    async with raftkv.aio.connect(endpoints, timeout=WAIT_S) as kv:
        queue = kv.queue(NAME)

        async def work() -> None:
            nonlocal count
            while (now := time.monotonic()) < begin + seconds:
                await (await queue.get(timeout=WAIT_S)).done()
                await queue.put(VALUE)
                count += now >= begin

        await asyncio.gather(*(work() for _ in range(TASKS)))
    return count / seconds


async def fill(endpoints: Sequence[str], count: int) -> None:
    async with raftkv.aio.connect(endpoints, timeout=WAIT_S) as kv:
        queue, batches = kv.queue(NAME), iter(range(0, count, FILL_BATCH))

        async def add() -> None:
            for first in batches:
                await kv.txn().then(*(queue.adding(VALUE) for _ in range(min(FILL_BATCH, count - first)))).commit()

        await asyncio.gather(*(add() for _ in range(4)))


def idle_worker(endpoints: Sequence[str]) -> list[float]:
    """Return the seconds that each job took to begin. Its value is the time of its put, or empty for the last job."""
    waits_s = []
    with raftkv.connect(endpoints, timeout=WAIT_S) as kv:
        queue = kv.queue("idle")
        while True:
            job, began = queue.get(timeout=WAIT_S), time.monotonic()
            job.done()
            if not job.value:
                return waits_s
            waits_s.append(began - float(job.value))


def latencies_ms(pool: ProcessPoolExecutor, endpoints: Sequence[str], rounds: int) -> tuple[float, float]:
    """Return the medians of a lone put, and of the time from `put` until a job begins, measured alternately."""
    workers, puts_s = [pool.submit(idle_worker, endpoints) for _ in range(IDLE_WORKERS)], []
    with raftkv.connect(endpoints, timeout=WAIT_S) as kv:
        queue = kv.queue("idle")
        for _ in range(rounds):
            time.sleep(IDLE_S)
            began = time.monotonic()
            kv.put("lone", VALUE)
            puts_s.append(time.monotonic() - began)
            time.sleep(IDLE_S)
            queue.put(time.monotonic())
        for _ in workers:
            queue.put("")
    waits_s = [wait_s for worker in workers for wait_s in worker.result()]
    return 1000 * statistics.median(puts_s), 1000 * statistics.median(waits_s)


@benchmark("job_queue")
@option("--against", type=click.Choice(["huey", "rabbitmq"]), help="Also measure huey or, with --many, RabbitMQ.")
@option("--many", multiple=True, type=click.Choice([*PARTS, "all"]), help="Measure this with many workers instead.")
@option("--workers", type=click.IntRange(2), default=32, help="Number of workers for --many.")
@option("--seconds", type=FiniteRange(0.1), default=3, help="Duration of each run, in seconds.")
@option("--repeats", type=click.IntRange(1), default=3, help="Number of runs, of which the median counts.")
@option("--waiting", type=click.IntRange(TASKS), default=1000, help="Number of jobs in the queue at first.")
@option("--finished", type=click.IntRange(0), default=200_000, help="Measure again after this many jobs; 0: do not.")
@option("--backlog", type=click.IntRange(0), default=1_000_000, help="Measure again with this many more; 0: do not.")
def main(
    against: str | None,
    many: tuple[str, ...],
    workers: int,
    seconds: float,
    repeats: int,
    waiting: int,
    finished: int,
    backlog: int,
) -> Result:
    """Measure jobs per second, and the time until an idle worker begins a job. The exit status is 1 if the number of
    jobs in the queue is wrong at the end.

    \b
    python -m benchmarks.job_queue --against huey
    python -m benchmarks.job_queue --finished 0 --backlog 0
    python -m benchmarks.job_queue --many all --backlog 200000
    """  # noqa: D301 - click reads the \b
    if against and (against == "rabbitmq") != bool(many):
        raise click.UsageError("--against rabbitmq needs --many, and --against huey does not allow it")
    if many:
        return compare(PARTS if "all" in many else many, workers, seconds, backlog, with_rabbitmq=bool(against))
    rates: dict[str, list[float]] = {}

    def record(name: str, rate: float) -> None:
        rates.setdefault(name, []).append(rate)
        note(f"{name}: {rate:,.0f} jobs/s")

    with ExitStack() as stack:
        port = stack.enter_context(redis_running("huey", "redis")) if against else None
        cluster = stack.enter_context(running("raftkv"))
        pool = stack.enter_context(ProcessPoolExecutor(PROCESSES, multiprocessing.get_context("spawn")))
        endpoints = measure.endpoints_leader_first(cluster)
        asyncio.run(fill(endpoints, waiting))
        in_processes(pool, raftkv_process, endpoints, WARM_S)  # Starts the processes, and imports their modules.
        if port is not None:
            _, add = huey_of(port)
            for _ in range(waiting):
                add(VALUE)
            in_processes(pool, huey_process, port, WARM_S)
        put_ms, begin_ms = latencies_ms(pool, endpoints, rounds=max(10, int(seconds / IDLE_S)))
        for _ in range(repeats):
            record("processes", in_processes(pool, raftkv_process, endpoints, seconds))
            record("combined", in_processes(pool, partial(raftkv_process, is_combined=True), endpoints, seconds))
            if port is not None:
                record("huey", in_processes(pool, huey_process, port, seconds))
            record("tasks", asyncio.run(in_tasks(endpoints, seconds)))
        if finished:
            done = sum(sum(runs) for name, runs in rates.items() if name != "huey") * (seconds + WARM_S)
            while done < finished:
                done += asyncio.run(in_tasks(endpoints, seconds)) * (seconds + WARM_S)
                note(f"{done:,.0f} jobs are finished")
            for _ in range(repeats):
                record("finished", asyncio.run(in_tasks(endpoints, seconds)))
        if backlog:
            note(f"adding {backlog:,} jobs")
            asyncio.run(fill(endpoints, backlog))
            measure.wait_until_quiet(cluster)
            for _ in range(repeats):
                record("backlog", asyncio.run(in_tasks(endpoints, seconds)))
        with raftkv.connect(endpoints, timeout=WAIT_S) as kv:
            missing = waiting + backlog - kv.queue(NAME).count()

    per_s = {name: round(statistics.median(runs)) for name, runs in rates.items()}
    rows = [
        ("huey", f"huey, {PROCESSES} processes", None),
        ("processes", f"raftkv, {PROCESSES} processes", "huey"),
        ("combined", "the same, finishing and adding in one transaction", "huey"),
        ("tasks", f"raftkv, {TASKS} tasks", "huey"),
        ("finished", f"the same after {finished:,} jobs", "tasks"),
        ("backlog", f"the same with a backlog of {backlog:,}", "tasks"),
    ]
    lines = [
        f"{title}: {per_s[name]:,} jobs/s" + (f", {per_s[name] / per_s[base]:.2f} of {base}" if per_s.get(base) else "")
        for name, title, base in rows
        if name in per_s
    ]
    lines.append(f"from put until an idle worker begins: {begin_ms:.2f} ms, {begin_ms / put_ms:.1f} times a lone put")
    figures = {"jobs_per_s": per_s, "runs": rates, "put_ms": put_ms, "begin_ms": begin_ms, "missing": missing}
    return Result(figures, [*lines, f"missing jobs: {missing}"], is_good=not missing)


if __name__ == "__main__":
    main()
