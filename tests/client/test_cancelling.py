"""Tasks that are cancelled while they hold or wait for a lock, an election or a lease release it at once.

`node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import gc
import threading
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import pytest

import raftkv
import raftkv.aio
from tests.client.test_lease import wait_for_count

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]
WAIT_S = 30.0
TTL_S = 600


async def cancel_once(task: asyncio.Task[None]) -> None:
    task.cancel()


async def cancel_twice(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.sleep(0)
    task.cancel()


async def cancel_every_await(task: asyncio.Task[None]) -> None:
    """Cancel again at every await, as anyio does in a cancelled scope."""
    while not task.done():
        task.cancel()
        await asyncio.sleep(0)


Cancel = Callable[[asyncio.Task[None]], Awaitable[None]]
CANCELS = [cancel_once, cancel_twice, cancel_every_await]


@asynccontextmanager
async def held_lock(kv: raftkv.AsyncClient, name: str) -> AsyncIterator[None]:
    async with kv.lock(name, ttl=TTL_S):
        yield


@asynccontextmanager
async def held_office(kv: raftkv.AsyncClient, name: str) -> AsyncIterator[None]:
    async with kv.election(name, ttl=TTL_S) as election:
        await election.campaign("us")
        yield


@asynccontextmanager
async def held_lease(kv: raftkv.AsyncClient, name: str) -> AsyncIterator[None]:
    async with kv.lease(TTL_S) as lease:
        await kv.put(f"{name}/key", "", lease=lease)
        yield


@asynccontextmanager
async def held_lock_on_a_lease(kv: raftkv.AsyncClient, name: str) -> AsyncIterator[None]:
    lease = await kv.lease(TTL_S)
    async with kv.lock(name, lease=lease):
        yield


@asynccontextmanager
async def acquired_lock(kv: raftkv.AsyncClient, name: str) -> AsyncIterator[None]:
    lock = kv.lock(name, ttl=TTL_S)
    await lock.acquire()
    try:
        yield
    finally:
        await lock.release()


@asynccontextmanager
async def lock_of_a_client_that_ends_too(kv: raftkv.AsyncClient, name: str) -> AsyncIterator[None]:
    async with raftkv.aio.connect(kv.endpoints) as other, other.lock(name, ttl=TTL_S):
        yield


Hold = Callable[[raftkv.AsyncClient, str], AbstractAsyncContextManager[None]]
HOLDS = [held_lock, held_office, held_lease, held_lock_on_a_lease, acquired_lock, lock_of_a_client_that_ends_too]


@pytest.mark.parametrize("cancel", CANCELS)
@pytest.mark.parametrize("hold", HOLDS)
async def test_a_cancelled_task_releases_its_locks(node: str, hold: Hold, cancel: Cancel) -> None:
    name = uuid.uuid4().hex
    is_held = asyncio.Event()
    async with raftkv.aio.connect(node) as kv:

        async def work() -> None:
            async with hold(kv, name):
                is_held.set()
                await asyncio.sleep(WAIT_S)

        task = asyncio.create_task(work())
        await is_held.wait()
        await cancel(task)
        await asyncio.wait((task,), timeout=WAIT_S)

        assert task.cancelled()
        assert await kv.count(prefix=f"{name}/") == 0


@pytest.mark.parametrize("cancel", CANCELS)
async def test_a_task_cancelled_while_it_waits_for_a_lock_leaves_the_queue(node: str, cancel: Cancel) -> None:
    name = uuid.uuid4().hex
    async with raftkv.aio.connect(node) as kv, kv.lease(TTL_S) as lease, kv.lock(name):
        for lock in (kv.lock(name, ttl=TTL_S), kv.lock(name, lease=lease)):
            waiting = asyncio.create_task(lock.__aenter__())
            await wait_for_count(kv, f"{name}/", 2)
            await cancel(waiting)  # type: ignore[arg-type]
            await asyncio.wait((waiting,), timeout=WAIT_S)
            assert await kv.count(prefix=f"{name}/") == 1


def test_a_program_ended_by_cancellation_releases_its_locks(node: str) -> None:
    name = uuid.uuid4().hex

    async def hold(is_held: asyncio.Event) -> None:
        async with raftkv.aio.connect(node) as kv, kv.lock(name, ttl=TTL_S):
            is_held.set()
            await asyncio.sleep(WAIT_S)

    async def main() -> None:
        is_held = asyncio.Event()
        holding = asyncio.create_task(hold(is_held))
        await is_held.wait()
        await cancel_every_await(holding)

    asyncio.run(main())
    with raftkv.connect(node) as kv:
        assert kv.count(prefix=f"{name}/") == 0


class SlowFile:
    """Takes what is written, and tells of it."""

    def __init__(self) -> None:
        self.is_written = threading.Event()

    def write(self, data: bytes) -> None:
        self.is_written.set()


async def test_a_cancelled_snapshot_closes_its_connection(node: str, recwarn: pytest.WarningsRecorder) -> None:
    file = SlowFile()
    async with raftkv.aio.connect(node) as kv:
        saving = asyncio.create_task(kv.snapshot(file))
        await asyncio.to_thread(file.is_written.wait, WAIT_S)
        await cancel_every_await(saving)  # type: ignore[arg-type]

    del saving
    gc.collect()
    assert not [warning for warning in recwarn if warning.category is ResourceWarning]
