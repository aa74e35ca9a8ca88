"""A queue leaves the program's own keys alone, also those below its prefixes.

The fixture `kv` runs a test on raftkv and on etcd.
"""

import uuid

import pytest

import raftkv
from tests.support import WAIT_S, wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]

NO_JOBS = {"waiting": 0, "running": 0, "delayed": 0, "failed": 0}


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.mark.parametrize("own", ["jobs/123", "jobs/x", "taken/123", "taken/x", "failed/count"])
def test_a_key_of_the_program_is_not_run_listed_counted_or_changed(kv, name, own):
    queue = kv.queue(name)
    revision = kv.put(f"{name}/{own}", "mine").revision
    job_id = queue.put("mail")

    assert (queue.count(), queue.counts()) == (1, NO_JOBS | {"waiting": 1})
    assert [job.id for job in queue.jobs()] == [job_id]
    assert not queue.delete(own.partition("/")[2])
    queue.get(timeout=0).done()
    for timeout in 0, 0.05:
        with pytest.raises(raftkv.DeadlineExceeded, match="no job in"):
            queue.get(timeout=timeout)

    assert [(item.text, item.mod_revision) for item in kv.range(prefix=name)] == [("mine", revision)]


@pytest.mark.parametrize("part", ["jobs", "taken", "failed"])
def test_a_queue_below_another_one_keeps_its_jobs(kv, name, part):
    outer, inner = kv.queue(name), kv.queue(f"{name}/{part}")
    inner.put_many(map(str, range(3)))
    inner.get(timeout=0).fail(retry=False)
    assert outer.counts() == NO_JOBS
    outer.put("mail")

    assert outer.drain(lambda job: None) == 1

    assert inner.counts() == NO_JOBS | {"waiting": 2, "failed": 1}


@pytest.mark.parametrize("attempts", [1, 5])
def test_a_key_that_appears_beside_a_running_worker_keeps_its_value_and_lease(kv, name, attempts):
    queue = kv.queue(name, attempts=attempts)
    queue.put("first")
    queue.get(timeout=WAIT_S).done()

    with kv.lease(60) as lease:
        kv.put(f"{name}/jobs/123", "mine", lease=lease)
        queue.put("second")
        job = queue.get(timeout=WAIT_S)
        job.done()

        assert job.text == "second"
        wait_for(lambda: [(item.text, item.lease) for item in kv.range(prefix=name)] == [("mine", lease.id)])


def test_a_key_between_the_jobs_does_not_hold_up_a_worker(kv, name):
    queue = kv.queue(name)
    between = f"{name}/jobs/{queue.put('first')}.log"
    kv.put(between, "old")
    kv.put(between, "mine")
    queue.put("second")
    texts = []

    queue.drain(lambda job: texts.append(job.text))

    assert (texts, kv.require(between).text, queue.counts()) == (["first", "second"], "mine", NO_JOBS)
