"""How many round trips a request takes on three real nodes, in virtual time."""

import asyncio
import random
import selectors

import pytest

from raftkv.node import NodeConfig
from tests.node.support import cluster

ROUND_TRIP_S = 0.02


class SkippingSelector(selectors.SelectSelector):
    now = 0.0

    def select(self, timeout=None):
        self.now += max(timeout or 0, 1e-7)
        return super().select(0)


async def round_trips(path, rate):
    """Return the sorted times of gets at any member, and of puts at the leader."""
    loop, rng, gets, puts = asyncio.get_running_loop(), random.Random(0), [], []

    async def timed(call, times):
        began = loop.time()
        await call
        times.append((loop.time() - began) / ROUND_TRIP_S)

    async with cluster(path, config=NodeConfig()) as members, asyncio.TaskGroup() as calls:
        network, deliver = members[1].network, members[1].network.deliver
        network.deliver = lambda *sent: loop.call_later(ROUND_TRIP_S / 2, deliver, *sent)
        await asyncio.gather(members[1].put(b"k"), *(one.read(b"k") for one in members.values()))
        for _ in range(600):
            await asyncio.sleep(rng.expovariate(rate))
            if rng.random() < 0.3:
                calls.create_task(timed(members[1].put(b"k"), puts))
            else:
                calls.create_task(timed(members[rng.randint(1, 3)].read(b"k"), gets))
    return sorted(gets), sorted(puts)


@pytest.mark.long
@pytest.mark.parametrize("rate", [200, 600])
def test_a_get_and_a_put_at_the_leader_take_one_round_trip(tmp_path, rate):
    selector = SkippingSelector()
    loop = asyncio.SelectorEventLoop(selector)
    loop.time = lambda: selector.now

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        gets, puts = runner.run(round_trips(tmp_path, rate))

    assert gets[len(gets) * 99 // 100] < 1.1
    assert puts[len(puts) * 99 // 100] < 1.1
