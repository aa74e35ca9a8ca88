"""A job that returns to its queue waits in the order of its due time, on etcd and on raftkv."""

import uuid

import pytest

from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("patient_leaving")


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture(autouse=True)
def _no_shortcuts(monkeypatch):
    """A busy worker moves due jobs, and reads the oldest ones, only once a second. That would hide their places."""
    monkeypatch.setattr("raftkv.client.scheduling.due_jobs.PROMOTE_S", 0)
    monkeypatch.setattr("raftkv.client.scheduling.job_search.FRESH_S", 0)
    monkeypatch.setattr("raftkv.client.scheduling.worker.Worker.wanted_ahead", lambda _: 0)


def texts_of_the_next(queue, count):
    jobs = [queue.get(timeout=WAIT_S) for _ in range(count)]
    for job in jobs:
        job.done()
    return [job.text for job in jobs]


@pytest.mark.parametrize(
    ("attempts", "put_back"),
    [
        pytest.param(5, lambda job: job.postpone(0), id="postponed"),
        pytest.param(5, lambda job: job.fail(pause=0.001), id="failed"),
        pytest.param(100, lambda job: job.fail(pause=0), id="many attempts without a pause"),
        pytest.param(100, lambda job: job.fail(pause=1), id="many attempts with a short pause"),
    ],
)
def test_a_returned_job_waits_behind_earlier_jobs_and_before_later_ones(kv, name, attempts, put_back):
    queue = kv.queue(name, attempts=attempts)
    queue.put_many(["returned", "earlier 1", "earlier 2", "earlier 3"])

    put_back(queue.get(timeout=WAIT_S))
    wait_for(lambda: queue.counts()["waiting"] == 4, "the end of the delay")
    queue.put_many(["later"])

    assert texts_of_the_next(queue, 5) == ["earlier 1", "earlier 2", "earlier 3", "returned", "later"]
    assert kv.count(prefix=name) == 0


def test_a_job_keeps_its_place_after_any_number_of_orderly_stops(kv, name):
    queue = kv.queue(name, attempts=100)
    queue.put_many(["stopped", "later"])

    for _ in range(6):
        with pytest.raises(KeyboardInterrupt), queue.get(timeout=WAIT_S):
            raise KeyboardInterrupt

    assert texts_of_the_next(queue, 2) == ["stopped", "later"]


def test_a_retry_keeps_its_place_after_many_orderly_stops(kv, name):
    queue = kv.queue(name)
    queue.put_many(["retried", "later"])
    for _ in range(8):
        with pytest.raises(KeyboardInterrupt), queue.get(timeout=WAIT_S):
            raise KeyboardInterrupt

    queue.get(timeout=WAIT_S).fail()

    wait_for(lambda: queue.counts()["waiting"] == 2, "the end of the pause")
    assert texts_of_the_next(queue, 2) == ["retried", "later"]


@pytest.mark.parametrize("own_id", [None, "mail/7"])
def test_a_postponed_job_keeps_its_id_in_every_state(kv, name, own_id):
    queue = kv.queue(name)
    job_id = queue.put("mail", id=own_id)

    for _ in range(2):
        queue.get(timeout=WAIT_S).postpone(0)
    assert queue.find(job_id).state == "waiting"
    assert not queue.create("duplicate", id=job_id)
    queue.get(timeout=WAIT_S).fail("no such customer", retry=False)
    assert list(queue.failed()) == [job_id]
    assert queue.retry(job_id)
    job = queue.get(timeout=WAIT_S)
    assert job.id == job_id
    job.postpone("1h")

    assert queue.delete(job_id)
    assert kv.count(prefix=name) == 0


def test_a_job_that_another_program_has_stored_with_any_id_can_be_postponed(kv, name):
    queue = kv.queue(name)
    kv.put(f"{name}/jobs/{1:016x}=two\nlines", "mail")

    queue.get(timeout=WAIT_S).postpone(0)
    with queue.get(timeout=WAIT_S) as job:
        pass

    assert (job.id, kv.count(prefix=name)) == ("two\nlines", 0)


@pytest.mark.parametrize(
    "end",
    [
        pytest.param(lambda job: job.postpone("1h"), id="postponed"),
        pytest.param(lambda job: job.fail(pause=0), id="released"),
        pytest.param(lambda job: job.fail(pause=2), id="paused"),
        pytest.param(lambda job: job.fail(retry=False), id="given up"),
    ],
)
def test_a_worker_cannot_return_a_job_that_another_one_has_taken_since(kv, name, end):
    first, second = kv.queue(name, pauses=0), kv.queue(name, pauses=0)
    first.put("mail")
    stale = first.get(timeout=WAIT_S)
    kv.delete(prefix=f"{name}/taken/")
    taken = second.get(timeout=WAIT_S)
    before = list(kv.range(prefix=name))

    end(stale)

    assert list(kv.range(prefix=name)) == before
    taken.done()
