"""`drain` runs the jobs that are ready, and fails with them, on etcd and on raftkv.

`node` is the address of a one-node cluster.
"""

import asyncio
import threading
import uuid

import pytest

import raftkv
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("patient_leaving")


@pytest.fixture
def name():
    return uuid.uuid4().hex


def counts(waiting=0, running=0, delayed=0, failed=0):
    return {"waiting": waiting, "running": running, "delayed": delayed, "failed": failed}


def test_drain_runs_the_ready_jobs_in_order_on_the_calling_thread(kv, name):
    queue, seen = kv.queue(name), []
    queue.put("of another worker")
    held = queue.get(timeout=WAIT_S)
    queue.put_many(range(20))
    queue.put("due", delay=0.001)
    queue.put("tomorrow", delay="1d")
    wait_for(lambda: queue.counts()["delayed"] == 1, "the end of the delay")

    assert queue.drain(lambda job: seen.append((job.text, threading.current_thread()))) == 21

    assert seen == [(text, threading.current_thread()) for text in (*map(str, range(20)), "due")]
    assert queue.drain(seen.append) == 0
    assert queue.counts() == counts(running=1, delayed=1)
    held.done()


def test_drain_also_runs_follow_up_jobs(kv, name):
    queue = kv.queue(name)
    queue.put(3, id="countdown")

    def count_down(job):
        if job.json():
            job.done(queue.adding(job.json() - 1, id=job.id))

    assert queue.drain(count_down) == 4
    assert kv.count(prefix=name) == 0


def check(job):
    assert job.text != "wrong", "a wrong job"


def check_in_a_block(job):
    with job:
        check(job)


@pytest.mark.parametrize("function", [check, check_in_a_block])
def test_drain_raises_the_first_exception_and_leaves_the_other_jobs_waiting(kv, name, function):
    queue = kv.queue(name, pauses="1h")
    queue.put_many(["right"] * 5 + ["wrong"] * 20)

    with pytest.raises(AssertionError, match="a wrong job"):
        queue.drain(function)

    assert queue.counts() == counts(waiting=19, delayed=1)
    assert [(job.attempts, "a wrong job" in job.error) for job in queue.jobs("delayed")] == [(1, True)]


def test_without_pauses_the_next_drain_retries_a_failed_job(kv, name):
    def fail_once(job):
        assert job.attempt > 1, "the first attempt"

    queue = kv.queue(name, pauses=0)
    job_id = queue.put("")

    with pytest.raises(AssertionError, match="the first attempt"):
        queue.drain(fail_once)

    assert queue.drain(fail_once) == 1
    assert queue.find(job_id) is None


@pytest.mark.parametrize("put_back", [lambda job: job.postpone(0), lambda job: job.fail(pause=0)])
def test_drain_runs_a_job_that_keeps_returning_only_once(kv, name, put_back):
    queue = kv.queue(name)
    queue.put_many(["busy", "busy", "ok"])

    assert queue.drain(lambda job: job.text == "busy" and put_back(job)) == 3
    assert queue.drain(lambda _: None) == 2


def test_drain_runs_the_jobs_that_its_queue_has_claimed_in_advance(kv, name):
    queue = kv.queue(name)
    queue.put_many(range(40))
    for _ in range(10):
        queue.get(timeout=WAIT_S).done()

    assert queue.drain(lambda _: None) == 30


def test_drain_ends_if_another_worker_takes_the_remaining_job(kv, name):
    queue = kv.queue(name)
    queue.put_many(["ours", "theirs"])

    assert queue.drain(lambda _: kv.queue(name).get(timeout=WAIT_S).done()) == 1


def test_drain_raises_if_a_thread_exceeds_the_time_limit(kv, name):
    queue = kv.queue(name, time_limit=0.05)
    queue.put("slow")

    with pytest.raises(raftkv.LeaseLost, match="time limit"):
        queue.drain(lambda job: job.lost.wait(WAIT_S))


async def send_later(job):
    await asyncio.sleep(0)
    check(job)


@pytest.mark.parametrize("function", [None, lambda: None, send_later])
def test_drain_refuses_a_function_that_cannot_run_before_it_takes_a_job(node, name, function):
    with raftkv.connect(node, timeout=WAIT_S) as kv:
        queue = kv.queue(name)
        job_id = queue.put("mail")

        with pytest.raises(raftkv.ConfigError, match=r"the job as its|is asynchronous"):
            queue.drain(function)

        assert queue.find(job_id).attempts == 0


def test_drain_does_not_finish_a_job_whose_coroutine_has_not_run(kv, name):
    queue = kv.queue(name)
    queue.put("mail")

    with pytest.raises(TypeError, match="was not awaited"):
        queue.drain(lambda job: send_later(job))

    assert queue.count() == 1


async def send_in_a_block(job):
    async with job:
        await send_later(job)


@pytest.mark.parametrize("function", [check, send_later, send_in_a_block])
async def test_drain_awaits_its_function_and_raises_the_first_exception(endpoint, name, function):
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        queue = kv.queue(name, pauses="1h", time_limit="1h")
        await queue.put_many(["right", "wrong", "right", "right"])

        with pytest.raises(AssertionError, match="a wrong job"):
            await queue.drain(function)

        assert await queue.drain(function) == 2
        assert await queue.counts() == counts(delayed=1)


@pytest.mark.parametrize("has_block", [False, True])
async def test_drain_cancels_a_task_at_the_time_limit_and_raises(node, name, has_block):
    async def hang(job):
        async with job if has_block else asyncio.Lock():
            await asyncio.sleep(10 * WAIT_S)

    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv:
        queue = kv.queue(name, time_limit=0.05)
        await queue.put("slow")

        with pytest.raises(raftkv.LeaseLost, match="time limit"):
            await queue.drain(hang)

        assert not asyncio.current_task().cancelling()
