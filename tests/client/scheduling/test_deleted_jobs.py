"""A deleted job does not begin, and its end is no failure.

A worker *claims* a job with a key on its lease. The fixture `endpoint` runs a test on raftkv and on etcd.
"""

import asyncio
import uuid
from contextlib import AsyncExitStack

import pytest

import raftkv
from raftkv.client.scheduling.worker import TRUST_S
from raftkv.client.threads.forwarding import settled
from tests.support import WAIT_S

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture(params=["threads", "asyncio"])
async def client(request, endpoint):
    client = (raftkv.connect if request.param == "threads" else raftkv.aio.connect)(endpoint, timeout=WAIT_S)
    yield client
    await settled(client.close())


@pytest.fixture
async def busy_queue(client, kv, name, monkeypatch):
    """A queue object with jobs that it has claimed in advance, too long ago to trust them."""
    monkeypatch.setattr("raftkv.client.scheduling.worker.HOLD_S", WAIT_S)
    monkeypatch.setattr("raftkv.client.scheduling.worker.AHEAD_WORK_S", WAIT_S)
    monkeypatch.setattr("raftkv.client.scheduling.worker.TRUST_S", WAIT_S)
    queue = client.queue(name)
    await settled(queue.put_many(map(str, range(400))))
    while kv.queue(name).counts()["running"] < 3:
        await settled((await settled(queue.get(timeout=WAIT_S))).done())
    monkeypatch.setattr("raftkv.client.scheduling.worker.TRUST_S", TRUST_S)
    await asyncio.sleep(TRUST_S)
    return queue


async def test_a_job_that_was_claimed_in_advance_begins_unless_it_is_deleted(busy_queue, kv, name):
    *deleted, kept = kv.queue(name).jobs("running")
    for job in deleted:
        assert kv.queue(name).delete(job.id)
    revision = kv.put(name, "").revision

    job = await settled(busy_queue.get(timeout=WAIT_S))

    assert (job.id, job.attempt) == (kept.id, 1)
    assert job.fencing_token < revision
    await settled(job.done())


@pytest.mark.parametrize("part", ["", "jobs/"])
async def test_no_job_begins_after_its_prefix_is_deleted(busy_queue, kv, name, part):
    kv.delete(prefix=f"{name}/{part}")
    kv.queue(name).put("new")

    job = await settled(busy_queue.get(timeout=WAIT_S))

    assert job.text == "new"
    await settled(job.done())


@pytest.mark.parametrize(
    ("part", "end", "level", "text"),
    [
        pytest.param("", lambda _: None, "WARNING", "was deleted", id="normal end"),
        pytest.param("", lambda job: job.done(), "WARNING", "was deleted", id="done"),
        pytest.param("", lambda _: int("x"), "ERROR", "has failed", id="own exception"),
        pytest.param("taken/", lambda _: None, "ERROR", "has failed", id="only the claim is deleted"),
    ],
)
async def test_only_a_real_failure_is_logged_as_an_error(client, kv, name, caplog, part, end, level, text):
    kv.queue(name).put("mail")
    job = await settled(client.queue(name).get(timeout=WAIT_S))
    kv.delete(prefix=f"{name}/{part}")

    async with AsyncExitStack() as stack:
        await settled(stack.enter_async_context(job) if hasattr(job, "__aenter__") else stack.enter_context(job))
        await settled(end(job))

    (record,) = (one for one in caplog.records if one.name == "raftkv.jobs" and name in one.getMessage())
    assert (record.levelname, text in record.getMessage()) == (level, True)


def test_a_deleted_job_that_ends_by_require_is_no_failure(kv, name, caplog):
    queue = kv.queue(name)
    queue.put("mail")

    with queue.get(timeout=WAIT_S) as job:
        queue.delete(job.id)
        job.lost.wait(WAIT_S)
        job.require()

    assert [one.levelname for one in caplog.records if name in one.getMessage()] == ["WARNING"]
    assert kv.count(prefix=name) == 0
