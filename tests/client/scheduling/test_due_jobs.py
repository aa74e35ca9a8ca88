"""Jobs that become due together are moved in few transactions by one client, on etcd and on raftkv."""

import time
import uuid

import pytest

import raftkv
import raftkv.aio
from raftkv.client.operation import TXN
from raftkv.client.scheduling.claims import QueueRequests
from raftkv.client.scheduling.due_jobs import LARGE_PAGE, DueJobs
from raftkv.client.scheduling.job_store import DUE_PAGE, JobStore
from raftkv.client.transport.engine import Engine
from raftkv.errors import InvalidArgument
from raftkv.pb.rpc_pb2 import TxnRequest
from tests.support import WAIT_S, eventually, wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def name():
    return uuid.uuid4().hex


async def add_due(queue, values):
    await queue.put_many(values, delay=0.001)
    due_by = time.time() + 0.001
    await eventually(lambda: time.time() > due_by)


def before_moves(monkeypatch, action):
    """Await `action` with each transaction that would move due jobs."""
    perform = Engine.perform

    async def intercept(engine, operation, timeout):
        if operation.kind is TXN and b"/jobs.due/" in operation.request:
            await action(TxnRequest.FromString(operation.request))
        return await perform(engine, operation, timeout)

    monkeypatch.setattr(Engine, "perform", intercept)


@pytest.mark.parametrize(("count", "size", "moves_max"), [(300, 1, 30), (40, 50_000, 40)])
async def test_due_jobs_begin_in_order_after_few_transactions(endpoint, name, monkeypatch, count, size, moves_max):
    async def note(request):
        moves.append(request)

    monkeypatch.setattr("raftkv.client.scheduling.worker.HOLD_S", WAIT_S)
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        queue, moves = kv.queue(name, ttl=600), []
        await add_due(queue, (str(number).ljust(size) for number in range(count)))
        await queue.put("tomorrow", delay="24h")
        before_moves(monkeypatch, note)

        jobs = [await queue.get(timeout=WAIT_S) for _ in range(count)]

        assert [int(job.text) for job in jobs] == list(range(count))
        assert await queue.counts() == {"waiting": 0, "running": count, "delayed": 1, "failed": 0}
        assert len(moves) <= moves_max


async def test_a_job_that_is_deleted_during_its_move_stays_deleted_and_delays_no_other(endpoint, name, monkeypatch):
    async def delete_once(_):
        if doomed:
            assert await queue.delete(doomed.pop())

    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        queue = kv.queue(name, ttl=600)
        doomed = [await queue.put("deleted", delay=0.001)]
        await queue.put("later", delay=55)
        await add_due(queue, ["kept"])
        before_moves(monkeypatch, delete_once)

        job = await queue.get(timeout=20)

        assert (job.text, await queue.count()) == ("kept", 2)


async def test_jobs_are_moved_singly_if_the_server_allows_few_operations(endpoint, name, monkeypatch):
    async def refuse(request):
        if len(request.success) > 8:
            raise InvalidArgument("etcdserver: too many operations in txn request")

    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        queue = kv.queue(name, ttl=600)
        await add_due(queue, range(5))
        before_moves(monkeypatch, refuse)

        jobs = [await queue.get(timeout=WAIT_S) for _ in range(5)]

        assert sorted(int(job.text) for job in jobs) == list(range(5))


async def test_a_client_leaves_due_jobs_to_a_rival_until_that_one_stops(endpoint, name, monkeypatch):
    async def step(client):
        """Return the number of pages that have been moved so far."""
        page = store.parse_page(await requests.transact(store.page(b"", b"\0", 1, time.time_ns())))
        await client.move(page.due, has_free_jobs=True)
        return await kv.count(prefix=store.jobs) / DUE_PAGE

    monkeypatch.setattr("raftkv.client.scheduling.due_jobs.RIVAL_S", 0)
    monkeypatch.setattr("raftkv.client.scheduling.due_jobs.LARGE_PAGES", 0)
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        await add_due(kv.queue(name), range(6 * DUE_PAGE))
        requests = QueueRequests(kv._sender, store := JobStore(name))
        first, second = DueJobs(requests), DueJobs(requests)

        pages = [await step(client) for client in (first, second, first, second, first, first)]

    assert pages == [1, 2, 2, 3, 3, 4]


@pytest.mark.parametrize("has_sizes", [True, False], ids=["today", "from 0.6"])
async def test_large_jobs_behind_small_ones_are_read_one_page_at_a_time(endpoint, name, has_sizes):
    """More of them would fill a narrow link, so that no read ends in time."""
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        await add_due(kv.queue(name), range(DUE_PAGE))
        await add_due(kv.queue(name), ["x" * 10_000] * 3 * DUE_PAGE)
        requests = QueueRequests(kv._sender, store := JobStore(name))
        page = store.parse_page(await requests.transact(store.page(b"", b"\0", 1, time.time_ns())))
        client = DueJobs(requests)
        if not has_sizes:
            await kv.put_many({one.key: b"" async for one in kv.range(prefix=store.due)})

        await client.move(page.due, has_free_jobs=False)
        await client._going_on

        assert await kv.count(prefix=store.jobs) == 2 * DUE_PAGE


def test_a_busy_worker_goes_on_moving_jobs_but_none_before_its_time(kv, name):
    queue = kv.queue(name, ttl=600)
    queue.put_many(range(LARGE_PAGE + 50), delay=0.001)
    queue.put("later", delay="1h")
    wait_for(lambda: queue.counts()["delayed"] == 1, "the end of the delay")

    with queue.get(timeout=WAIT_S):
        wait_for(lambda: kv.count(prefix=f"{name}/jobs.due/") == 1, "the moves")

        assert kv.count(prefix=f"{name}/jobs/") == LARGE_PAGE + 50
