"""Watches and `observe` that are cancelled, closed or started at unfavourable moments.

`store` is a `FakeStore`, a gRPC server in this process, whose calls wait while its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

import raftkv
from raftkv import Limits
from tests.client.fakes import FakeStore
from tests.support import WAIT_S, eventually

pytestmark = pytest.mark.usefixtures("transport")
NewStore = Callable[..., Awaitable[FakeStore]]


@pytest.mark.long
async def test_cancelling_the_start_of_a_watch_ends_it(store: FakeStore) -> None:
    """A watch that nobody can close would run as long as the client."""
    store.may_proceed.clear()
    async with raftkv.aio.connect(store.address) as kv:
        entering = asyncio.create_task(kv.watch("k", revision=1).__aenter__())
        await eventually(lambda: store.watching == 1)
        entering.cancel()
        with pytest.raises(asyncio.CancelledError):
            await entering

        await eventually(lambda: store.watching == 0)


@pytest.mark.long
async def test_waiting_for_a_watch_ends_at_the_timeout_and_the_watch_continues(store: FakeStore) -> None:
    store.may_proceed.clear()
    async with raftkv.aio.connect(store.address) as kv:
        events = kv.watch("k", revision=1)
        for _ in range(2):
            with pytest.raises(raftkv.DeadlineExceeded, match=r"no event within 0.05 s: the watch was not created"):
                await events.next(timeout=0.05)
        await eventually(lambda: store.watching == 1)

        store.may_proceed.set()
        await events.__aenter__()
        with pytest.raises(raftkv.DeadlineExceeded, match=r"no event within 0.05 s$"):
            await events.next(timeout=0.05)


@pytest.mark.long
async def test_a_watch_that_timed_out_while_starting_still_starts_later(store: FakeStore) -> None:
    store.may_proceed.clear()
    async with raftkv.aio.connect(store.address) as kv:
        events = kv.watch("k", timeout=0.1)
        for _ in range(2):
            with pytest.raises(raftkv.DeadlineExceeded, match="the watch was not created"):
                await events.next()

        store.may_proceed.set()
        await eventually(lambda: events.revision == 1)


@pytest.mark.long
async def test_a_new_watch_avoids_a_server_that_does_not_answer_other_calls(new_store: NewStore) -> None:
    silent, other = await new_store(), await new_store()
    limits = Limits(stall_s=0.1)
    async with raftkv.aio.connect([silent.address, other.address], limits=limits) as kv:
        async with kv.watch("k"):
            if not silent.watching:  # The machine is busy, and the first server was too slow.
                silent, other = other, silent
        silent.may_proceed.clear()
        await kv.get("k")

        async with kv.watch("k"):
            assert other.watching == 1


@pytest.mark.long
@pytest.mark.parametrize("is_asking", [True, False], ids=["while it asks", "while it watches"])
async def test_closing_observe_ends_its_iteration(store: FakeStore, is_asking: bool) -> None:
    async def hear(leaders: raftkv.client.AsyncObservation) -> list[bytes]:
        return [leader.key async for leader in leaders]

    if is_asking:
        store.may_proceed.clear()
    async with raftkv.aio.connect(store.address) as kv:
        leaders = kv.election("n").observe()
        hearing = asyncio.create_task(hear(leaders))
        await eventually(lambda: store.batches if is_asking else store.watching)
        await leaders.close()

        async with asyncio.timeout(WAIT_S):
            assert await hearing == []
        with pytest.raises(raftkv.Cancelled, match="the observation is closed"):
            await leaders.next()


@pytest.mark.long
@pytest.mark.parametrize("is_asking", [True, False], ids=["while it asks", "while it watches"])
async def test_observe_can_be_closed_from_another_thread(store: FakeStore, is_asking: bool) -> None:
    if is_asking:
        store.may_proceed.clear()
    with raftkv.connect(store.address) as kv:
        leaders = kv.election("n").observe()
        hearing = asyncio.create_task(asyncio.to_thread(list, leaders))
        await eventually(lambda: store.batches if is_asking else store.watching)
        await asyncio.to_thread(leaders.close)

        async with asyncio.timeout(WAIT_S):
            assert await hearing == []


@pytest.mark.long
async def test_closing_follow_ends_its_iteration_during_the_first_read(store: FakeStore) -> None:
    async def hear(changes: raftkv.client.AsyncFollow) -> int:
        return len([batch async for batch in changes])

    async with raftkv.aio.connect(store.address) as akv:
        with raftkv.connect(store.address) as kv:
            store.may_proceed.clear()
            async_changes, changes = akv.follow("k"), kv.follow("k")
            hearing = [
                asyncio.create_task(hear(async_changes)),
                asyncio.create_task(asyncio.to_thread(lambda: len(list(changes)))),
            ]
            await eventually(lambda: len(store.batches) == 2)
            await async_changes.close()
            await asyncio.to_thread(changes.close)
            store.may_proceed.set()

            async with asyncio.timeout(WAIT_S):
                assert await asyncio.gather(*hearing) == [1, 1]


@pytest.mark.long
async def test_waiting_for_follow_ends_at_the_timeout_without_reading_again(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address, timeout=WAIT_S) as akv:
        with raftkv.connect(store.address, timeout=WAIT_S) as kv:
            store.may_proceed.clear()
            async_changes, changes = akv.follow("k"), kv.follow("k")
            for _ in range(3):
                with pytest.raises(raftkv.DeadlineExceeded, match="not read within"):
                    await async_changes.next(timeout=0.05)
                with pytest.raises(raftkv.DeadlineExceeded, match="not read within"):
                    await asyncio.to_thread(changes.next, timeout=0.05)
            await eventually(lambda: len(store.batches) == 2)
            store.may_proceed.set()

            assert (await async_changes.next()).is_snapshot
            assert (await asyncio.to_thread(changes.next)).is_snapshot
            assert len(store.batches) == 2


@pytest.mark.long
async def test_a_garbage_collected_watch_ends(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address) as kv:
        for _ in range(5):
            events = kv.watch("k")
            await events.__aenter__()
            del events
        await eventually(lambda: store.watching == 0)


async def test_a_watch_ends_after_an_exception_in_its_task(store: FakeStore) -> None:
    async def fail(kv: raftkv.AsyncClient) -> None:
        events = kv.watch("k")
        await events.__aenter__()
        raise ZeroDivisionError

    async with raftkv.aio.connect(store.address) as kv:
        with pytest.raises(ZeroDivisionError):
            await fail(kv)
        await eventually(lambda: store.watching == 0)


@pytest.mark.long
async def test_a_garbage_collected_sync_watch_ends(store: FakeStore) -> None:
    def wait(kv: raftkv.Client) -> None:
        for _ in range(5):
            with pytest.raises(raftkv.DeadlineExceeded, match="no event"):
                kv.watch("k").next(timeout=0.2)

    with raftkv.connect(store.address) as kv:
        await asyncio.to_thread(wait, kv)
        await eventually(lambda: store.watching == 0)
        assert store.batches


@pytest.mark.long
async def test_a_watch_leaves_a_hung_server_without_other_calls(
    new_store: NewStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.client.watches.watch_pool.QUIET_S", 0.1)
    monkeypatch.setattr("raftkv.client.watches.watch_pool.LIFE_S", 0.2)
    stores = [await new_store(), await new_store()]
    async with raftkv.aio.connect([store.address for store in stores]) as kv, kv.watch("k"):
        await eventually(lambda: any(store.unary > 1 and store.watching for store in stores))
        silent, other = sorted(stores, key=lambda store: store.watching, reverse=True)
        silent.may_proceed.clear()

        await eventually(lambda: (silent.watching, other.watching) == (0, 1))
