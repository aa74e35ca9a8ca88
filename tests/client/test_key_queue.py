"""Waiters for a lock that wait in a call to a node, beside those that wait with watches.

The tests with etcd cover the latter alone. `node` is the address of a one-node cluster.
"""

import asyncio
import uuid

import pytest

import raftkv.aio
from raftkv.client.coordination.key_queue import NODE_WAITS_MAX
from raftkv.client.transport.outcomes import CallFailed, Failure
from raftkv.client.watches.watch_pool import WatchPool
from raftkv.errors import Code, Outcome
from tests.support import WAIT_S, eventually

pytestmark = pytest.mark.usefixtures("patient_leaving", "long_stall_for_single_endpoint")


@pytest.mark.long
@pytest.mark.parametrize("slots", [1, 2])
@pytest.mark.parametrize(
    ("refusals", "uses_watch"),
    [
        ([], False),
        ([Code.RESOURCE_EXHAUSTED], True),
        ([Code.UNIMPLEMENTED], True),
        ([Code.UNAVAILABLE], False),
        ([Code.UNAVAILABLE] * NODE_WAITS_MAX, True),
    ],
)
async def test_a_release_wakes_only_the_next_waiter_even_if_a_node_refuses_one(
    node, monkeypatch, slots, refusals, uses_watch
):
    name, wait, asked, answered, owners = uuid.uuid4().hex, WatchPool.wait, [], [], []
    releases = asyncio.Semaphore(0)
    numbers, left = {}, list(refusals)

    async def noted_wait(pool, kind, request, time_limit_s):
        asked.append(number := numbers.setdefault(request, slots + len(numbers)))
        if left and number == 3:
            raise CallFailed(Failure(left.pop(), "refused", Outcome.NOT_APPLIED))
        response = await wait(pool, kind, request, time_limit_s)
        answered.append(number if response.revision else None)
        return response

    async def work(number):
        async with kv.lock(name, ttl=600) if slots == 1 else kv.semaphore(name, slots, ttl=600):
            owners.append(number)
            await releases.acquire()

    monkeypatch.setattr(WatchPool, "wait", noted_wait)
    async with asyncio.timeout(WAIT_S), raftkv.aio.connect(node, timeout=WAIT_S) as kv, asyncio.TaskGroup() as tasks:
        for number in range(5):
            tasks.create_task(work(number))
            await eventually(lambda number=number: number in owners + asked)
        for count in range(slots, slots + 5):
            expected = list(range(min(count, 5)))
            await eventually(lambda expected=expected: owners == expected)
            assert answered == [one for one in expected[slots:] if not (uses_watch and one == 3)]
            releases.release()
