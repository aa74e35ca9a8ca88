"""Copies of members that run beside the cluster do not harm it.

A *clone* is a second process that runs with a copy of a member's data. docs/glossary.md explains *tie-breaker*.
`simulate` runs a test on a simulated cluster, in virtual time.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from raftkv.node.membership.members import STILL_RUNS
from raftkv.transport.clones import ANOTHER_RUNS
from tests.history.scripts import PAIR, THREE, simulate, until
from tests.sim.infrastructure.episodes import write

pytestmark = pytest.mark.long


@pytest.mark.rotated
@pytest.mark.parametrize("layout", [THREE, PAIR], ids=["three", "pair"])
@pytest.mark.parametrize("finds_itself", [True, False], ids=["clones stop", "only peers refuse"])
def test_members_can_restart_and_be_cut_off_while_clones_of_all_of_them_run(layout, finds_itself, monkeypatch):
    if not finds_itself:
        monkeypatch.setattr("raftkv.startup.own_address.ask_who_runs", lambda *_: asyncio.sleep(0))

    async def script(cluster):
        clones = [cluster.clone(host) for host in cluster.hosts]
        await asyncio.sleep(3)
        for host in cluster.hosts:
            cluster.cut(host)
            await asyncio.sleep(7)
            cluster.cut()
            await until(cluster.is_whole)
            host.crash()
            await asyncio.sleep(3)
            host.start()
            await until(cluster.is_whole)
        for clone in clones:
            clone.crash()
        await cluster.heal("the clones")
        assert [len(host.ended) for host in cluster.hosts] == [1] * layout.members
        assert not cluster.checks.rebuilds

    assert ANOTHER_RUNS in simulate(script, layout)


def test_a_clone_of_the_only_voter_does_not_take_the_tie_breaker_record():
    async def script(cluster):
        voter, other = cluster.hosts
        await other.stop()
        await write(cluster, voter)
        await asyncio.sleep(3)
        before = dict(cluster.records)
        cluster.clone(voter)
        await asyncio.sleep(8)
        assert cluster.records == before
        assert not voter.ended
        await voter.stop()
        await asyncio.sleep(8)
        assert cluster.records == before

    simulate(script, PAIR)


def test_a_clone_does_not_replace_the_successor_of_its_member():
    async def script(cluster):
        host = cluster.hosts[0]
        host.crash()
        clone = cluster.clone(host)
        host.disk = cluster.disks.empty()
        await asyncio.sleep(2)
        host.start()
        await asyncio.sleep(10)
        await until(cluster.is_whole)
        clone.crash()
        assert len(host.node.removed) == 1

    simulate(script)


def test_an_empty_node_with_the_flags_of_the_leader_says_that_this_member_runs():
    async def script(cluster):
        leader = cluster.leader()
        twin = cluster.clone(leader)
        await until(lambda: twin.ended or twin.node)
        twin.crash()
        twin.disk = cluster.disks.empty()
        twin.config = replace(
            twin.config,
            initial_cluster=leader.config.initial_cluster,
            initial_advertise_peer_urls=leader.config.peer_urls,
        )
        twin.start()
        await until(lambda: twin.program is None)

    log = simulate(script)

    assert STILL_RUNS in log
    assert "--force-new-cluster" not in log
