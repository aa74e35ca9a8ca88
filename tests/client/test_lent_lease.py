"""Locks on a lease that outlives them: their keys do not expire with the lock, so each owner must delete its own.

The program passes such a lease to the lock. `FakeQueue` fakes the store, with the keys of the lock's waiters.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

import raftkv
from raftkv.client.coordination.leasing import LeaseKeeper
from raftkv.client.coordination.locking import LockContender
from raftkv.client.operation import Operation
from tests.client.fakes import FakeQueue
from tests.support import eventually


@pytest.fixture
async def queue() -> AsyncIterator[FakeQueue]:
    queue = FakeQueue()
    yield queue
    await queue.stop()


@pytest.fixture
async def lease(queue: FakeQueue) -> LeaseKeeper:
    return await queue.lease()


@pytest.fixture
def lock(queue: FakeQueue, lease: LeaseKeeper, monkeypatch: pytest.MonkeyPatch) -> LockContender:
    monkeypatch.setattr("raftkv.client.coordination.contender.RELEASE_S", 0.1)
    return LockContender(queue.engine_provider, "n", 10, timeout=0.1, wait=None, lease=lease)


async def test_cancelling_an_acquire_deletes_its_key_on_a_shared_lease(queue: FakeQueue, lock: LockContender) -> None:
    """A key that is left in the queue blocks the lock for as long as its lease lives."""
    await lock.acquire()
    await lock.release()
    queue.may_proceed.clear()
    before = queue.arrived
    acquiring = asyncio.create_task(lock.acquire())
    await eventually(lambda: queue.arrived > before)

    acquiring.cancel()
    queue.may_proceed.set()
    with pytest.raises(asyncio.CancelledError):
        await acquiring

    await eventually(lambda: queue.answered == queue.arrived)
    assert queue.keys == {}


async def test_a_forked_child_does_not_release_the_lock_of_its_parent(
    queue: FakeQueue, lease: LeaseKeeper, lock: LockContender
) -> None:
    """A forked child has a copy of the lock object, but the parent still holds the lock."""
    await lock.acquire()
    held = dict(queue.keys)
    lease.after_fork_in_child()

    with pytest.raises(raftkv.LeaseLost):
        await lock.end(is_quiet=False)
    await lock.release()

    assert queue.keys == held != {}


@pytest.mark.long
async def test_a_failed_release_raises_and_can_be_repeated(queue: FakeQueue, lock: LockContender) -> None:
    await lock.acquire()
    queue.refusals["txn"] = raftkv.Unavailable("etcdserver: no leader")
    for _ in range(2):
        with pytest.raises(raftkv.Unavailable):
            await lock.release()
        assert not lock.is_held
    assert queue.keys

    queue.refusals.clear()
    await lock.release()

    assert queue.keys == {}


@pytest.mark.long
async def test_a_with_block_raises_if_its_lock_cannot_be_released(queue: FakeQueue, lock: LockContender) -> None:
    with pytest.raises(raftkv.Unavailable):
        async with lock:
            queue.refusals["txn"] = raftkv.Unavailable("etcdserver: no leader")
    with pytest.raises(raftkv.Unavailable):  # The old key must be deleted before a new one enters the queue.
        await lock.acquire()
    (old,) = queue.keys.values()

    queue.refusals.clear()
    async with lock:
        (new,) = queue.keys.values()

    assert new > old
    assert queue.keys == {}


@pytest.mark.long
async def test_an_exception_in_a_with_block_is_not_replaced_by_a_failed_release(
    queue: FakeQueue, lock: LockContender
) -> None:
    async def fail() -> None:
        async with lock:
            queue.refusals["txn"] = raftkv.Unavailable("etcdserver: no leader")
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await fail()

    queue.refusals.clear()
    await lock.release()
    assert queue.keys == {}


async def test_an_acquire_ended_by_the_server_deletes_its_key(queue: FakeQueue, lock: LockContender) -> None:
    queue.refusals["range"] = raftkv.Cancelled("the server ended the watch")
    with pytest.raises(raftkv.Cancelled):
        await lock.acquire()

    assert queue.keys == {}


@pytest.mark.long
async def test_a_waiting_lock_keeps_its_place_in_the_queue_on_the_next_event_loop(
    queue: FakeQueue, lock: LockContender
) -> None:
    """asyncio cancels the tasks that still run when a loop ends. This must not count as giving up the place in the
    queue.
    """
    queue.may_proceed.clear()
    before = queue.arrived
    acquiring = asyncio.create_task(lock.acquire())
    await eventually(lambda: queue.arrived > before)
    queue.is_closed = True
    acquiring.cancel()
    queue.may_proceed.set()
    with pytest.raises(asyncio.CancelledError):
        await acquiring
    await eventually(lambda: queue.answered == queue.arrived)
    place = dict(queue.keys)

    queue.is_closed = False
    await lock.acquire()

    assert queue.keys == place != {}
    await lock.release()


@pytest.mark.long
async def test_a_lock_whose_release_is_repeated_was_not_lost(queue: FakeQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    perform = queue.perform

    async def lose_first_response(operation: Operation[Any], timeout: float) -> Any:
        await perform(operation, timeout)
        monkeypatch.setattr(queue, "perform", perform)
        raise raftkv.Unavailable("the connection broke", outcome=raftkv.Outcome.UNKNOWN)

    async with LockContender(queue.engine_provider, "n", 10, timeout=1, wait=None):
        monkeypatch.setattr(queue, "perform", lose_first_response)

    assert queue.keys == {}


@pytest.mark.long
async def test_locks_that_start_the_same_lease_at_once_share_it(queue: FakeQueue) -> None:
    """A second lease would be renewed until the client is closed, and its lock would never become free."""
    lease = LeaseKeeper(queue.engine_provider, 1000, timeout=1)
    locks = [LockContender(queue.engine_provider, name, 10, timeout=1, wait=None, lease=lease) for name in ("a", "b")]
    queue.may_proceed.clear()
    acquiring = [asyncio.create_task(lock.acquire()) for lock in locks]
    await eventually(lambda: queue.arrived > 0)
    await asyncio.sleep(0)
    granting = queue.arrived

    queue.may_proceed.set()
    await asyncio.gather(*acquiring)

    assert granting == 1
    assert sorted(queue.keys) == [b"a/%x" % lease.id, b"b/%x" % lease.id]


async def test_a_callback_that_raises_does_not_hide_the_loss_of_a_lease(queue: FakeQueue) -> None:
    """The client must also tell everybody else who relies on the lease."""

    def fail(_: object) -> None:
        raise ZeroDivisionError

    told: list[raftkv.aio.AsyncLock] = []
    kv = raftkv.aio.connect("127.0.0.1:1")
    kv._sender.engine_provider = queue.engine_provider
    lease = await kv.lease(1000)
    for name in "abcd":
        await kv.lock(name, lease=lease, on_lost=told.append if name in "ab" else fail).acquire()

    lease._inner.validity.end("it expired", is_lost=True)

    await eventually(lambda: len(told) == 2)
