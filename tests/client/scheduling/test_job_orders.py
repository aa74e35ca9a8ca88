"""Job queues on a store that chooses the jobs for its workers.

An *order* is a worker's request for its next jobs. On etcd, workers search for jobs instead. `test_jobs.py` and
`test_job_queue.py` cover both ways. A worker *claims* a job with a key on its lease. `node` is the address of a
one-node cluster.
"""

import asyncio
import contextlib
import uuid

import pytest

import raftkv
import raftkv.aio
from raftkv.client.scheduling.claims import QueueRequests
from raftkv.client.scheduling.job_orders import CLAIM, JobOrders
from raftkv.client.transport.engine import Engine
from raftkv.client.transport.outcomes import CallFailed, Failure
from raftkv.errors import Code
from raftkv.pb import store_pb2
from raftkv.version import CLUSTER_VERSION
from tests.client.scheduling import job_faults
from tests.support import WAIT_S, eventually, wait_for
from tests.versions.clusters import wait_for_cluster_version

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def queue(node, is_in_namespace, monkeypatch):
    """Twenty jobs. Workers claim one in advance, however slow or fast the host is."""
    if not is_in_namespace:  # That node has the version already, and would ask for a login.
        wait_for_cluster_version([node], CLUSTER_VERSION)
    for name, value in {"AHEAD_S": WAIT_S, "HOLD_S": WAIT_S, "AHEAD_WORK_S": 1e-12}.items():
        monkeypatch.setattr(f"raftkv.client.scheduling.worker.{name}", value)
    monkeypatch.setattr("raftkv.client.scheduling.held_jobs.CLEANUP_S", WAIT_S)
    monkeypatch.setattr("raftkv.client.coordination.loop_tasks.CLEANUP_S", WAIT_S)
    with raftkv.connect(node, timeout=WAIT_S) as kv:
        queue = kv.queue(name := uuid.uuid4().hex, ttl=600)
        queue.name = name
        kv.txn().then(*(queue.adding(number, id=str(number)) for number in range(20))).commit()
        yield queue


def at_next_order(monkeypatch, replacement, *, finishes=False):
    """Call `replacement` once instead of sending an order, with a function that sends it."""
    perform = Engine.perform

    async def intercept(engine, operation, timeout):
        if (
            operation.kind is not CLAIM
            or bool(store_pb2.ClaimRequest.FromString(operation.request).finishes) != finishes
        ):
            return await perform(engine, operation, timeout)
        monkeypatch.setattr(Engine, "perform", perform)
        return await replacement(lambda: perform(engine, operation, timeout))

    monkeypatch.setattr(Engine, "perform", intercept)


def states(queue):
    return {(job.state, job.attempts, job.error) for job in queue.jobs()}


@pytest.mark.parametrize("end", ["break", "stop"])
def test_a_loop_needs_one_write_for_each_job_and_returns_the_one_that_never_began(queue, node, end):
    revisions = []
    with raftkv.connect(node, timeout=WAIT_S) as kv:
        for job in (taking := kv.queue(queue.name, ttl=600)):
            with job:
                revisions.append(job.fencing_token)
                if len(revisions) == 12 and end == "stop":
                    taking.stop()
            if len(revisions) == 12 and end == "break":
                break
        for revision in revisions[3:]:
            assert kv.count(prefix=f"{queue.name}/taken/", revision=revision - 1) == 1

    assert (states(queue), queue.count(), queue.create("", id="5")) == ({("waiting", 0, None)}, 8, True)


@pytest.mark.parametrize("finishes", [False, True], ids=["get", "done"])
async def test_a_job_for_a_worker_that_has_just_left_keeps_its_attempts(queue, node, monkeypatch, finishes):
    async def leave_before_the_response(send):
        response = await send()
        worker.cancel()
        await asyncio.sleep(0.05)
        return response

    async def work():
        async with raftkv.aio.connect(node, timeout=WAIT_S) as kv:
            async for job in kv.queue(queue.name, ttl=600):
                async with job:
                    pass

    at_next_order(monkeypatch, leave_before_the_response, finishes=finishes)
    await asyncio.wait([worker := asyncio.create_task(work())], timeout=WAIT_S)

    assert (worker.cancelled(), states(queue), next(queue.jobs()).version) == (True, {("waiting", 0, None)}, 2)


async def test_the_job_of_an_order_that_is_applied_after_its_deadline_returns(queue, node, monkeypatch):
    async def time_out(send):
        late.append(send)
        raise raftkv.DeadlineExceeded("no answer", outcome=raftkv.Outcome.UNKNOWN)

    late = []
    at_next_order(monkeypatch, time_out)
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv:
        taking = kv.queue(queue.name, ttl=600)
        await (await taking.get(timeout=WAIT_S)).done()
        await asyncio.sleep(0.4)  # The first search for the order's jobs finds none.

        assert len((await late[0]()).jobs) == 1

        await asyncio.to_thread(wait_for, lambda: states(queue) == {("waiting", 0, None)})


async def test_an_order_that_two_tasks_undo_returns_its_attempt_once(queue, node, monkeypatch):
    undo, get, results = JobOrders.undo, QueueRequests.get, []

    async def lose_the_response(send):
        await send()
        raise raftkv.DeadlineExceeded("no answer", outcome=raftkv.Outcome.UNKNOWN)

    async def overtaken_undo(orders, order):
        async def slow_get(requests, key):
            monkeypatch.setattr(QueueRequests, "get", get)
            claim = await get(requests, key)
            results.append(await undo(orders, order))
            return claim

        await is_done.wait()
        monkeypatch.setattr(QueueRequests, "get", slow_get)
        results.append(await undo(orders, order))

    is_done = asyncio.Event()
    at_next_order(monkeypatch, lose_the_response)
    monkeypatch.setattr(JobOrders, "clear_doubt", overtaken_undo)
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv:
        taking = kv.queue(queue.name, ttl=600)
        await (await taking.get(timeout=WAIT_S)).done()
        is_done.set()
        await eventually(lambda: results == [True, True])

    assert states(queue) == {("waiting", 0, None)}


async def test_a_job_is_finished_although_the_store_has_no_room_for_the_next_claim(queue, node, monkeypatch):
    async def refuse(_):
        refusals.append(raftkv.ResourceExhausted(raftkv.errors.NO_SPACE, outcome=raftkv.Outcome.NOT_APPLIED))
        raise refusals[0]

    refusals = []
    at_next_order(monkeypatch, refuse, finishes=True)
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv:
        taking = kv.queue(queue.name, ttl=600)
        for _ in range(3):
            await (await taking.get(timeout=WAIT_S)).done()

        assert (len(refusals), queue.count(), states(queue)) == (1, 17, {("waiting", 0, None)})


async def test_a_worker_that_may_not_wait_warns_and_still_gets_jobs(queue, node, monkeypatch, caplog):
    async def refuse(*_):
        raise CallFailed(Failure(Code.RESOURCE_EXHAUSTED, "too many idle workers", raftkv.Outcome.NOT_APPLIED))

    monkeypatch.setattr("raftkv.client.watches.watch_pool.WatchPool.wait", refuse)
    monkeypatch.setattr("raftkv.client.scheduling.job_orders.POLL_S", 0.01)
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv:
        empty = kv.queue(f"{queue.name}-empty")
        waiting = asyncio.create_task(empty.get(timeout=WAIT_S))
        await eventually(lambda: "too many idle workers" in caplog.text)

        await empty.put("mail")

        await (await waiting).done()
    assert caplog.text.count("too many idle workers") == 1


def test_a_queue_whose_name_is_too_long_for_the_command_is_searched(queue, node):
    with contextlib.closing(raftkv.connect(node, timeout=WAIT_S)) as kv:
        long = kv.queue(queue.name * 40)
        job_id = long.put("mail")

        assert long.get(timeout=WAIT_S).id == job_id


def test_under_faults_no_job_is_lost_finished_twice_or_left_beside_an_idle_worker():
    assert job_faults.run(rounds=4, seed=1) == ([], [])
