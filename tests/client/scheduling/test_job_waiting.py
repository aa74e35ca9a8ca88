"""`queue.wait` returns when a job has left its queue, and never takes a failure for a success.

The fixture `endpoint` runs a test on raftkv and on etcd.
"""

import asyncio
import pickle
import uuid

import pytest

import raftkv
import raftkv.aio
import raftkv.testing
from raftkv.client.scheduling.job_listing import JobReader
from raftkv.errors import ANSWER_TOO_LARGE, TOO_MANY_REQUESTS
from tests.support import WAIT_S

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture
async def aio(endpoint):
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as client:
        yield client


async def waiting(queue, job_id):
    """Return a task that waits for a job, and has found it."""
    task = asyncio.create_task(queue.wait(job_id, timeout=WAIT_S))
    await assert_waits(queue, task)
    return task


async def assert_waits(queue, task):
    for _ in range(5):  # Each is a round trip, as are the steps of the waiter.
        await queue.count()
    assert not task.done()


@pytest.mark.parametrize(
    ("refusal", "raised"), [(TOO_MANY_REQUESTS, raftkv.Unserved), (ANSWER_TOO_LARGE, raftkv.ResourceExhausted)]
)
def test_a_wait_that_ends_at_a_busy_node_is_unserved(kv, name, monkeypatch, refusal, raised):
    async def refuse(*_):
        raise raftkv.ResourceExhausted(refusal)

    queue = kv.queue(name)
    job_id = queue.put(12, delay="1h")
    monkeypatch.setattr(JobReader, "_read", refuse)

    with pytest.raises(raised):
        queue.get(timeout=0.05)
    with pytest.raises(raised):
        queue.wait(job_id, timeout=0)


def test_the_result_of_a_job_can_be_read_after_the_wait_and_expires(kv, name):
    queue = kv.queue(name)
    job_id = queue.put(12)
    for timeout in 0, 0.05:
        with pytest.raises(raftkv.DeadlineExceeded, match="is waiting, and has not ended") as late:
            queue.wait(job_id, timeout=timeout)
        assert not isinstance(late.value, raftkv.Unserved)

    queue.get(timeout=WAIT_S).done(kv.op.put(f"{name}-result", 144, ttl="1h"))

    for timeout in 0, None:
        queue.wait(job_id, timeout=timeout)
    assert 3000 < kv.time_to_live(f"{name}-result") <= 3600


def test_done_takes_120_writes_of_the_largest_kind_and_names_this_limit(kv, name):
    queue = kv.queue(name, pauses=0)
    queue.put("book", id="book")
    queue.get(timeout=WAIT_S).fail()
    job = queue.get(timeout=WAIT_S)
    parts = [queue.adding("page", id=str(number), delay="1h") for number in range(128)]

    with pytest.raises(raftkv.InvalidArgument, match=r"done\(\) got 128 writes.*allowed: 120 writes"):
        job.done(*parts)
    job.done(kv.op.increment(f"{name}-books"), *parts[:119])

    assert queue.count() == 119


@pytest.mark.parametrize("own_id", [None, "order-7"])
async def test_a_delay_a_retry_a_postponement_and_a_dead_worker_do_not_end_the_wait(aio, endpoint, name, own_id):
    queue = aio.queue(name, pauses=0)
    task = await waiting(queue, await queue.put("ann", id=own_id, delay=0.05))

    await (await queue.get(timeout=WAIT_S)).fail("busy")
    await (await queue.get(timeout=WAIT_S)).postpone(0.05)
    async with raftkv.aio.connect(endpoint) as mortal:
        await mortal.queue(name).get(timeout=WAIT_S)
    job = await queue.get(timeout=WAIT_S)
    await assert_waits(queue, task)
    await job.done()

    await task


async def test_the_wait_raises_the_error_of_a_job_that_is_given_up(aio, name):
    queue = aio.queue(name, attempts=1)
    job_id = await queue.put("ann")
    task = await waiting(queue, job_id)

    async with await queue.get(timeout=WAIT_S):
        raise KeyError("no such customer")

    for wait in task, queue.wait(job_id, timeout=0):
        with pytest.raises(raftkv.JobFailed, match=f"job {job_id} has failed: .*no such customer") as failed:
            await wait
        assert (failed.value.job.text, failed.value.job.state) == ("ann", "failed")
    assert pickle.loads(pickle.dumps(failed.value)).job == failed.value.job


@pytest.mark.parametrize("delay", [None, "1h"])
async def test_the_wait_ends_when_the_job_is_deleted(aio, name, delay):
    queue = aio.queue(name)
    task = await waiting(queue, await queue.put("ann", id="mail", delay=delay))

    await queue.delete("mail")

    await task


@pytest.mark.parametrize("fails_again", [False, True])
async def test_an_earlier_failure_with_the_same_id_is_not_the_outcome_of_a_new_job(aio, name, fails_again):
    queue = aio.queue(name, attempts=1)
    for error in "first", "second":
        await queue.put("old", id="mail")
        await (await queue.get(timeout=WAIT_S)).fail(error)
    task = await waiting(queue, await queue.put("new", id="mail"))

    job = await queue.get(timeout=WAIT_S)
    await (job.fail("third") if fails_again else job.done())

    (outcome,) = await asyncio.gather(task, return_exceptions=True)
    assert (outcome and outcome.job.error) == ("third" if fails_again else None)


async def test_closing_the_client_ends_the_wait_with_an_error(endpoint, name):
    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name)
        task = await waiting(queue, await queue.put("ann"))

    with pytest.raises(raftkv.Cancelled):
        await task


@pytest.mark.parametrize(("job_id", "timeout"), [(7, None), (None, 0), ("mail", -1)])
def test_the_wait_rejects_wrong_arguments(kv, name, job_id, timeout):
    with pytest.raises(raftkv.ConfigError):
        kv.queue(name).wait(job_id, timeout=timeout)


async def test_a_wait_outlasts_an_outage_and_a_compaction_and_reports_one_at_its_timeout():
    with raftkv.testing.cluster(1) as c:
        async with raftkv.aio.connect(c.endpoints, timeout=WAIT_S) as kv:
            queue = kv.queue("mails")
            job_id = await queue.put("ann")
            await kv.put("other", "")
            await kv.compact((await kv.put("other", "")).revision)
            task = await waiting(queue, job_id)

            c.kill("n1")
            with pytest.raises(raftkv.Unserved):
                await queue.wait(job_id, timeout=0.1)
            await asyncio.to_thread(c.start, "n1")
            job = await queue.get(timeout=WAIT_S)
            await assert_waits(queue, task)
            await job.done()

            await task
