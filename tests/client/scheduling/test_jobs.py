"""Job queues on etcd and on raftkv.

A worker *claims* a job with a key on its lease. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import itertools
import sys
import threading
import uuid
from typing import Any

import pytest

import raftkv
import raftkv.aio
from raftkv.client.operation import TXN, Operation
from raftkv.client.scheduling.attempts import ATTEMPTS_MAX
from raftkv.client.scheduling.job_orders import CLAIM
from raftkv.client.transport.engine import Engine
from raftkv.errors import NO_SPACE, TOO_MANY_REQUESTS
from tests.support import WAIT_S

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


def test_one_worker_takes_jobs_in_order(kv: raftkv.Client, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # After a stall, the jobs that were claimed in advance would return to the queue, and later ones would overtake them.
    monkeypatch.setattr("raftkv.client.scheduling.worker.HOLD_S", WAIT_S)
    queue = kv.queue(name)
    added = [queue.put(str(number)) for number in range(250)]

    done = []
    for job in queue:
        with job:
            done.append((job.id, job.text))
        if len(done) == len(added):
            break

    assert done == [(job_id, str(number)) for number, job_id in enumerate(added)]
    assert kv.count(prefix=f"{name}/") == 0


def test_the_name_of_a_queue_can_be_any_bytes(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(b"\xff" + name.encode())
    job_id = queue.put("render")

    assert queue.get(timeout=WAIT_S).id == job_id


async def test_many_workers_do_each_job_once(endpoint: str, name: str) -> None:
    done: list[str] = []
    all_done = asyncio.Event()
    async with raftkv.aio.connect(endpoint) as kv, raftkv.aio.connect(endpoint) as other:

        async def work(client: raftkv.AsyncClient) -> None:
            async for job in client.queue(name):
                await job.done()
                done.append(job.text)
                if len(done) == 100:
                    all_done.set()

        workers = [asyncio.create_task(work(client)) for client in (kv, other) for _ in range(4)]
        await asyncio.gather(*(kv.queue(name).put(str(number)) for number in range(100)))
        async with asyncio.timeout(WAIT_S):
            await all_done.wait()
        for worker in workers:
            worker.cancel()
        await asyncio.gather(*workers, return_exceptions=True)

        assert await kv.queue(name).count() == 0
    assert sorted(done, key=int) == [str(number) for number in range(100)]


async def test_a_cancelled_worker_returns_its_job_at_once(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        queue, works = kv.queue(name), asyncio.Event()
        await queue.put("render")

        async def work() -> None:
            async with await queue.get():
                works.set()
                await asyncio.sleep(WAIT_S)

        worker = asyncio.create_task(work())
        await works.wait()
        worker.cancel()
        await asyncio.wait((worker,))

        assert worker.cancelled()
        assert await kv.count(prefix=f"{name}/taken/") == 0  # After a failure, the claim would remain for a second.
        assert (await queue.get(timeout=WAIT_S)).attempt == 2


def test_get_waits_for_a_job(kv: raftkv.Client, name: str) -> None:
    with pytest.raises(raftkv.DeadlineExceeded, match="no job in"):
        kv.queue(name).get(timeout=0.5)
    later = threading.Timer(0.2, kv.queue(name).put, ["late"])
    later.start()

    assert kv.queue(name).get(timeout=WAIT_S).text == "late"
    later.join()


def test_a_job_returns_when_its_worker_ends(kv: raftkv.Client, name: str) -> None:
    kv.queue(name).put("render")
    with raftkv.connect(kv.endpoints) as dead:
        first = dead.queue(name).get(timeout=WAIT_S)

    second = kv.queue(name).get(timeout=WAIT_S)

    assert (first.id, first.attempt, second.id, second.attempt) == (second.id, 1, first.id, 2)
    assert second.fencing_token > first.fencing_token
    assert first.lost.is_set()


def test_the_jobs_of_a_forgotten_queue_object_return(kv: raftkv.Client, name: str) -> None:
    kv.queue(name).put("render")

    attempt = kv.queue(name, ttl=1).get(timeout=WAIT_S).attempt  # Above 1 if a stall has outlasted the first lease.
    gc.collect()

    assert kv.queue(name).get(timeout=WAIT_S).attempt == attempt + 1


def test_the_writes_of_a_job_take_effect_once(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    queue.put("pay")
    job = queue.get(timeout=WAIT_S)
    kv.delete(prefix=f"{name}/taken/")  # As if the worker had been paused for too long.
    second = queue.get(timeout=WAIT_S)

    second.done(kv.op.put(f"{name}-paid", "by the second"), queue.adding("thank"))
    with pytest.raises(raftkv.LeaseLost, match="nothing was written"):
        job.done(kv.op.put(f"{name}-paid", "by the first"))

    assert queue.get(timeout=WAIT_S).text == "thank"
    paid = kv.get(f"{name}-paid")
    assert paid is not None
    assert paid.text == "by the second"


def test_a_job_can_take_from_a_stock(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    kv.put(f"{name}-stock", 1)
    queue.put("order")
    queue.put("order")

    queue.get(timeout=WAIT_S).done(kv.op.increment(f"{name}-stock", -1, least=0))
    with pytest.raises(raftkv.FailedPrecondition, match="a counter would fall below its least value"):
        queue.get(timeout=WAIT_S).done(kv.op.increment(f"{name}-stock", -1, least=0))

    assert kv.require(f"{name}-stock").text == "0"
    assert queue.count() == 1


def test_a_job_that_fails_is_tried_again_later(kv: raftkv.Client, name: str, caplog: pytest.LogCaptureFixture) -> None:
    queue = kv.queue(name)
    queue.put("mail")

    with queue.get(timeout=WAIT_S):
        raise ConnectionError("no route")

    assert "no route" in caplog.text
    assert queue.count() == 1
    assert queue.get(timeout=WAIT_S).attempt == 2


@pytest.mark.parametrize("end", ["fail", "die"])
def test_a_job_is_set_aside_after_five_attempts(
    kv: raftkv.Client, name: str, end: str, caplog: pytest.LogCaptureFixture
) -> None:
    queue = kv.queue(name)
    job_id = queue.put("broken")
    for attempt in range(1, ATTEMPTS_MAX + 1):
        job = queue.get(timeout=WAIT_S)
        assert job.attempt == attempt
        if end == "fail" and attempt == ATTEMPTS_MAX:
            job.fail()
        else:
            kv.delete(prefix=f"{name}/taken/")

    queue.put("fine")
    with queue.get(timeout=WAIT_S) as job:
        assert job.text == "fine"
    failed = queue.failed()

    assert [(one, item.text) for one, item in failed.items()] == [(job_id, "broken")]
    assert caplog.text.count(f"job {job_id} of '{name}' was moved to the failed jobs after 5 attempts") == 1
    assert queue.count() == 0
    assert queue.retry(job_id)
    assert not queue.retry(job_id)
    assert queue.get(timeout=WAIT_S).attempt == 1


async def test_a_cancelled_get_keeps_no_job(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name)
        for _ in range(20):
            waiting = asyncio.create_task(queue.get())
            await queue.put("one")
            await asyncio.sleep(0.001)
            waiting.cancel()
            await asyncio.gather(waiting, return_exceptions=True)
            job = await (queue.get(timeout=WAIT_S) if waiting.cancelled() else waiting)
            await job.done()

        assert await queue.count() == 0


async def test_a_job_whose_claim_had_no_response_is_not_lost(
    endpoint: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next call returns this job."""
    perform = Engine.perform

    async def lose_response(engine: Engine, operation: Operation[Any], timeout: float) -> Any:
        response = await perform(engine, operation, timeout)
        if operation.kind in (TXN, CLAIM):
            monkeypatch.setattr(Engine, "perform", perform)
            raise raftkv.Cancelled("the client is closed", outcome=raftkv.Outcome.UNKNOWN)
        return response

    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name)
        await queue.put("render")
        monkeypatch.setattr(Engine, "perform", lose_response)
        with pytest.raises(raftkv.Cancelled):
            await queue.get()

        job = await queue.get(timeout=WAIT_S)
        assert (job.text, job.attempt) == ("render", 1)


async def test_a_get_with_a_short_timeout_uses_up_no_attempt(
    endpoint: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    perform = Engine.perform

    async def claim_slowly(engine: Engine, operation: Operation[Any], timeout: float) -> Any:
        if operation.kind in (TXN, CLAIM):
            await asyncio.sleep(0.3)
        return await perform(engine, operation, timeout)

    async with raftkv.aio.connect(endpoint) as kv:
        queue, jobs = kv.queue(name), list[raftkv.aio.AsyncJob]()
        await queue.put("mail")
        monkeypatch.setattr(Engine, "perform", claim_slowly)
        async with asyncio.timeout(WAIT_S):
            while not jobs:
                with contextlib.suppress(raftkv.DeadlineExceeded):
                    jobs.append(await queue.get(timeout=0.1))

    assert jobs[0].attempt == 1


async def test_a_job_that_awaits_a_cancelled_task_does_not_end_its_worker(endpoint: str, name: str) -> None:
    attempts = []
    async with asyncio.timeout(WAIT_S), raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name)
        await queue.put("render")
        async for job in queue:
            attempts.append(job.attempt)
            async with job:
                if job.attempt == 1:
                    child = asyncio.create_task(asyncio.sleep(WAIT_S))
                    child.cancel()
                    await child
            if job.attempt == 2:
                break

    assert attempts == [1, 2]


@pytest.mark.parametrize("stop", [SystemExit(), SystemExit(0), SystemExit(143), KeyboardInterrupt()], ids=repr)
def test_a_job_survives_any_number_of_orderly_stops(kv: raftkv.Client, name: str, stop: BaseException) -> None:
    queue = kv.queue(name)
    job_id, jobs = queue.put("yearly"), []

    for _ in range(2 * ATTEMPTS_MAX):
        with pytest.raises(type(stop)), queue.get(timeout=WAIT_S) as job:  # noqa: PT012
            jobs.append(job)
            raise stop

    assert (queue.count(), queue.failed()) == (1, {})
    assert {(job.id, job.text) for job in jobs} == {(job_id, "yearly")}
    assert [(job.attempt, job.is_last_attempt) for job in jobs] == [(number + 1, False) for number in range(len(jobs))]
    assert [job.fencing_token for job in jobs] == sorted({job.fencing_token for job in jobs})


async def test_a_job_survives_any_number_of_cancelled_workers(endpoint: str, name: str) -> None:
    async def work() -> None:
        async with await queue.get(timeout=WAIT_S):
            worker.cancel()
            await asyncio.Event().wait()

    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name)
        await queue.put("yearly")
        for _ in range(ATTEMPTS_MAX + 1):
            worker = asyncio.create_task(work())
            await asyncio.wait((worker,))

        assert (await queue.count(), await queue.failed()) == (1, {})


def test_a_job_that_exits_with_an_error_uses_up_its_attempts(
    kv: raftkv.Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    queue = kv.queue(name)
    job_id = queue.put("--no-such-option")

    for _ in range(ATTEMPTS_MAX):
        with pytest.raises(SystemExit), queue.get(timeout=WAIT_S):
            sys.exit(2)

    assert list(queue.failed()) == [job_id]
    assert "failed jobs after 5 attempts: SystemExit(2)" in caplog.text


def test_a_worker_that_lost_its_job_cannot_give_it_back(kv: raftkv.Client, name: str) -> None:
    queue = kv.queue(name)
    queue.put("render")
    for _ in range(3):
        former = queue.get(timeout=WAIT_S)
        kv.delete(prefix=f"{name}/taken/")
    current = queue.get(timeout=WAIT_S)

    with pytest.raises(SystemExit), former:
        sys.exit()

    current.done()
    assert kv.count(prefix=f"{name}/") == 0


def reject_every_other_request(monkeypatch: pytest.MonkeyPatch, message: str) -> None:
    perform, turns = Engine.perform, itertools.cycle((True, False))

    async def reject(engine: Engine, operation: Operation[Any], timeout: float) -> Any:
        if next(turns):
            raise raftkv.ResourceExhausted(message, outcome=raftkv.Outcome.NOT_APPLIED)
        return await perform(engine, operation, timeout)

    monkeypatch.setattr(Engine, "perform", reject)


@pytest.mark.parametrize("refusal", [TOO_MANY_REQUESTS, NO_SPACE])
async def test_a_worker_waits_for_a_busy_or_full_node(
    refusal: str, endpoint: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        queue = kv.queue(name, ttl=3600)
        await queue.put("mail")

        with monkeypatch.context() as patch:
            reject_every_other_request(patch, refusal)
            async with await queue.get(timeout=WAIT_S) as job:
                assert job.attempt == 1

        assert await queue.count() == 0


async def test_a_waiting_worker_gets_a_job_that_returns_while_another_one_is_finished(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name, ttl=3600)
        for _ in range(2):
            await queue.put("render")
        first, second = await queue.get(timeout=WAIT_S), await queue.get(timeout=WAIT_S)
        waiting = asyncio.create_task(queue.get(timeout=WAIT_S))
        for _ in range(5):  # The waiting worker reads the queue during these requests.
            await queue.count()

        await first.done(kv.op.delete(f"{name}/taken/{second.id}"))

        assert (await waiting).id == second.id


def test_the_job_of_a_block_that_is_never_left_returns_when_it_is_dropped(kv, name):
    queue = kv.queue(name, ttl=3600, attempts=1)
    queue.put("render")

    queue.get(timeout=WAIT_S).__enter__()
    gc.collect()

    assert queue.get(timeout=WAIT_S).attempt == 2


async def test_the_job_of_a_coroutine_that_is_closed_in_its_block_returns(endpoint, name):
    async def work():
        async with job:
            await asyncio.sleep(0)

    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name, ttl=3600)
        await queue.put("render")
        job, working = await queue.get(timeout=WAIT_S), work()

        working.send(None)
        working.close()

        assert (await queue.get(timeout=WAIT_S)).attempt == 2


def test_a_get_that_is_interrupted_at_its_last_step_uses_up_no_attempt(kv, name, monkeypatch):
    queue = kv.queue(name, ttl=3600)
    queue.put("render")

    with monkeypatch.context() as patch, contextlib.suppress(SystemExit):
        patch.setattr(raftkv.Job, "__init__", lambda *_: sys.exit())
        queue.get(timeout=WAIT_S)
    gc.collect()

    assert queue.get(timeout=WAIT_S).attempt == 1


def test_a_worker_with_fewer_attempts_gives_up_a_job_that_has_failed_at_another(kv, name):
    queue = kv.queue(name, pauses=0)
    job_id = queue.put("broken")
    queue.get(timeout=WAIT_S).fail("no route")
    queue.put("fine")

    assert kv.queue(name, attempts=1).get(timeout=WAIT_S).text == "fine"

    assert [(job.id, job.attempts, job.error) for job in queue.jobs("failed")] == [(job_id, 1, "no route")]


def test_a_worker_that_dies_in_the_last_attempt_after_a_failure_is_named(kv, name):
    job_id = kv.queue(name).put("crash")

    with raftkv.connect(kv.endpoints) as dead:
        queue = dead.queue(name, attempts=2, pauses=0)
        queue.get(timeout=WAIT_S).fail()
        queue.get(timeout=WAIT_S)

    job = kv.queue(name).find(job_id)
    assert ("died" in job.error, job.worker is None) == (True, False)


async def test_a_job_is_finished_if_the_task_that_sends_its_end_begins_eagerly(node, name, monkeypatch):
    """Imitates `asyncio.eager_task_factory`, which Python 3.11 lacks."""

    class Begun:
        def __init__(self, work):
            self.steps = work.__await__()
            self.first = next(self.steps)

        def __await__(self):
            yield self.first
            yield from self.steps

    async def continued(begun):
        await begun

    def spawn_eagerly(engine, work):
        return spawn(engine, continued(Begun(work)) if "Finisher" in work.__qualname__ else work)

    spawn = Engine.spawn
    monkeypatch.setattr(Engine, "spawn", spawn_eagerly)
    monkeypatch.setattr("raftkv.client.scheduling.worker.AHEAD_S", WAIT_S)
    monkeypatch.setattr("raftkv.client.scheduling.worker.HOLD_S", WAIT_S)
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv, asyncio.timeout(WAIT_S):
        queue = kv.queue(name, ttl=600)
        for _ in range(await queue.put_many(range(10))):
            await (await queue.get()).done()

        assert await queue.count() == 0
