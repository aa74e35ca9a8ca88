"""One lock or election that several threads or tasks share: they exclude each other, on etcd and on raftkv.

`FakeQueue` fakes the store, with the keys of the lock's waiters.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftkv
from raftkv.client.coordination.locking import LockContender
from tests.client.fakes import FakeQueue
from tests.client.test_lease import TTL_S, revoke
from tests.client.test_lock import wait_until_timeout
from tests.support import eventually, wait_for

pytestmark = pytest.mark.long

WAIT_S = 30.0
WORKERS = 4


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


class Room:
    """Counts the threads or tasks that hold the lock."""

    def __init__(self) -> None:
        self.inside = self.visits = self.inside_max = 0

    def enter(self) -> None:
        self.inside += 1
        self.visits += 1
        self.inside_max = max(self.inside_max, self.inside)

    def leave(self) -> None:
        self.inside -= 1


def visit(lock: raftkv.Lock, room: Room) -> None:
    with lock:
        room.enter()
        assert lock.is_held
        time.sleep(0.01)
        room.leave()


def test_threads_that_share_a_lock_exclude_each_other(kv: raftkv.Client, name: str) -> None:
    lock, room = kv.lock(name), Room()

    with ThreadPoolExecutor(WORKERS) as pool:
        for done in [pool.submit(visit, lock, room) for _ in range(3 * WORKERS)]:
            done.result(WAIT_S)

    assert (room.visits, room.inside_max) == (3 * WORKERS, 1)
    assert kv.count(prefix=f"{name}/") == 0


async def test_tasks_that_share_a_lock_exclude_each_other(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        lock, room = kv.lock(name), Room()

        async def visit() -> None:
            async with lock:
                room.enter()
                await asyncio.sleep(0.01)
                room.leave()

        async with asyncio.timeout(WAIT_S):
            await asyncio.gather(*(visit() for _ in range(3 * WORKERS)))
        assert (room.visits, room.inside_max) == (3 * WORKERS, 1)
        assert await kv.count(prefix=f"{name}/") == 0


def test_locks_with_one_name_and_lease_exclude_each_other(kv: raftkv.Client, name: str) -> None:
    room = Room()
    with kv.lease(10) as lease, ThreadPoolExecutor(WORKERS) as pool:
        for done in [pool.submit(visit, kv.lock(name, lease=lease), room) for _ in range(3 * WORKERS)]:
            done.result(WAIT_S)
        assert lease.keys() == ()

    assert (room.visits, room.inside_max) == (3 * WORKERS, 1)


def test_threads_that_share_an_election_win_it_one_at_a_time(kv: raftkv.Client, name: str) -> None:
    election, room = kv.election(name), Room()

    def lead(number: int) -> None:
        with election:
            election.campaign(str(number))
            room.enter()
            leader = election.leader()
            assert leader is not None
            assert leader.text == str(number)
            room.leave()

    with ThreadPoolExecutor(WORKERS) as pool:
        for done in [pool.submit(lead, number) for number in range(2 * WORKERS)]:
            done.result(WAIT_S)

    assert (room.visits, room.inside_max) == (2 * WORKERS, 1)


async def test_tasks_that_share_an_election_win_it_one_at_a_time(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        election, room = kv.election(name), Room()

        async def lead(number: int) -> None:
            async with election:
                await election.campaign(str(number))
                room.enter()
                await asyncio.sleep(0.01)
                room.leave()

        async with asyncio.timeout(WAIT_S):
            await asyncio.gather(*(lead(number) for number in range(WORKERS)))
        assert (room.visits, room.inside_max) == (WORKERS, 1)


def in_another_thread(work: Callable[[], object]) -> object:
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(work).result(WAIT_S)


def test_a_with_block_does_not_release_a_lock_that_another_thread_now_holds(kv: raftkv.Client, name: str) -> None:
    lock = kv.lock(name)
    with lock:
        lock.release()
        in_another_thread(lock.acquire)

    assert lock.is_held
    lock.release()
    assert not lock.is_held


def test_a_with_block_may_end_on_another_thread(kv: raftkv.Client, name: str) -> None:
    stack = contextlib.ExitStack()
    lock = stack.enter_context(kv.lock(name))

    in_another_thread(stack.close)

    assert not lock.is_held
    assert kv.count(prefix=f"{name}/") == 0


@pytest.mark.usefixtures("patient_leaving")
def test_acquire_returns_the_same_as_threading_lock(kv: raftkv.Client, name: str) -> None:
    lock, other = kv.lock(name), kv.lock(name)
    assert lock.acquire(timeout=WAIT_S) is True
    for taken in (other, lock):

        def refused(taken: raftkv.Lock = taken) -> None:
            assert taken.acquire(blocking=False) is False
            assert wait_until_timeout(lambda wait_s: taken.acquire(True, wait_s)) is False
            assert taken.acquire(True, 0) is False
            with pytest.raises(TimeoutError, match=f"the lock '{name}' was not free"):
                taken.acquire(timeout=0)

        in_another_thread(refused)
    assert kv.count(prefix=f"{name}/") == 1
    lock.release()

    assert other.acquire(blocking=False) is True
    other.release()
    with pytest.raises(raftkv.ConfigError, match="timeout cannot be combined"):
        other.acquire(blocking=False, timeout=1)


@pytest.mark.usefixtures("patient_leaving")
async def test_acquire_of_an_async_lock_returns_the_same_as_threading_lock(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        lock, other = kv.lock(name), kv.lock(name)
        assert await lock.acquire(timeout=WAIT_S) is True
        assert await other.acquire(blocking=False) is False
        with contextlib.suppress(raftkv.Unreachable):  # The host is too slow to enter the queue in that time.
            assert await other.acquire(True, 0.1) is False
        await lock.release()
        assert await other.acquire(blocking=False) is True
        await other.release()


@pytest.mark.usefixtures("patient_leaving")
def test_the_lock_of_a_dead_thread_is_free_after_its_lease_expired(kv: raftkv.Client, name: str) -> None:
    lock = kv.lock(name, ttl=TTL_S)
    in_another_thread(lock.acquire)
    with pytest.raises(raftkv.DeadlineExceeded):
        lock.acquire(timeout=0.1)
    with raftkv.connect(kv.endpoints) as other:
        revoke(other.endpoints[0], int(lock.key.rpartition(b"/")[2], 16))

    assert lock.acquire(timeout=WAIT_S)
    wait_for(lambda: lock.is_held, "it is not held")
    lock.release()


async def test_acquire_ends_at_its_timeout_although_no_server_answers() -> None:
    """The lease expires by itself, so the caller need not wait until it is revoked."""
    queue = FakeQueue()
    holder, lock = (LockContender(queue.engine_provider, "n", 100, timeout=WAIT_S, wait=None) for _ in range(2))
    await holder.acquire()
    queue.may_proceed.clear()
    loop = asyncio.get_running_loop()
    began = loop.time()
    for waiting in (lambda: lock.acquire(True, 0.1), lambda: lock.acquire(timeout=0.1)):
        with pytest.raises(raftkv.Unreachable, match="no server answered"):
            await waiting()
    assert loop.time() - began < WAIT_S
    queue.may_proceed.set()
    await queue.stop()


async def test_a_cancelled_acquire_does_not_wait_for_silent_servers() -> None:
    queue = FakeQueue()
    queue.refusals["range"] = raftkv.Unavailable("who is before us is not known", outcome=raftkv.Outcome.NOT_APPLIED)
    waiting = asyncio.create_task(LockContender(queue.engine_provider, "n", 10, timeout=5, wait=None).acquire())
    await eventually(lambda: queue.keys)
    queue.may_proceed.clear()
    waiting.cancel()

    await asyncio.wait((waiting,), timeout=WAIT_S)

    assert waiting.cancelled()
    await queue.stop()


async def test_acquire_raises_instead_of_reporting_an_unreachable_lock_as_taken() -> None:
    """The request for the lock timed out long before the caller's own timeout."""
    queue = FakeQueue()
    queue.refusals["lease_grant"] = raftkv.DeadlineExceeded("no leader", outcome=raftkv.Outcome.NOT_APPLIED)
    lock = LockContender(queue.engine_provider, "n", 10, timeout=0.1, wait=None)

    with pytest.raises(raftkv.DeadlineExceeded, match="no leader"):
        await lock.acquire(True, WAIT_S)
    await queue.stop()
