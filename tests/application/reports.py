"""The feature with several queues: producers wait for their jobs, and one worker serves the queues in order."""

from __future__ import annotations

import asyncio
from functools import partial

from raftkv import JobFailed
from raftkv.aio import AsyncClient
from tests.application.context import Context, Step
from tests.application.history import require

WAIT_RULE = "a wait returns after the job's result, and raises its failure"
ORDER_RULE = "a job comes from the first queue that has a waiting one"


def _overtaken(run: Context, names: list[str], began: int, ended: int) -> list[bytes]:
    """Return the jobs of some queues that were free between two revisions. Each claim writes the key of its job."""
    history, found = run.history, []
    for name in names:
        area = run.stored(f"{name}/jobs/")
        for job in history.range(area, began):
            claim = history.get(run.stored(f"{name}/taken/") + job.key[len(area) :], began)
            if claim is None and history.get(job.key, ended) == job:
                found.append(job.key)
    return found


async def _order_report(run: Context, kv: AsyncClient, queue) -> None:
    value = run.unique()
    job_id = await queue.put(value, id=run.rng.choice((None, value)), delay=run.rng.choice((None, None, None, 0.2)))
    failed = None
    try:
        await queue.wait(job_id)
    except JobFailed as error:
        failed = error.job
    result = await kv.get(run.key(f"reports/results/{value}"))
    require((result is None) != (failed is None), WAIT_RULE, value, result, failed)
    require(failed is None or failed.text == value, WAIT_RULE, value, failed)
    require(result is None or result.lease, "a result with a TTL has a lease", result)


async def _render(run: Context, kv: AsyncClient, job) -> None:
    async with job:
        await run.pause(0.2)
        match run.rng.choice(("result", "result", "result", "postpone", "retry", "give up")):
            case "result":
                await job.done(kv.op.put(run.key(f"reports/results/{job.text}"), "", ttl="1d"))
            case "postpone":
                await job.postpone(0.1)
            case ending:
                await job.fail("planned", retry=ending == "retry")


def reports(run: Context, kv: AsyncClient) -> list[Step]:
    names = [f"reports/{run.clients.index(kv)}-{level}" for level in ("urgent", "normal", "bulk")]
    members = [kv.queue(run.key(name), ttl=run.setting.ttl_s, attempts=10, pauses=0.1) for name in names]

    async def work(queues) -> None:
        while True:
            with run.tolerating_faults():
                began = run.history.revision
                if (job := await anext(queues, None)) is None:
                    return
                await _render(run, kv, job)
                ended = (await kv.txn().then(kv.op.get(run.key("reports/"))).commit()).revision
                run.expect(ORDER_RULE, [], partial(_overtaken, run, names[: members.index(job.queue)], began, ended))

    async def order() -> None:
        """Half of the jobs form a backlog in the last queue, before the others arrive."""
        queue = run.rng.choice((*members, members[-1]))
        if queue is not members[-1]:
            await run.pause(0.5)
        with run.tolerating_faults():
            await _order_report(run, kv, queue)

    async def serve_reports() -> None:
        await run.pause(6.0)
        queues = kv.queues(*members)
        async with asyncio.TaskGroup() as group:
            group.create_task(work(queues))
            await asyncio.wait([group.create_task(order()) for _ in range(run.rng.choice((1, 8)))])
            queues.stop()

    return [serve_reports]
