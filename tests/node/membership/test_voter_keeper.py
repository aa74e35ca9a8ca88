"""The leader enlarges the quorum only directly after an answer of the learner.

Its *probation* is the time for which a learner that has returned must answer without interruption. A `Group` (made by
`cluster`) has Raft cores without I/O, whose messages and ticks the test controls.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

from raftkv.node.health.lags import Lags
from raftkv.node.membership.voter_keeper import VoterKeeper
from raftkv.pb.settings_pb2 import ClusterSettings
from tests.node.support import peer_table_after
from tests.raft.cluster import cluster, voters
from tests.support import eventually

LOOKS_BEYOND_PROBATION = 20


class Pair:
    """The only voter n1 and the learner n2, which answers only when the test lets the group tick."""

    def __init__(self) -> None:
        self.group = cluster(2, membership=voters(1, learners=[2])).elect(1).tick(20)
        self.promoted: set[int] = set()
        self._look_count = 0

    def connected(self) -> Collection[int]:
        self._look_count += 1
        return self.group.up

    async def exchange(self, promoted: Collection[int], demoted: Collection[int], *, timeout_s: float) -> None:
        self.promoted.update(promoted)

    async def looked_often(self) -> None:
        enough = self._look_count + LOOKS_BEYOND_PROBATION
        await eventually(lambda: self._look_count >= enough)


@asynccontextmanager
async def pair_after_the_probation() -> AsyncIterator[Pair]:
    pair: Any = Pair()
    stopped, flight = asyncio.get_running_loop().create_future(), SimpleNamespace(note=lambda kind, **fields: None)
    node: Any = SimpleNamespace(
        raft=pair.group[1],
        load=SimpleNamespace(lags=Lags(pair.group[1], peer_table_after(), 0)),
        stopped=stopped,
        name_of=str,
        flight=flight,
    )
    settings = ClusterSettings(voters=2)
    keeper = VoterKeeper(
        node, pair, settings=lambda: settings, connected=pair.connected, zones=dict, poll_interval_s=0.001
    )
    running = asyncio.create_task(keeper.run())
    try:
        await pair.looked_often()
        yield pair
    finally:
        stopped.set_result(None)
        await running


async def test_the_second_voter_is_promoted_only_after_its_next_answer() -> None:
    async with pair_after_the_probation() as pair:
        assert not pair.promoted

        pair.group.tick(20)

        await eventually(lambda: pair.promoted == {2})


async def test_a_learner_that_hangs_at_the_end_of_its_probation_is_not_promoted() -> None:
    async with pair_after_the_probation() as pair:
        pair.group.isolate(2).tick(100)
        await pair.looked_often()

        assert not pair.promoted
