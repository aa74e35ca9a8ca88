"""Pods get new addresses while DNS still has the old ones, which pods of another installation might have taken.

A *clone* is a second process that runs with a copy of a member's data. `simulate` runs a test on a simulated cluster,
in virtual time.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from raftkv.server.history_conflicts import LEADERLESS_MAX_S
from raftkv.transport import streams
from tests.history.scripts import PAIR, THREE, by_id, simulate
from tests.sim.infrastructure.episodes import write

pytestmark = pytest.mark.long


async def move(cluster, host, former_address="nowhere"):
    await host.stop()
    cluster.network.stale[host.address] = former_address
    urls = host.config.peer_urls
    host.config = replace(host.config, listen_peer_urls=("http://0.0.0.0:2380",), initial_advertise_peer_urls=urls)


@pytest.mark.rotated
@pytest.mark.parametrize("moved", range(3))
def test_a_moved_pod_connects_to_all_members_before_its_name_follows(moved):
    async def script(cluster):
        hosts = by_id(cluster)
        cluster.network.without_power.add("nowhere")
        await move(cluster, hosts[moved])

        hosts[moved].start()
        await asyncio.sleep(3)

        assert cluster.is_whole()
        await hosts[moved - 2].stop()
        await asyncio.sleep(2)
        program = hosts[moved].program
        assert await program.run(cluster.network.create_task, cluster.write(program))

    simulate(script)


def test_streams_that_cross_cause_no_warning_about_a_clone(monkeypatch):
    warnings = []
    monkeypatch.setattr(streams.log, "warning", lambda *words: warnings.append(words))

    async def script(cluster):
        first, _, last = by_id(cluster)
        dialer = last.program.server._transport._streams
        warnings.clear()

        with pytest.raises(streams.StreamRefused):
            await last.program.run(cluster.network.create_task, dialer._dial(dialer._links[first.node.raft.node_id]))

        assert cluster.is_whole()
        assert not warnings

    simulate(script)


@pytest.mark.rotated
@pytest.mark.parametrize(("moved", "stranger"), [(0, 0), (2, 2), (2, 0), (1, 1)])
@pytest.mark.parametrize("has_replaced_a_member", [False, True])
def test_a_pod_of_another_installation_stops_no_member(moved, stranger, has_replaced_a_member):
    async def script(cluster):
        staging = cluster.add_staging(is_copy=False)
        await staging.heal("its start")
        ours, theirs = by_id(cluster), by_id(staging)
        if has_replaced_a_member:
            emptied = theirs[stranger - 1]
            emptied.crash()
            emptied.disk = staging.disks.empty()
            emptied.start()
            await staging.heal("the loss of a disk")
        await move(cluster, theirs[stranger], ours[moved].address)
        await move(cluster, ours[moved], theirs[stranger].address)
        ends = [len(host.ended) for host in ours + theirs]

        for host in theirs[stranger], ours[moved]:
            host.start()
            await asyncio.sleep(LEADERLESS_MAX_S)

        assert await cluster.heals_within(1)
        assert await staging.heals_within(1)
        assert [len(host.ended) for host in ours + theirs] == ends
        for host in theirs:
            await host.stop()

    simulate(script)


@pytest.mark.parametrize("layout", [THREE, PAIR], ids=["three", "a pair"])
@pytest.mark.parametrize("writes", [False, True], ids=["only the copy has written", "both have written"])
def test_a_pod_of_a_copied_cluster_stops_no_member(layout, writes):
    async def script(cluster):
        gone = cluster.leader()
        others = [host for host in cluster.hosts if host is not gone]
        staging = cluster.add_staging(is_copy=True)
        await staging.heal("its start")
        if writes:
            await write(cluster, gone)
        await gone.stop()

        cluster.network.stale[gone.address] = f"{gone.address}.staging"
        await asyncio.sleep(2 * LEADERLESS_MAX_S)

        assert not any(host.ended for host in others + staging.hosts)
        await write(cluster, others[0])

    assert "different histories" in simulate(script, layout)
