"""The leader confirms reads with its near followers.

`tests.sim.minority` describes this tier of the simulator (`tests.sim`).
"""

import asyncio

import pytest

from raftkv.pb import paths
from tests.sim.minority.test_placement import play

pytestmark = pytest.mark.long


@pytest.mark.parametrize("distances_ms", [(2, 30, 2), (2, 2, 30)])
def test_a_lone_read_at_the_leader_does_not_wait_for_the_distant_follower(distances_ms):
    async def script(scene):
        await asyncio.sleep(5)
        for _ in range(10):
            await asyncio.sleep(0.23)
            began = scene.network.time()
            await scene.clients.ask(scene.hosts["n1"], paths.RANGE, key=b"k")
            assert scene.network.time() - began < 0.015

    play(script, distances_ms=distances_ms)
