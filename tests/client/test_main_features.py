"""One quick test of each main feature of both clients, on a real node. The other files test the details."""

import inspect
import itertools
import queue

import pytest

import raftkv
import raftkv.aio
from tests.client.test_tracing import block
from tests.support import WAIT_S

NUMBERS = itertools.count()


@pytest.fixture(params=["blocking", "asyncio"])
async def kv(request, open_node):
    """A client in a namespace of its own."""
    module = raftkv if request.param == "blocking" else raftkv.aio
    client = module.connect(open_node, namespace=f"main-features-{next(NUMBERS)}/", timeout=WAIT_S)
    yield client
    await done(client.close())


async def done(result):
    """Return the result of a call of either client."""
    return await result if inspect.isawaitable(result) else result


async def first(items):
    return await anext(aiter(items)) if hasattr(items, "__aiter__") else next(iter(items))


async def test_keys_are_written_read_listed_and_deleted(kv):
    await done(kv.put_many({"a/1": "one", "a/2": raftkv.Json([2]), "b": "other"}))

    assert (await done(kv.require("a/2"))).json() == [2]
    assert (await first(kv.range(prefix="a/"))).text == "one"
    assert (await done(kv.delete(prefix="a/"))).deleted == 2
    assert await done(kv.count(prefix="")) == 1


async def test_conditional_writes_apply_only_to_the_value_that_was_read(kv):
    assert await done(kv.create("mode", "blue"))
    seen = await done(kv.require("mode"))

    assert await done(kv.create("mode", "pink")) is None
    assert await done(kv.replace("mode", "green", old=seen))
    assert await done(kv.replace("mode", "pink", old=seen)) is None


async def test_a_transaction_applies_one_branch(kv):
    once = kv.txn().when(kv["marker"].missing).then(kv.op.put("marker", ""), kv.op.increment("orders"))

    assert [(await done(once.commit())).succeeded for _ in range(2)] == [True, False]
    assert await done(kv.increment("orders")) == 2


async def test_transact_applies_the_writes_of_its_function(kv):
    assert await done(kv.transact(order if isinstance(kv, raftkv.Client) else order_in_asyncio)) == "ordered"
    assert (await done(kv.require("orders"))).text == "1"


def order(attempt):
    attempt.put("orders", 2 if attempt.get("orders") else 1)
    return "ordered"


async def order_in_asyncio(attempt):
    attempt.put("orders", 2 if await attempt.get("orders") else 1)
    return "ordered"


async def test_a_watch_reports_a_change(kv):
    async with block(kv.watch(prefix="config/")) as events:
        written = await done(kv.put("config/mode", "blue"))
        batch = await first(events)

    assert (batch.revision, [event.value for event in batch]) == (written.revision, [b"blue"])


async def test_a_mirror_shows_a_registration(kv):
    async with block(await done(kv.mirror("running/"))) as running, block(kv.register("running/web", "up", ttl=60)):
        await done(running.wait(revision=(await done(kv.require("running/web"))).mod_revision, timeout=WAIT_S))

        assert dict(running) == {"web": "up"}


async def test_a_key_ends_with_its_lease_and_a_key_with_a_ttl_stays(kv):
    async with block(kv.lease(60)) as lease:
        await done(kv.put("alive", "", lease=lease))
        await done(kv.put("session", "", ttl=3600))

    assert await done(kv.get("alive")) is None
    assert await done(kv.time_to_live("session")) > 3000


async def test_the_fence_of_a_lock_holds_until_its_release(kv):
    async with block(kv.lock("deploy", ttl=60)) as lock:
        fenced = kv.txn().when(lock.fence).then(kv.op.put("deployed", ""))
        assert (await done(fenced.commit())).succeeded

    assert not (await done(fenced.commit())).succeeded


async def test_the_only_candidate_of_an_election_leads(kv):
    async with block(kv.election("primary", ttl=60)) as election:
        await done(election.campaign("me"))

        assert (election.is_leader, (await done(election.leader())).text) == (True, "me")


async def test_a_job_is_finished_together_with_its_result(kv):
    squares = kv.queue("squares")
    job_id = await done(squares.put(12))

    async with block(await done(squares.get(timeout=WAIT_S))) as job:
        await done(job.done(kv.op.put("result", job.json() ** 2)))

    await done(squares.wait(job_id, timeout=WAIT_S))
    assert (await done(kv.require("result"))).json() == 144


def test_a_schedule_calls_its_function(open_node):
    runs = queue.SimpleQueue()

    with raftkv.connect(open_node, namespace="main-features/") as kv, kv.every(1, runs.put, name="tick"):
        assert runs.get(timeout=WAIT_S).attempt == 1
