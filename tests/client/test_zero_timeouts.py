"""`timeout=0` waits for a server's response, but for no other process.

A *place* is a lock, a leadership or a slot of a semaphore. The fixture `endpoint` runs a test on raftkv and on etcd.
"""

import asyncio
import uuid
from contextlib import AsyncExitStack

import pytest

import raftkv
from raftkv.client.threads.forwarding import settled
from tests.support import WAIT_S, wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture(params=["threads", "asyncio"])
async def client(request, endpoint):
    client = (raftkv.connect if request.param == "threads" else raftkv.aio.connect)(endpoint, timeout=WAIT_S)
    yield client
    await settled(client.close())


async def enter(stack, block):
    return await stack.enter_async_context(block) if hasattr(block, "__aenter__") else stack.enter_context(block)


@pytest.mark.parametrize(("kind", "arguments"), [("lock", ()), ("semaphore", (1,)), ("leading", ())])
async def test_a_free_place_is_taken_and_a_held_one_raises_still_taken(client, name, kind, arguments):
    async with AsyncExitStack() as stack:
        await enter(stack, getattr(client, kind)(name, *arguments, timeout=0))

        with pytest.raises(raftkv.StillTaken):
            await enter(stack, getattr(client, kind)(name, *arguments, timeout=0))

        assert await settled(client.count(prefix=f"{name}/")) == 1


async def test_a_leader_changes_its_value_and_a_new_observer_gets_it(client, name):
    election = client.election(name)
    await settled(election.campaign("one", timeout=0))
    await settled(election.campaign("two", timeout=0))
    leaders = election.observe()

    assert (await settled(leaders.next(timeout=0))).text == "two"
    with pytest.raises(raftkv.DeadlineExceeded, match="no new leader or value within 0 s"):
        await settled(leaders.next(timeout=0))
    await settled(leaders.close())


def test_an_observer_that_never_waits_gets_later_leaders(kv, name):
    def polled():
        try:
            return leaders.next(timeout=0).text
        except raftkv.DeadlineExceeded:
            return None

    with kv.election(name) as election, election.observe() as leaders:
        assert polled() is None
        for value in "one", "two":
            election.campaign(value)
            wait_for(lambda value=value: polled() == value)
            election.resign()


async def test_a_queue_returns_a_waiting_job_but_no_running_or_delayed_one(client, name):
    queue = client.queue(name)
    await settled(queue.put("later", delay="1h"))
    await settled(queue.put("now"))

    job = await settled(queue.get(timeout=0))

    assert job.text == "now"
    with pytest.raises(raftkv.DeadlineExceeded, match=r"no job in .* within 0 s"):
        await settled(queue.get(timeout=0))
    await settled(job.done())


def test_an_outage_is_not_reported_as_a_held_lock():
    with raftkv.connect("127.0.0.1:1", timeout=0.2) as kv:
        for block in kv.lock("name", timeout=0), kv.leading("name", timeout=0):
            with pytest.raises(raftkv.Unreachable), block:
                pass


async def test_a_queue_does_not_wait_for_a_job_that_must_run_alone(client, kv, name):
    held_queue, queue = client.queue(f"{name}/held"), client.queue(f"{name}/poison", attempts=2)
    await settled(held_queue.put("held"))
    kv.put(f"{name}/poison/jobs/{await settled(queue.put('poison'))}", "poison")  # As if its worker had died.
    held = await settled(held_queue.get(timeout=0))

    with pytest.raises(raftkv.DeadlineExceeded, match="no job in"):
        await settled(queue.get(timeout=0))
    await settled(held.done())
    job = await settled(queue.get(timeout=0))

    assert (job.text, job.attempt) == ("poison", 2)
    await settled(job.done())


async def test_a_queue_returns_a_retry_and_a_due_job(client, name):
    queue = client.queue(name, pauses=0)
    await settled(queue.put("mail"))

    await settled((await settled(queue.get(timeout=0))).fail())
    await settled((await settled(queue.get(timeout=0))).postpone(0))

    await settled((await settled(queue.get(timeout=0))).done())
    assert await settled(queue.count()) == 0


async def test_one_of_several_clients_gets_a_job_and_the_others_find_none(endpoint, name):
    async with AsyncExitStack() as stack:
        clients = [await enter(stack, raftkv.aio.connect(endpoint, timeout=WAIT_S)) for _ in range(4)]
        await clients[0].queue(name).put("mail")

        results = await asyncio.gather(*(one.queue(name).get(timeout=0) for one in clients), return_exceptions=True)

        (job,) = (one for one in results if type(one) is not raftkv.DeadlineExceeded)
        await job.done()


async def test_a_new_follow_returns_the_keys_and_then_no_event(client, kv, name):
    kv.put(name, "value")
    follow = client.follow(name)

    assert [event.key for event in await settled(follow.next(timeout=0))] == [name.encode()]
    with pytest.raises(raftkv.DeadlineExceeded, match=r"no event within 0 s$"):
        await settled(follow.next(timeout=0))
    await settled(follow.close())


async def test_a_new_watch_has_no_event(client, name):
    watch = client.watch(name)

    with pytest.raises(raftkv.DeadlineExceeded, match=r"no event within 0 s$"):
        await settled(watch.next(timeout=0))
    await settled(watch.close())
