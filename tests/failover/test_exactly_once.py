"""raftkv's client during failovers: no write fails, and each is applied once."""

from __future__ import annotations

import asyncio

import pytest

import raftkv
from tests.failover.conftest import Start
from tests.failover.load import WAIT_S, nodes_agree

pytestmark = pytest.mark.long

WRITERS = 16


class Counters:
    """Writers with one key each. The version of a key must equal the number of its puts."""

    def __init__(self, kv: raftkv.AsyncClient) -> None:
        self.kv = kv
        self.puts = [0] * WRITERS
        self._is_over = False
        self._writing = [asyncio.create_task(self._write(number)) for number in range(WRITERS)]

    async def _write(self, number: int) -> None:
        while not self._is_over:
            await self.kv.put(f"counter/{number}", f"{self.puts[number]}", timeout=WAIT_S)
            self.puts[number] += 1

    async def more(self, count: int) -> None:
        """Wait until so many more puts have returned, or until a writer has failed."""
        wanted = sum(self.puts) + count
        while sum(self.puts) < wanted:
            done, _ = await asyncio.wait(self._writing, timeout=0.02, return_when=asyncio.FIRST_COMPLETED)
            for failed in done:
                failed.result()

    async def stop(self) -> list[int]:
        """Wait for all puts, and return the versions of the keys."""
        self._is_over = True
        await asyncio.gather(*self._writing)
        return [item.version async for item in self.kv.range(prefix="counter/", sort="create_revision")]


async def test_writes_retried_through_leader_kills_are_applied_exactly_once(start_cluster: Start) -> None:
    """Connections break with writes in progress, and the client cannot know which of them were applied. Sessions let it
    repeat them all.
    """
    cluster = await asyncio.to_thread(start_cluster)
    async with raftkv.aio.connect(list(cluster.endpoints.values())) as kv:
        counters = Counters(kv)
        for _ in range(3):
            await counters.more(300)
            leader = await asyncio.to_thread(cluster.wait_for_leader)
            await asyncio.to_thread(cluster.kill, leader)
            await counters.more(300)
            await asyncio.to_thread(cluster.start, [leader])

        versions = await counters.stop()

    assert sorted(versions) == sorted(counters.puts)
    await asyncio.to_thread(nodes_agree, cluster)
