"""A callback that returns a coroutine is run to its end, or refused at the call.

docs/glossary.md explains *mirror*. The fixture `endpoint` runs a test on raftkv and on etcd.
"""

import asyncio
import threading
import uuid

import pytest

import raftkv
from raftkv.client.coordination import lease_calls
from tests.support import WAIT_S

pytestmark = pytest.mark.long


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture
async def client(endpoint):
    async with raftkv.aio.connect(endpoint) as client:
        yield client


async def test_an_asynchronous_on_lost_runs_for_a_lock_an_election_and_a_lease(client, kv, name):
    lost = asyncio.Queue()
    lock, election = client.lock(f"{name}/l", on_lost=lost.put), client.election(f"{name}/e", on_lost=lost.put)
    await lock.acquire()
    await election.campaign("me")
    lease = await client.lease(2, on_lost=lambda lease: lost.put(lease))

    kv.delete(prefix=f"{name}/")
    await client._sender.send(lease_calls.revoke(lease.id), None)

    assert {await asyncio.wait_for(lost.get(), WAIT_S) for _ in range(3)} == {lock, election, lease}


async def test_the_coroutines_of_a_mirror_run_in_order_even_after_an_exception(client, name):
    seen, may_end, reported = asyncio.Queue(), asyncio.Event(), []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context["exception"]))

    async def reload(names):
        if "first" in names:
            await may_end.wait()
        await seen.put(set(names))
        raise KeyError(*names)

    async with await client.mirror(f"{name}/", on_change=reload) as mirror:
        for key in "first", "second":
            await mirror.wait(revision=(await client.put(f"{name}/{key}", "1")).revision, timeout=WAIT_S)
        may_end.set()

        assert [await asyncio.wait_for(seen.get(), WAIT_S) for _ in range(2)] == [{"first"}, {"second"}]
    assert [error.args for error in reported] == [("first",), ("second",)]


async def test_an_asynchronous_on_error_runs(client, name):
    names = asyncio.Queue()
    await client.put(f"{name}/broken", "{")

    async with await client.mirror(f"{name}/", codec="json", on_error=lambda key, _: names.put(key)):
        assert await asyncio.wait_for(names.get(), WAIT_S) == "broken"


async def test_progress_is_awaited_unless_it_returns_a_task(client, name):
    counts, never = asyncio.Queue(), asyncio.get_running_loop().create_future()

    await client.put_many({name: ""}, progress=counts.put)
    await client.queue(name).put_many(["a", "b"], progress=counts.put)
    await asyncio.wait_for(client.put_many({name: ""}, progress=lambda _: never), WAIT_S)

    assert [counts.get_nowait(), counts.get_nowait()] == [1, 2]


def test_the_blocking_client_refuses_coroutine_functions(kv, name):
    async def callback(*_):
        pass

    for call in (
        lambda: kv.lock(name, on_lost=callback),
        lambda: kv.election(name, on_lost=callback),
        lambda: kv.lease(5, on_lost=callback),
        lambda: kv.mirror(name, on_change=callback),
        lambda: kv.mirror(name, on_error=callback),
        lambda: kv.put_many({name: ""}, progress=callback),
        lambda: kv.queue(name).put_many([""], progress=callback),
    ):
        with pytest.raises(raftkv.ConfigError, match="is asynchronous"):
            call()
    assert kv.count(prefix=name) == 0


def test_the_blocking_client_runs_a_coroutine_that_a_plain_function_returns(kv, name):
    has_run = threading.Event()

    async def stop():
        await asyncio.sleep(0)
        has_run.set()

    kv.lock(name, on_lost=lambda _: stop()).acquire()
    kv.delete(prefix=f"{name}/")

    assert has_run.wait(WAIT_S)
