"""Calls that wait for a lock or a semaphore at a node.

The queue of a lock has a key for its holder and for each waiter. A *reader* holds a lock in shared mode.
"""

import asyncio
from types import SimpleNamespace

import pytest

from raftkv.errors import InvalidArgument, ResourceExhausted, Unavailable
from raftkv.pb import store_pb2
from raftkv.server.queues import lock_waiters
from tests.server.gates import anonymous_context
from tests.server.queues.test_queue_view import PREFIX, Queue, run_pending_callbacks
from tests.support import WAIT_S


@pytest.fixture
async def queue(monkeypatch):
    queue = Queue(1, 2, 3, 4)
    monkeypatch.setattr(lock_waiters, "InnerWatch", lambda _service, _context, request, **_: queue.watch(request))
    service = lock_waiters.LockWaiters(SimpleNamespace(contenders=lambda *_: queue.read()), None)

    def wait(member, slots=1, **fields):
        request = store_pb2.WaitForTurnRequest(
            prefix=PREFIX, lease=member, create_revision=member, slots=slots, **fields
        )
        return asyncio.create_task(asyncio.wait_for(service.wait(request, anonymous_context(WAIT_S)), WAIT_S))

    queue.wait = wait
    yield queue
    queue.changes.put_nowait(Unavailable("stopped"))
    await run_pending_callbacks()


async def test_waiters_beyond_the_limit_are_refused_until_one_leaves(queue, monkeypatch):
    monkeypatch.setattr(lock_waiters, "WAITERS_MAX", 1)
    first = queue.wait(2)

    with pytest.raises(ResourceExhausted, match="too many waiters"):
        await queue.wait(3)
    first.cancel()
    await run_pending_callbacks()

    assert (await queue.wait(1)).revision == 100


@pytest.mark.parametrize(("linger_s", "watches"), [(0, 2), (600, 1)])
async def test_a_queue_is_watched_for_a_while_after_its_last_waiter(queue, monkeypatch, linger_s, watches):
    monkeypatch.setattr(lock_waiters, "LINGER_S", linger_s)
    for _ in range(2):
        await queue.wait(1)
        await run_pending_callbacks()

    assert len(queue.watches) == watches


async def test_a_waiter_gets_the_error_that_ends_the_watch(queue):
    queue.changes.put_nowait(Unavailable("no leader"))

    with pytest.raises(Unavailable, match="no leader"):
        await queue.wait(2)


@pytest.mark.parametrize(("slots", "is_reader"), [(0, False), (1, True)])
async def test_a_waiter_must_either_name_slots_or_be_a_reader(queue, slots, is_reader):
    with pytest.raises(InvalidArgument, match="at least 1"):
        await queue.wait(1, slots, is_reader=is_reader)
