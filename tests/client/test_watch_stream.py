"""Many watches on one stream: each has what it would have alone.

The fixture `endpoint` runs a test on raftkv and on etcd. `node` is the address of a one-node cluster. `store` is a
`FakeStore`, a gRPC server in this process, whose calls wait while its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

import raftkv
from raftkv.client.watches import watch_stream, watch_task
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths
from tests.client.fakes import FakeStore
from tests.client.limited_streams import proxy_with_stream_limit
from tests.support import WAIT_S, eventually

NewStore = Callable[..., Awaitable[FakeStore]]


async def values(events: raftkv.AsyncWatch, wanted: int) -> list[int]:
    """The numbers that were put, once there are so many."""
    found: list[int] = []
    while len(found) < wanted:
        found += [int(event.text) for event in await events.next(timeout=WAIT_S)]
    return found


@pytest.mark.long
async def test_hundreds_of_watches_need_one_stream(store: FakeStore) -> None:
    async with proxy_with_stream_limit(store.address, 2) as proxy, raftkv.aio.connect(proxy.address) as kv:
        watches = [kv.watch(f"k{number}", revision=1) for number in range(300)]
        await asyncio.gather(*(events.__aenter__() for events in watches))

        assert (store.watching, store.watch_streams) == (300, 1)
        assert (proxy.open_max <= 2, proxy.connections) == (True, 1)


@pytest.mark.long
async def test_closing_a_watch_leaves_the_others_alone(endpoint: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        kept, closed = kv.watch("kept"), kv.watch("closed")
        await kept.__aenter__()
        await closed.__aenter__()
        await closed.close()

        await kv.put("kept", "1")

        assert await values(kept, 1) == [1]


@pytest.mark.long
async def test_a_refused_watch_leaves_the_others_alone(endpoint: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        revision = (await kv.put("kept", "0")).revision
        await kv.put("kept", "0")
        kept, compacted, empty = kv.watch("kept"), kv.watch("a", revision=revision - 1), kv.watch("b", "a")
        await kept.__aenter__()
        await kv.compact(revision)

        with pytest.raises(raftkv.Compacted):
            await compacted.next(timeout=WAIT_S)
        with pytest.raises(raftkv.RaftkvError):
            await empty.next(timeout=1)
        await kv.put("kept", "1")

        assert await values(kept, 1) == [1]


@pytest.mark.long
async def test_a_watch_that_is_not_read_holds_up_no_other(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """And has everything, once and in order, when it is read."""
    monkeypatch.setattr(watch_task, "BUFFER_BYTES_MAX", 200_000)
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv, kv.watch("slow") as slow, kv.watch("quick") as quick:
        for number in range(1_000):
            await kv.put("slow", str(number))
        await kv.put("quick", "1")
        assert await values(quick, 1) == [1]

        found = [int(event.text) for batch in slow._buffered() for event in batch]
        assert len(found) < 500, "the server keeps the rest"
        found += await values(slow, 1_000 - len(found))

    assert found == list(range(1_000))


@pytest.mark.long
async def test_each_watch_that_asks_for_progress_is_answered(endpoint: str) -> None:
    """Servers answer for all watches of a stream together, and not before the last of them has begun."""
    async with raftkv.aio.connect(endpoint) as kv:
        future = kv.watch("k", revision=1_000_000)
        await future.__aenter__()
        watches = [kv.watch(f"quiet/{number}", progress=True) for number in range(5)]
        for events in watches:
            await events.__aenter__()
            revision = (await kv.put("noise", "")).revision
            await events.request_progress()

            batch = await events.next(timeout=WAIT_S)
            assert (len(batch), batch.revision >= revision) == (0, True)


@pytest.mark.long
async def test_only_who_asks_for_progress_is_told(endpoint: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        curious, patient = kv.watch("a", progress=True), kv.watch("b", progress=True)
        await curious.__aenter__()
        await patient.__aenter__()
        await curious.request_progress()
        await curious.next(timeout=WAIT_S)

        with pytest.raises(raftkv.DeadlineExceeded):
            await patient.next(timeout=0.1)


async def test_a_progress_request_survives_the_server_that_had_it(
    new_store: NewStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_stream, "PROGRESS_S", 1_000.0)
    first, second = await new_store(), await new_store()
    async with raftkv.aio.connect([first.address, second.address]) as kv:
        events = kv.watch("k", revision=1, progress=True)
        await events.__aenter__()
        first.may_proceed.clear()
        await events.request_progress()
        await first.stop()

        assert len(await events.next(timeout=WAIT_S)) == 0
        assert second.watching == 1


@pytest.mark.long
async def test_watches_continue_together_when_their_server_fails(new_store: NewStore) -> None:
    first, second = await new_store(), await new_store()
    async with raftkv.aio.connect([first.address, second.address]) as kv:
        watches = [kv.watch(f"k{number}", revision=1) for number in range(100)]
        await asyncio.gather(*(events.__aenter__() for events in watches))
        await first.stop()

        await eventually(lambda: (second.watching, second.watch_streams) == (100, 1))


@pytest.mark.long
async def test_a_watch_that_is_replayed_does_not_hold_up_a_quiet_one(node: str) -> None:
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv, kv.watch("quiet") as quiet:
        first = (await kv.put("long", "0")).revision
        await asyncio.gather(*(kv.put("long", str(number) + " " * 1_500) for number in range(1, 5_000)))
        async with kv.watch("long", revision=first) as replayed:
            before = await values(replayed, 1)
            with Caller([node], Timeouts(call_s=WAIT_S, dial_s=WAIT_S)) as caller:
                # These calls block the event loop, so flow control holds the replay back until the put is applied.
                caller.call(paths.PUT, key=b"quiet", value=b"1")
                caller.call(paths.RANGE, key=b"quiet")
            assert await values(quiet, 1) == [1]
            before += [int(event.text) for batch in replayed._buffered() for event in batch]
            rest = await values(replayed, 5_000 - len(before))

    assert sorted(before + rest) == list(range(5_000))
    assert rest, "the quiet watch waited for the whole replay"


@pytest.mark.long
async def test_a_new_watch_gets_a_new_login_and_the_others_keep_their_stream(store: FakeStore) -> None:
    """etcd refuses watches on a stream whose login has expired, and serves the older ones."""
    async with raftkv.aio.connect(store.address, user="me", password="secret") as kv:
        older, newer = kv.watch("a", revision=1), kv.watch("b", revision=1)
        await older.__aenter__()
        store.expired_tokens.add("token 1")
        await newer.__aenter__()

        assert (store.watching, store.watch_streams, store.watches_created) == (2, 2, 2)
