"""The features with jobs and schedules. Each function returns the steps that one client repeats."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress

from raftkv import DeadlineExceeded
from raftkv.aio import AsyncClient
from raftkv.client.scheduling import queue_survey, registry
from tests.application.context import Context, Step
from tests.application.history import require

JOB_RULE = "an acknowledged job is finished once, has failed, or still waits"
CLOCK_ERROR_S = 0.05
"""Jobs are due by the wall clock."""
PLACES = ("mail/jobs/", "mail/jobs.delayed/", "mail/failed/")


class WorkFailed(Exception):
    """The planned failure of a job or run."""


def _check_job(run: Context, value: str) -> None:
    """A job is in exactly one place, or finished. A `done` without a response and without writes can be either."""
    history = run.history
    stored = [item for place in PLACES for item in history.range(run.stored(place), history.revision)]
    places = [item.key for item in stored if item.text.endswith(value)]
    finishes = run.finishes[value] + ["with a result"] * len(history.revisions_of(f"result of {value}".encode()))
    certain = [one for one in finishes if one != "unknown"]
    require(len(places) + len(certain) <= 1 <= len(places) + len(finishes), JOB_RULE, value, places, finishes)


async def _work_on(run: Context, kv: AsyncClient, job) -> None:
    """`async with job` would take a violation for a failure of the job, so this uses it only for one."""
    now = asyncio.get_running_loop().time()
    require(now + CLOCK_ERROR_S >= run.due.get(job.text, now), "a delayed job does not begin early", job)
    match run.rng.choice(("result", "result", "done", "done", "done", "postpone", "fail", "raise")):
        case "result":
            result = f"result of {job.text}"
            await run.pause(0.3)
            await job.done(kv.op.put(run.key("result"), result))
            run.expect(JOB_RULE, 1, lambda: len(run.history.revisions_of(result.encode())))
        case "done":
            finishes = run.finishes[job.text]
            finishes.append("unknown")
            await job.done()
            finishes.remove("unknown")
            finishes.append("acknowledged")
        case "postpone":
            delay = run.rng.uniform(0.1, 2.0)
            if run.setting.is_calm:  # Otherwise, this worker might have lost the job.
                run.due[job.text] = now + delay
            await job.postpone(delay)
        case "fail":
            await job.fail("planned", retry=run.rng.random() < 0.5)
        case "raise":
            async with job:
                raise WorkFailed


def jobs(run: Context, kv: AsyncClient) -> list[Step]:
    rng, name = run.rng, run.key("mail")
    options = {"ttl": run.setting.ttl_s, "attempts": rng.choice((2, 3, 6)), "pauses": rng.choice((0, 0.3, 1))}
    queue = kv.queue(name, time_limit=rng.choice((None, 120)), **options)

    async def produce() -> None:
        await run.pause(2.0)
        values, delay = [run.unique() for _ in range(rng.choice((1, 1, 1, 8)))], rng.choice((None, None, 0.5))
        run.due |= dict.fromkeys(values, asyncio.get_running_loop().time() + (delay or 0))
        if len(values) > 1:
            await queue.put_many(values, delay=delay)
        elif rng.random() < 0.3:
            await kv.txn().then(queue.adding(values[0], delay=delay)).commit()
        else:
            await queue.put(values[0], id=rng.choice((None, values[0])), delay=delay)
        run.checks += [lambda value=value: _check_job(run, value) for value in values]

    async def work() -> None:
        for _ in range(10):
            try:
                job = await queue.get(timeout=1.0)
            except DeadlineExceeded:
                return
            await _work_on(run, kv, job)

    async def work_in_a_loop() -> None:
        """Several tasks share a queue object and a backlog, so that they claim jobs together and in advance."""
        await run.pause(12.0)
        values, shared = [run.unique() for _ in range(12)], kv.queue(name, **options)
        await shared.put_many(values)
        run.checks += [lambda value=value: _check_job(run, value) for value in values]

        async def loop() -> None:
            with run.tolerating_faults():
                async for job in shared:
                    run.finishes[job.text].append("unknown")
                    async with job:
                        await run.pause(0.002)

        async with asyncio.TaskGroup() as group:
            for _ in range(rng.choice((1, 3))):
                group.create_task(loop())
            await asyncio.sleep(rng.choice((0.02, 0.5)))
            shared.stop()

    async def die_with_a_job() -> None:
        await run.pause(10.0)
        async with run.connect() as mortal:
            with suppress(DeadlineExceeded):
                await mortal.queue(name, **options).get(timeout=0.5)

    async def retry_failed() -> None:
        await run.pause(6.0)
        await queue_survey.summary_of(kv._sender, name.encode())
        withdrawn = await queue.put(run.unique(), id=run.unique(), delay="1h")
        require(await queue.delete(withdrawn), JOB_RULE, f"the delayed job {withdrawn} is missing")
        listed = [job.id async for job in queue.jobs(rng.choice(("waiting", "running", "delayed", "failed")))]
        for job_id in listed[:2]:
            found = await queue.find(job_id)
            if found and found.state == "failed":
                await queue.retry(job_id)

    return [produce, work, work_in_a_loop, die_with_a_job, retry_failed]


def schedule(run: Context, kv: AsyncClient) -> list[Step]:
    rule, has_run = "a period is done once", asyncio.Event()

    async def report(period) -> None:
        await run.pause(0.4)
        if run.rng.random() < 0.1 and not run.is_over.is_set():
            raise WorkFailed
        await period.done(kv.op.put(run.key("period"), period.id))
        run.expect(rule, 1, lambda: len(run.history.revisions_of(period.id.encode())))
        has_run.set()

    async def lead_for_a_while() -> None:
        has_run.clear()
        missed = run.rng.choice(("last", "all", "none"))
        async with kv.every(1, report, name=run.key("report"), missed=missed, ttl=run.setting.ttl_s):
            await has_run.wait()
            await run.pause(4.0)
        await registry.stored_schedule(kv._sender, run.key("report").encode())

    def check_periods() -> None:
        counts = Counter(event.value for event in run.history.events(run.stored("period")))
        require(set(counts.values()) == {1}, rule, counts)

    run.checks.append(check_periods)
    return [lead_for_a_while]
