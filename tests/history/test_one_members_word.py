"""A report of a single member does not stop a working majority, unless it proves that the majority is outdated.

A *forced* member is one that was started with `--force-new-cluster`. An incarnation is the number of a node's start.
docs/glossary.md explains *spare*. `simulate` runs a test on a simulated cluster, in virtual time.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from raftkv.server.background.corruption import CorruptionCheck
from raftkv.server.lineage_guard import STILL_SERVE
from raftkv.server.other_histories import OtherHistories
from raftkv.storage import PeerRecords
from raftkv.storage.refusal import REFUSAL_FILE
from tests.history.scripts import by_id, simulate, until
from tests.sim.infrastructure.cluster import Layout
from tests.sim.infrastructure.episodes import write
from tests.sim.infrastructure.host import Host
from tests.sim.nodes.loop import PROCESS

pytestmark = pytest.mark.long


async def split(cluster, single, *writers) -> None:
    """Use `--force-new-cluster` on a member while it is cut off."""
    cluster.checks.may_lose = True
    cluster.cut(single)
    await single.stop()
    single.start(force_new_cluster=True)
    await asyncio.sleep(8)
    for host in writers:
        await write(cluster, host)
    cluster.cut()
    await asyncio.sleep(8)


@pytest.mark.rotated
@pytest.mark.parametrize("position", [0, 2], ids=["it dials", "it is dialed"])
@pytest.mark.parametrize("writers", [0, 1, 2], ids=["no writes", "the majority writes", "both write"])
def test_a_working_majority_outlasts_a_member_that_was_forced_while_it_was_cut_off(position, writers):
    async def script(cluster):
        others = by_id(cluster)
        single = others.pop(position)
        await split(cluster, single, *(others[0], single)[:writers])
        assert not any(host.ended for host in others)
        await write(cluster, others[1])
        if writers == 2:
            assert (single.node, cluster.checks.rebuilds) == (None, 0)
        else:
            await cluster.heal("a start without the flag")

    assert STILL_SERVE in simulate(script)


def test_a_forced_member_yields_although_it_has_taken_another_peer_url(monkeypatch):
    async def script(cluster):
        single, *others = cluster.hosts
        monkeypatch.setattr("raftkv.startup.opening.listened_urls", lambda *_: asyncio.sleep(0, ()))  # As behind NAT.
        single.config = replace(single.config, initial_advertise_peer_urls=("http://alias:2380",))
        await split(cluster, single, single, others[0])
        assert [host for host in cluster.hosts if host.node] == others

    assert STILL_SERVE in simulate(script)


def test_a_forced_member_stops_a_majority_that_lacks_its_writes_and_has_no_others():
    async def script(cluster):
        single, *others = cluster.hosts
        await split(cluster, single, single)
        assert single.node
        assert not any(host.node for host in others)

    simulate(script)


async def grow(cluster, single):
    """Let a new host join a forced member."""
    config = replace(
        single.config, name="n4", listen_client_urls=("http://n4:2379",), listen_peer_urls=("http://n4:2380",)
    )
    added = Host(config, "", cluster.network, cluster.disks, cluster.checks, cluster.say)
    cluster.clones.append(added)
    added.join_instead(single)
    added.start()
    await until(lambda: single.node and len(single.node.raft.membership.voters) == 2)
    await write(cluster, added)


def test_a_working_majority_and_a_forced_copy_that_has_grown_both_continue():
    """The copy of the volume lacks a write that its member has reported."""

    async def script(cluster):
        single, *others = cluster.hosts
        cluster.checks.may_lose = True
        copy = cluster.disks.copy(single.disk)
        await write(cluster, single)
        await asyncio.sleep(2)
        await single.stop()
        single.disk = copy
        is_cut, cluster.network.is_cut = cluster.network.is_cut, lambda *pair: len({"n2", "n3"} & set(pair)) == 1
        single.start(force_new_cluster=True)
        await grow(cluster, single)
        cluster.network.is_cut = is_cut
        await asyncio.sleep(8)
        assert all(host.node and not host.ended for host in others)
        await write(cluster, single)
        await write(cluster, others[0])

    assert "different histories" in simulate(script)


@pytest.mark.parametrize("is_replaced", [False, True], ids=["the survivor", "a new member at its address"])
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.rotated)])
def test_a_majority_that_was_only_cut_off_stops_for_the_cluster_that_has_replaced_it(is_replaced, seed):
    async def script(cluster):
        survivor, *removed = cluster.hosts
        cluster.checks.may_lose = True
        with cluster.apart(*removed):
            await survivor.stop()
            cluster.hosts, cluster.removed = [survivor], removed
            survivor.start(force_new_cluster=True)
            await write(cluster, survivor)
            added = [cluster.add_host(survivor) for _ in removed]
            await cluster.heal("--force-new-cluster")
            if is_replaced:
                survivor.crash()
                survivor.disk = cluster.disks.empty()
                survivor.join_instead(added[0])
                survivor.start()
                await cluster.heal("the loss of the survivor's disk")
            await write(cluster, removed[0])
        await asyncio.sleep(4)
        assert not any(host.node for host in removed)
        await write(cluster, survivor)

    assert "this member was removed" in simulate(script, seed=seed)


def test_an_idle_cluster_that_has_stopped_for_a_forced_copy_continues_without_its_refusals():
    """Nothing tells this copy from a survivor. The way back is that of docs/recovery.md."""

    async def script(cluster):
        copied, *others = cluster.hosts
        await write(cluster, copied)
        await copied.stop()
        staging = cluster.add_staging(is_copy=True, forced=copied)
        await staging.heal("the start of the copy")
        await asyncio.sleep(3)  # Until then, the copy accepts a stream from the members that it has removed.
        cluster.network.stale[copied.address] = f"{copied.address}.staging"
        await until(lambda: all((host.disk / REFUSAL_FILE).exists() for host in others))
        cluster.network.stale.clear()
        for host in others:
            host.crash()
            (host.disk / REFUSAL_FILE).unlink()
        for host in cluster.hosts:
            host.start()
        await cluster.heal("the removal of the refusals")
        assert cluster.checks.rebuilds == 0

    simulate(script)


@pytest.mark.parametrize("has_grown", [False, True], ids=["alone", "grown"])
def test_removed_members_do_not_serve_again_while_the_forced_member_is_down(has_grown):
    async def script(cluster):
        single, *others = cluster.hosts
        for host in cluster.hosts:
            host.crash()
        single.start(force_new_cluster=True)
        await (grow(cluster, single) if has_grown else write(cluster, single))
        for host in others:
            host.start()
        await asyncio.sleep(3)
        single.crash()
        await asyncio.sleep(12)
        assert cluster.leader() is None

    simulate(script)


def test_both_sides_report_a_stale_name_that_leads_to_a_copy_of_the_cluster(monkeypatch):
    witnesses = set()
    monkeypatch.setattr(OtherHistories, "add", lambda *_: witnesses.add(PROCESS.get().host))

    async def script(cluster):
        staging = cluster.add_staging(is_copy=True)
        await staging.heal("the start of the copy")
        await cluster.heal("the copy")
        assert not witnesses
        cluster.network.stale["n1"] = "n1.staging"
        await cluster.hosts[0].stop()
        await asyncio.sleep(4)

    simulate(script)

    assert witnesses == {"n2", "n3", "n1.staging"}


async def record_clones(confused, originals) -> None:
    """Older data can have a clone recorded as a later run of its member."""
    await confused.stop()
    records = PeerRecords(confused.disk)
    for host in originals:
        mark = records.mark_of(host.node.raft.node_id)
        records.record_identity(host.node.raft.node_id, replace(mark, incarnation=mark.incarnation + 1, run_id=1))
    confused.start()
    await asyncio.sleep(10)


@pytest.mark.rotated
@pytest.mark.parametrize("layout", [Layout(5, 5), Layout(4, 3, voters=3)], ids=["a voter", "a spare"])
def test_a_member_that_follows_the_leader_does_not_stop_all_other_followers(layout):
    async def script(cluster):
        leader = cluster.leader()
        *others, confused = (host for host in cluster.hosts if host is not leader)
        await record_clones(confused, others)
        assert all(host.node for host in others)
        await write(cluster, leader)

    simulate(script, layout)


@pytest.mark.rotated
@pytest.mark.parametrize("refused", [1, 2], ids=["the leader", "both others"])
def test_a_member_that_has_recorded_clones_does_not_stop_the_majority(refused):
    async def script(cluster):
        leader = cluster.leader()
        follower, confused = (host for host in cluster.hosts if host is not leader)
        await record_clones(confused, (leader, follower)[:refused])
        if refused == 1:
            await cluster.heal("a refusal")
        assert cluster.checks.rebuilds == (refused == 1)
        assert leader.node
        assert follower.node
        await write(cluster, follower)

    simulate(script)


def test_a_voter_that_can_connect_only_to_the_leader_does_not_delay_a_failover():
    async def script(cluster):
        network, hosts = cluster.network, by_id(cluster)
        limited, leader = hosts[0], hosts[-1]
        cluster.leader().program.run(cluster.leader().node.transfer_leadership, leader.node.raft.node_id)
        await until(lambda: cluster.leader() is leader)
        connect = network.create_connection

        def through_firewall(factory, host, port, **options):
            is_blocked = PROCESS.get().host == limited.address and host != leader.address
            return connect(factory, host, 1 if is_blocked else port, **options)

        network.create_connection = through_firewall
        await limited.stop()
        limited.start()
        await asyncio.sleep(5)
        leader.crash()
        await asyncio.sleep(1.5)  # Virtual time.
        assert cluster.leader()

    simulate(script, Layout(5, 5))


@pytest.mark.rotated
@pytest.mark.parametrize("with_flag", [1, 2], ids=["the leader", "a quorum"])
def test_data_is_compared_as_often_as_a_quorum_wants(with_flag, monkeypatch):
    checks = []
    monkeypatch.setattr(CorruptionCheck, "check", lambda check: asyncio.sleep(0, checks.append(check)))

    async def script(cluster):
        for host in cluster.hosts[:with_flag]:
            await host.stop()
            host.config = replace(host.config, corrupt_check_time_s=1.0)
            host.start()
            await cluster.heal("a restart")
        leader = cluster.hosts[0 if with_flag == 1 else 2]
        cluster.leader().program.run(cluster.leader().node.transfer_leadership, leader.node.raft.node_id)
        await until(lambda: cluster.leader() is leader)
        checks.clear()
        await asyncio.sleep(3)

    simulate(script)

    assert bool(checks) == (with_flag == 2)
