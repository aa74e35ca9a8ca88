"""The rows of both Python clients for job queues."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import raftkv
from benchmarks.interfaces.either_client import Client, connect_like, done, entered, listed, waiting
from benchmarks.interfaces.stored_jobs import ids_in, queue_of
from benchmarks.interfaces.trial import PYTHON, TTL_S, Neighbour, Rows, Trial

DELAY_COUNT = 15

rows = Rows(*PYTHON)


@rows.add("Client.queue", "JobQueue.put", like=Neighbour("put"))
async def put_job(t: Trial, kv: Client) -> None:
    name = queue_of(t)
    for key in t.calls():
        await done(kv.queue(name).put(t.value, id=key if t.options.has_id else None))


@rows.add("JobQueue.create")
async def create_job(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t, "delayed"))
    for key in t.calls():
        assert await done(queue.create(t.value, id=key, delay=TTL_S))


@rows.add("JobQueue.adding")
async def add_job_in_txn(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t))
    for key in t.calls():
        await done(kv.txn().then(queue.adding(t.value, id=key if t.options.has_id else None)).commit())


@rows.add("JobQueue.put_many", like=Neighbour("put-many"))
async def put_jobs(t: Trial, kv: Client) -> None:
    for name in t.passes(t.key):
        await done(kv.queue(name).put_many([t.value] * t.size))


@rows.add("JobQueue.get", "JobQueue.stop", "Job.json", "Job.require", "Job.done")
async def run_jobs(t: Trial, kv: Client) -> None:
    for name in t.passes(lambda: queue_of(t)):
        queue = kv.queue(name)
        for _ in range(t.size):
            job = await done(queue.get())
            job.json()
            job.require()
            await done(job.done())
        queue.stop()


@rows.add("JobQueue.drain", like=Neighbour("run-jobs"))
async def drain(t: Trial, kv: Client) -> None:
    for name in t.passes(lambda: queue_of(t)):
        assert await done(kv.queue(name).drain(lambda _: None)) == t.size


@rows.add("JobQueue.get")
async def run_job_beside_running(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t, "running"))
    for _ in t.calls():
        await done(queue.put(t.value))
        async with entered(await done(queue.get())):
            pass


@rows.add("Client.queues", "JobQueues.get", "JobQueues.stop", like=Neighbour("run-jobs"))
async def run_last_of_three(t: Trial, kv: Client) -> None:
    for name in t.passes(lambda: queue_of(t)):
        queues = kv.queues(kv.queue(t.key()), kv.queue(t.key()), kv.queue(name))
        for _ in range(t.size):
            await done((await done(queues.get())).done())
        queues.stop()


async def _wake(t: Trial, kv: Client, name: str, get: Callable[[], Any]) -> None:
    """Time from another client's `put` until an idle worker has the job."""
    async with entered(connect_like(kv, t.node.endpoint)) as producer:
        for _ in range(DELAY_COUNT):
            result = await waiting(kv, get)
            with t.timed():
                await done(producer.queue(name).put(t.value))
                job = await done(result())
            await done(job.done())


@rows.add("JobQueue.get")
async def wake_worker(t: Trial, kv: Client) -> None:
    name = queue_of(t, "delayed")
    await _wake(t, kv, name, kv.queue(name).get)


@rows.add("JobQueues.get", like=Neighbour("wake-worker", 1.5, is_delay=True))
async def wake_worker_of_three(t: Trial, kv: Client) -> None:
    """The job arrives in the last queue."""
    names = [queue_of(t, "delayed") for _ in range(3)]
    await _wake(t, kv, names[-1], kv.queues(*map(kv.queue, names)).get)


@rows.add("JobQueue.wait")
async def wait_for_job(t: Trial, kv: Client) -> None:
    """Wait for a job, and finish it."""
    queue = kv.queue(queue_of(t))
    for _ in t.rounds():
        job = await done(queue.get())
        with t.timed():
            result = await waiting(kv, partial(queue.wait, job.id, timeout=TTL_S))
            await done(job.done())
            await done(result())


@rows.add("JobQueue.get", like=Neighbour("count-unfinished"))
async def poll_beside_running(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t, "running"))
    for _ in t.calls():
        with suppress(raftkv.DeadlineExceeded):
            raise AssertionError(f"{await done(queue.get(timeout=0))} was not waiting")


@rows.add("Job.fail")
async def fail_job(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t))
    for _ in t.calls():
        await done((await done(queue.get())).fail("an error", pause=TTL_S, retry=t.options.retry))


@rows.add("Job.postpone")
async def postpone_job(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t))
    for _ in t.calls():
        await done((await done(queue.get())).postpone(TTL_S))


@rows.add("JobQueue.count")
async def count_unfinished(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t, "running"))
    for _ in t.calls():
        assert await done(queue.count()) == t.size


@rows.add("JobQueue.counts", like=Neighbour("count-unfinished"))
async def count_states(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t, "running"))
    for _ in t.calls():
        assert (await done(queue.counts()))["running"] == t.size


@rows.add("JobQueue.find", "JobInfo.json")
async def find_job(t: Trial, kv: Client) -> None:
    name = queue_of(t)
    for job_id in t.calls(ids_in(t, name)):
        (await done(kv.queue(name).find(job_id))).json()


@rows.add("JobQueue.jobs")
async def list_jobs(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t))
    for _ in t.passes():
        assert len(await listed(queue.jobs())) == t.size


@rows.add("JobQueue.jobs", like=Neighbour("list-jobs"))
async def list_running(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t, "running"))
    for _ in t.passes():
        assert len(await listed(queue.jobs("running"))) == t.size


@rows.add("JobQueue.jobs", like=Neighbour("list-jobs"))
async def list_due(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t, None))
    for _ in t.passes():
        assert len(await listed(queue.jobs("waiting"))) == t.size


@rows.add("JobQueue.failed", like=Neighbour("list-jobs"))
async def list_failed(t: Trial, kv: Client) -> None:
    queue = kv.queue(queue_of(t, "failed"))
    for _ in t.passes():
        assert len(await done(queue.failed())) == t.size


@rows.add("JobQueue.retry")
async def retry_job(t: Trial, kv: Client) -> None:
    name = queue_of(t, "failed")
    for job_id in t.calls(ids_in(t, name)):
        assert await done(kv.queue(name).retry(job_id))


@rows.add("JobQueue.delete")
async def delete_job(t: Trial, kv: Client) -> None:
    name = queue_of(t)
    for job_id in t.calls(ids_in(t, name)):
        assert await done(kv.queue(name).delete(job_id))
