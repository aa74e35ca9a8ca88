"""Seeded orders in which members and their clones start, crash and are cut off. No clone can reach its own original.

A *clone* is a second process that runs with a copy of a member's data. `simulate` runs a test on a simulated cluster,
in virtual time.
"""

from __future__ import annotations

import asyncio
import random

import pytest

from raftkv.transport.clones import MOVED_AFTER_S
from tests.history.scripts import THREE, by_id, simulate, until
from tests.sim.infrastructure.cluster import Cluster, Layout
from tests.sim.infrastructure.episodes import write
from tests.sim.infrastructure.host import Host

pytestmark = pytest.mark.long

LONG_S = MOVED_AFTER_S + 5


@pytest.fixture(autouse=True)
def only_peers_find_clones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.startup.own_address.ask_who_runs", lambda *_: asyncio.sleep(0))


def some(rng: random.Random, hosts: list[Host]) -> list[Host]:
    return rng.sample(hosts, rng.randint(1, len(hosts)))


async def restart(rng: random.Random, hosts: list[Host], down_s: float) -> None:
    for host in hosts:
        host.crash(is_silent=rng.random() < 0.3)
    await asyncio.sleep(down_s)
    for host in hosts:
        await asyncio.sleep(rng.choice((0.0, 0.01, 0.3)))
        host.start()


async def end_clones(cluster: Cluster) -> None:
    for clone in cluster.clones:
        clone.crash()
    await cluster.heal("the end of the clones")


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(3))
def test_clones_that_have_run_beside_their_members_never_displace_them(seed: int) -> None:
    rng = random.Random(seed)

    async def script(cluster: Cluster) -> None:
        clones = [cluster.clone(host) for host in some(rng, cluster.hosts)]
        cluster.is_writing = rng.random() < 0.5
        await restart(rng, some(rng, cluster.hosts + clones), rng.random())
        await asyncio.sleep(LONG_S)
        for _ in range(3):
            hosts, down_s = some(rng, cluster.hosts + clones), rng.choice((0.0, 2.0, LONG_S))
            if rng.random() < 0.3:
                cluster.cut(*hosts)
                await asyncio.sleep(down_s)
                cluster.cut()
            else:
                await restart(rng, some(rng, cluster.hosts + clones), 0.0)
                await restart(rng, hosts, down_s)
            await asyncio.sleep(rng.random())
        await cluster.heal("the faults, while the clones run")
        await end_clones(cluster)
        assert not cluster.leader().node.removed

    simulate(script, rng.choice((THREE, THREE, Layout(5, 5))), seed)


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(2))
def test_older_copies_that_start_while_their_members_are_away_do_not_displace_them(seed: int) -> None:
    rng = random.Random(seed)

    async def script(cluster: Cluster) -> None:
        originals = rng.sample(cluster.hosts, rng.randint(1, 2))
        for host in originals:
            cluster.clone(host).crash()
        await write(cluster, cluster.leader())
        await asyncio.sleep(2)
        cluster.cut(*originals)
        await restart(rng, cluster.clones, rng.uniform(0, 6))
        await asyncio.sleep(2 * LONG_S)
        cluster.cut()
        await end_clones(cluster)
        assert not cluster.leader().node.removed

    simulate(script, seed=seed)


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(2))
def test_a_moved_member_serves_and_its_old_host_can_return_without_a_command(seed: int) -> None:
    rng = random.Random(seed)

    async def script(cluster: Cluster) -> None:
        original, *others = by_id(cluster)
        original.crash(is_silent=rng.random() < 0.5)
        moved = cluster.clone(original)
        for _ in range(2):
            await restart(rng, some(rng, [moved, *others]), rng.random())
            await until(lambda: moved.node and moved.node.raft.leader)
            await write(cluster, moved)
        original.start()
        await asyncio.sleep(rng.choice((0.0, LONG_S)))
        await end_clones(cluster)

    simulate(script, seed=seed)
