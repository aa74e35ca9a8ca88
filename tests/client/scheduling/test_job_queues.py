"""One worker serves several queues in order.

The fixture `endpoint` runs a test on raftkv and on etcd.
"""

import asyncio
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftkv
import raftkv.aio
import raftkv.testing
from raftkv.client.operation import Operation
from tests.support import WAIT_S, wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def names():
    name = uuid.uuid4().hex
    return [f"{name}-{level}" for level in ("urgent", "normal", "bulk")]


@pytest.fixture
async def aio(endpoint):
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as client:
        yield client


async def begun(coroutine, queue):
    """Return a task that has had some round trips to begin its wait."""
    task = asyncio.ensure_future(coroutine)
    for _ in range(10):
        await queue.count()
    return task


def finish(queues, timeout=WAIT_S):
    job = queues.get(timeout=timeout)
    job.done()
    return job.text


@pytest.mark.parametrize("timeout", [0, WAIT_S])
def test_each_job_comes_from_the_first_queue_that_has_one(kv, names, timeout):
    urgent, normal, bulk = map(kv.queue, names)
    queues = kv.queues(urgent, normal, bulk)
    for queue, values in (bulk, "ef"), (normal, "cd"), (urgent, "ab"):
        queue.put_many(list(values))

    assert "".join(finish(queues, timeout) for _ in range(6)) == "abcdef"

    with pytest.raises(raftkv.DeadlineExceeded, match=f"no job in '{names[0]}', '{names[1]}', '{names[2]}' within"):
        queues.get(timeout=min(timeout, 0.05))


def test_a_backlog_of_short_jobs_does_not_overtake_an_urgent_job(kv, names):
    urgent, normal, _ = map(kv.queue, names)
    queues = kv.queues(urgent, normal)
    normal.put_many(["normal"] * 200)
    for _ in range(20):
        finish(queues)

    urgent.put("urgent")

    assert normal.counts()["running"] == 0
    assert finish(queues) == "urgent"


def test_each_job_has_the_settings_of_its_queue(kv, names):
    once, twice = kv.queue(names[0], attempts=1), kv.queue(names[1], attempts=2, pauses=0)
    once.put("a")
    twice.put("b", delay=0.05)
    queues, seen = kv.queues(once, twice), []

    for _ in range(3):
        job = queues.get(timeout=WAIT_S)
        seen.append((job.queue, job.attempt, job.is_last_attempt))
        job.fail()

    assert seen == [(once, 1, True), (twice, 1, False), (twice, 2, True)]


async def test_an_idle_worker_sends_nothing_and_gets_a_job_of_any_queue(aio, names, monkeypatch):
    members = [aio.queue(name, ttl=600) for name in names]
    queues, sent, create = aio.queues(*members), [], Operation.__init__
    monkeypatch.setattr(Operation, "__init__", lambda *args, **kwargs: (sent.append(1), create(*args, **kwargs))[1])

    for queue in reversed(members):
        task = await begun(queues.get(timeout=WAIT_S), queue)
        async with asyncio.timeout(WAIT_S):
            while sent:
                sent.clear()
                await asyncio.sleep(0.25)
        await queue.put("mail")

        async with await task as job:
            pass
        assert job.queue is queue


async def test_of_two_jobs_that_arrive_together_only_the_urgent_one_is_claimed(aio, names):
    urgent, normal, _ = map(aio.queue, names)
    task = await begun(aio.queues(urgent, normal).get(timeout=WAIT_S), urgent)

    await aio.txn().then(normal.adding("normal", id="n"), urgent.adding("urgent")).commit()

    job, other = await task, await normal.find("n")
    assert (job.text, job.attempt, other.state, other.attempts) == ("urgent", 1, "waiting", 0)
    await job.done()


async def test_idle_tasks_all_get_jobs_and_a_cancelled_one_takes_none(aio, names):
    members = [aio.queue(name) for name in names]
    shared = aio.queues(*members)
    sources = [shared, shared, shared, aio.queues(*members), members[2]]
    cancelled, *tasks = [await begun(source.get(timeout=WAIT_S), members[0]) for source in sources]
    cancelled.cancel()

    await members[2].put_many(list("abcd"))

    jobs = await asyncio.gather(*tasks)
    assert sorted((job.text, job.attempt) for job in jobs) == [(text, 1) for text in "abcd"]
    await asyncio.gather(*(job.done() for job in jobs))


@pytest.mark.parametrize("place", [0, 1])
def test_a_job_that_must_run_alone_gets_its_turn_in_any_queue(kv, endpoint, names, place):
    members = [kv.queue(name, attempts=3) for name in names[:2]]
    members[place].put("poison")
    with raftkv.connect(endpoint) as mortal:
        mortal.queue(names[place]).get(timeout=WAIT_S)
    members[1 - place].put_many(["other"] * 30)
    queues = kv.queues(*members)

    texts = [finish(queues) for _ in range(31)]

    assert texts.count("poison") == 1
    assert place == 1 or texts[0] == "poison"


def test_stop_ends_the_loops_of_all_threads_but_no_get_and_no_single_queue(kv, names):
    urgent, normal, _ = map(kv.queue, names)
    queues = kv.queues(urgent, normal)

    def work():
        for job in queues:
            job.done()

    with ThreadPoolExecutor() as pool:
        loops = [pool.submit(work) for _ in range(3)]
        normal.put("first")
        try:
            wait_for(lambda: not normal.count())
        finally:
            queues.stop()
        assert [loop.result(WAIT_S) for loop in loops] == [None] * 3

    urgent.put_many(["a", "b"])
    assert (list(queues), finish(queues)) == ([], "a")
    next(urgent).done()


async def test_closing_the_client_ends_the_idle_calls(endpoint, names, caplog):
    async with raftkv.aio.connect(endpoint) as kv:
        members = [kv.queue(name) for name in names]
        tasks = [await begun(kv.queues(*members).get(), members[0]) for _ in range(2)]

    errors = await asyncio.wait_for(asyncio.gather(*tasks, return_exceptions=True), WAIT_S)
    assert list(map(type, errors)) == [raftkv.Cancelled] * 2
    assert [record.getMessage() for record in caplog.records if record.name == "asyncio"] == []


def test_queues_rejects_anything_but_different_queues_of_its_client(kv, endpoint, names):
    queue = kv.queue(names[0])
    with raftkv.connect(endpoint) as other:
        for wrong, text in (
            ((), "at least one"),
            (("urgent",), "results of queue"),
            (([queue],), "one argument for each"),
            ((queue, kv.queue(names[0])), "only once"),
            ((queue, other.queue(names[1])), "another client"),
        ):
            with pytest.raises(raftkv.ConfigError, match=text):
                kv.queues(*wrong)


async def test_in_an_outage_a_timeout_raises_unserved_stop_works_and_a_loop_waits(names):
    with raftkv.testing.cluster(1) as c:
        async with raftkv.aio.connect(c.endpoints, timeout=WAIT_S) as kv:
            members = [kv.queue(name) for name in names]
            queues, stopped = kv.queues(*members), kv.queues(*members)
            patient = await begun(anext(queues), members[0])

            c.kill("n1")
            loop = asyncio.ensure_future(anext(stopped, "stopped"))
            with pytest.raises(raftkv.Unserved):
                await queues.get(timeout=0.1)
            stopped.stop()
            assert await asyncio.wait_for(loop, WAIT_S) == "stopped"
            await asyncio.to_thread(c.start, "n1")
            await members[1].put("mail")

            await (await asyncio.wait_for(patient, WAIT_S)).done()
