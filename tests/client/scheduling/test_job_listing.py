"""Counting and listing many jobs, on etcd and on raftkv.

A worker *claims* a job with a key on its lease.
"""

import uuid

import pytest

from raftkv.client.scheduling.job_listing import JobReader
from raftkv.client.scheduling.job_store import JobStore
from raftkv.client.threads.forwarding import finished
from tests.support import wait_for

pytestmark = pytest.mark.long

COUNT = 120


class CountingRequester:
    """Counts requests and the keys in their responses, and calls `after` each."""

    def __init__(self, sender, after=lambda: None):
        self._sender, self._after = sender, after
        self.request_count = self.key_count = 0

    async def send(self, operation, timeout):
        result = await self._sender.send(operation, timeout)
        self.request_count += 1
        self.key_count += sum(len(found.items) for found in getattr(result, "reads", [result]))
        self._after()
        return result


@pytest.fixture
def name():
    return uuid.uuid4().hex


def claim(kv, name, jobs, *, is_paused=False):
    """Write what a worker writes."""
    store = JobStore(name)
    keys = [job.key.removeprefix(store.jobs) for job in jobs]
    kv.put_many({store.taken + key: "" if is_paused else "host:1 token" for key in keys})
    kv.put_many({store.notes + key: "{}" for key in keys if is_paused})


def filled(kv, name, **options):
    kv.queue(name).put_many(map(str, range(COUNT)), **options)
    return list(kv.queue(name).jobs())


def listed(requester, name, state):
    reader, found = JobReader(requester, JobStore(name), None), []
    for area in reader.areas(state):
        while (jobs := finished(reader.page(*area))) is not None:
            found += [job for job in jobs if job.state == state]
    return found


@pytest.mark.parametrize(("paused", "keys_max"), [(0, 40), (3, 50), (60, 160)])
def test_counts_are_exact_without_reading_the_claims_of_jobs_that_never_failed(kv, name, paused, keys_max):
    jobs, requester = filled(kv, name), CountingRequester(kv._sender)
    claim(kv, name, jobs[: 110 - paused])
    claim(kv, name, jobs[110 - paused : 110], is_paused=True)
    kv.put(JobStore(name).notes + jobs[0].id.encode(), "{}")  # This job runs again.

    counts = finished(JobReader(requester, JobStore(name), None).counts())

    assert counts == {"waiting": 10, "running": 110 - paused, "delayed": paused, "failed": 0}
    assert requester.key_count <= keys_max


@pytest.mark.parametrize("own", ["0", "x"])
def test_a_key_of_the_program_among_many_claims_is_not_counted(kv, name, own):
    claim(kv, name, filled(kv, name))
    kv.put(f"{name}/taken/{own}", "mine")

    assert kv.queue(name).counts() == {"waiting": 0, "running": COUNT, "delayed": 0, "failed": 0}


def test_running_jobs_are_listed_in_pages(kv, name):
    jobs, requester = filled(kv, name), CountingRequester(kv._sender)
    claim(kv, name, jobs)

    running = listed(requester, name, "running")

    assert [(job.text, job.worker) for job in running] == [(job.text, "host:1") for job in jobs]
    assert requester.request_count < COUNT / 4


def test_listing_the_running_jobs_does_not_read_the_backlog_between_them(kv, name):
    jobs, requester = filled(kv, name), CountingRequester(kv._sender)
    claim(kv, name, [jobs[0], jobs[-1]])

    assert [job.id for job in listed(requester, name, "running")] == [jobs[0].id, jobs[-1].id]
    assert requester.key_count < COUNT / 4


def test_a_job_that_is_claimed_during_the_listing_is_not_returned_as_paused(kv, name):
    (job, *_), store = filled(kv, name), JobStore(name)
    claim(kv, name, [job], is_paused=True)

    def claim_after_the_first_response():
        if requester.request_count == 1:
            kv.txn().then(kv.op.put(job.key, job.value), kv.op.put(store.taken + job.id.encode(), "a b")).commit()

    requester = CountingRequester(kv._sender, claim_after_the_first_response)

    assert listed(requester, name, "delayed") == []


def test_due_jobs_are_listed_in_pages(kv, name):
    jobs, requester = filled(kv, name, delay=0.01), CountingRequester(kv._sender)
    wait_for(lambda: kv.queue(name).counts()["waiting"] == COUNT)

    assert [job.id for job in listed(requester, name, "waiting")] == [job.id for job in jobs]
    assert requester.request_count < COUNT / 4
