"""Servers and proxies that limit the streams on a connection (RFC 9113, section 5.1.2).

`store` is a `FakeStore`, a gRPC server in this process, whose calls wait while its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

import raftkv
from raftkv.client.transport.channel import Channel
from tests.client.fakes import FakeStore
from tests.client.limited_streams import proxy_with_stream_limit
from tests.support import eventually

NewStore = Callable[..., Awaitable[FakeStore]]


@pytest.mark.long
@pytest.mark.parametrize("is_batching", [True, False], ids=["raftkv", "etcd"])
@pytest.mark.parametrize("limit", [1, 3])
async def test_calls_respect_the_servers_limit_of_streams(new_store: NewStore, limit: int, is_batching: bool) -> None:
    store = await new_store(batching=is_batching)
    async with proxy_with_stream_limit(store.address, limit) as proxy, raftkv.aio.connect(proxy.address) as kv:
        store.may_proceed.clear()
        calls = [asyncio.create_task(kv.put(f"k{number}", "v")) for number in range(20)]
        calls += [asyncio.create_task(kv.status()) for _ in range(20)]
        await eventually(lambda: proxy.connections > 1)
        store.may_proceed.set()
        await asyncio.gather(*calls)

    assert proxy.open_max <= limit
    assert len(store.data) == 20


@pytest.mark.long
async def test_a_server_that_allows_no_streams_is_an_error(store: FakeStore) -> None:
    async with proxy_with_stream_limit(store.address, 0) as proxy, raftkv.aio.connect(proxy.address, timeout=0.5) as kv:
        with pytest.raises(raftkv.DeadlineExceeded, match="limit of concurrent calls"):
            await kv.put("k", "v")

    assert proxy.opened == 0


async def test_an_ended_call_frees_its_stream(store: FakeStore) -> None:
    async with proxy_with_stream_limit(store.address, 1) as proxy:
        channel = await Channel.connect(proxy.address, None)
        call = channel.begin("/etcdserverpb.Watch/Watch")

        assert (channel.is_open, channel.has_room) == (True, False)
        call.cancel()
        assert channel.has_room
        await channel.close()
