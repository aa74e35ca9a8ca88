"""Membership changes under load: no request fails, no acknowledged write is lost, and removed members stop by
themselves.

`load` keeps writing during its block, and then checks that no acknowledged write is missing. `write` waits for a
number of further writes.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

import raftkv
from raftkv.client import Member
from raftkv.errors import FailedPrecondition, RequestError, Unavailable
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.traffic import Traffic
from tests.failover.conftest import Start
from tests.failover.load import REQUEST_S, load, write
from tests.support import wait_for

pytestmark = pytest.mark.long


def connect(cluster: LocalCluster) -> raftkv.Client:
    return raftkv.connect(",".join(cluster.endpoints.values()), timeout=REQUEST_S)


def members(cluster: LocalCluster) -> dict[str, Member]:
    """The members by the name of their node in the local cluster, found by peer URL."""
    with connect(cluster) as kv:
        found = {url: member for member in kv.members() for url in member.peer_urls}
    slots = cluster.state.nodes
    return {name: found[slot.peer_url] for name, slot in slots.items() if slot.peer_url in found}


def remove(cluster: LocalCluster, name: str) -> None:
    node = members(cluster)[name].id
    with connect(cluster) as kv:
        kv.remove_member(node)


def add(cluster: LocalCluster, name: str, *, learner: bool = False) -> None:
    """Add a member in place of a removed one, with an empty data directory."""
    cluster.make_empty(name)
    with connect(cluster) as kv:
        kv.add_member(cluster.state.nodes[name].peer_url, learner=learner)
    cluster.start([name])
    wait_for(lambda: members(cluster)[name].name == name, f"{name} has said its name")


def replace(cluster: LocalCluster, name: str, *, learner: bool = False) -> None:
    remove(cluster, name)
    wait_for(lambda: has_ended(cluster, name), f"{name} stops by itself")
    add(cluster, name, learner=learner)


def has_ended(cluster: LocalCluster, name: str) -> bool:
    return cluster.process_state(name) == "crashed"


def follower_of(cluster: LocalCluster) -> str:
    leader = cluster.wait_for_leader()
    return next(name for name in cluster.names if name != leader)


def nobody_was_failed(traffic: Traffic) -> None:
    assert (traffic.counts.refused, traffic.counts.unknown) == (0, 0), traffic.counts


def test_replacing_every_member_in_turn_fails_no_request(start_cluster: Start) -> None:
    """The leader is replaced last."""
    cluster = start_cluster()
    before = members(cluster)
    with load(cluster) as traffic:
        for turn in range(3):
            leader = cluster.wait_for_leader()
            old = {name for name in cluster.names if members(cluster)[name].id == before[name].id}
            name = leader if turn == 2 and leader in old else min(old - {leader}, default=leader)
            remove(cluster, name)
            wait_for(lambda name=name: has_ended(cluster, name), f"{name} stops by itself")  # type: ignore[misc]
            said = cluster.log_tail(name, lines=1)[0]
            assert "this member was removed from the cluster" in said
            write(traffic, 100)
            add(cluster, name)
            write(traffic, 100)
        nobody_was_failed(traffic)
    after = members(cluster)
    assert {member.id for member in after.values()}.isdisjoint(member.id for member in before.values())


def test_a_removed_leader_first_transfers_leadership(start_cluster: Start) -> None:
    cluster = start_cluster()
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        remove(cluster, leader)
        wait_for(lambda: has_ended(cluster, leader), f"{leader} stops by itself")
        write(traffic, 100)
        nobody_was_failed(traffic)
        add(cluster, leader)


def test_a_learner_can_be_promoted_after_it_caught_up_from_a_snapshot(start_cluster: Start) -> None:
    cluster = start_cluster("--snapshot-count", "50")
    with load(cluster, writers=16) as traffic:
        write(traffic, 10_000)
        name = follower_of(cluster)
        remove(cluster, name)
        wait_for(lambda: has_ended(cluster, name), f"{name} stops by itself")
        add(cluster, name, learner=True)
        learner = members(cluster)[name]
        assert learner.is_learner

        def is_promoted() -> bool:
            with connect(cluster) as kv, suppress(FailedPrecondition):
                kv.promote_member(learner.id)
            return not members(cluster)[name].is_learner

        wait_for(is_promoted, "the learner is promoted")
        nobody_was_failed(traffic)
    assert any("installing a snapshot" in line for line in cluster.log_tail(name, lines=50))


def test_a_member_removed_while_it_was_down_stops_when_it_restarts(start_cluster: Start) -> None:
    cluster = start_cluster()
    with load(cluster) as traffic:
        for name in [follower_of(cluster), max(cluster.names, key=lambda name: members(cluster)[name].id)]:
            cluster.kill(name)
            cluster.wait_for_leader()
            write(traffic, 50)
            remove(cluster, name)
            cluster.start([name], wait=False)
            wait_for(lambda name=name: has_ended(cluster, name), f"{name} stops by itself")  # type: ignore[misc]
            assert "this member was removed from the cluster" in cluster.log_tail(name, lines=1)[0]
            add(cluster, name)


def test_a_learner_rejoins_after_all_other_members_were_replaced(tmp_path: Path) -> None:
    """The learner knows none of the current members. It learns of them from the nodes that try to reach it."""
    with LocalCluster.create(tmp_path / "cluster", nodes=4, proxy=False, with_reaper=True) as cluster:
        cluster.up()
        *voters, learner = cluster.names
        with load(cluster) as traffic:
            replace(cluster, learner, learner=True)
            cluster.kill(learner)
            for name in voters:
                replace(cluster, name)
                write(traffic, 50)
            cluster.restart(learner)


def test_a_membership_change_that_would_lose_the_quorum_is_refused(start_cluster: Start) -> None:
    """With one of three members dead, a fourth voter would make three of four necessary, but only two are left."""
    cluster = start_cluster()
    _, two, three = cluster.names
    ids = {name: member.id for name, member in members(cluster).items()}
    cluster.kill(three)
    cluster.wait_for_leader(other_than=three)
    with connect(cluster) as kv:
        wait_for(lambda: is_unhealthy(kv), f"the death of {three} is noticed")
        with pytest.raises(Unavailable, match="etcdserver: unhealthy cluster"):
            kv.add_member("http://127.0.0.1:9")
        with pytest.raises(Unavailable, match="etcdserver: unhealthy cluster"):
            kv.remove_member(ids[two])
        kv.remove_member(ids[three])  # A dead member does not count towards any quorum.


def is_unhealthy(kv: raftkv.Client) -> bool:
    """Whether the leader knows that a member is missing. Adding a learner is a harmless test, because it does not
    change the quorum, and needs all of three voters.
    """
    try:
        learner = kv.add_member("http://127.0.0.1:9", learner=True)
    except Unavailable as error:
        return error.message == "etcdserver: unhealthy cluster"
    kv.remove_member(learner.id)
    return False


def test_a_node_that_is_no_member_reports_that_it_must_be_added(start_cluster: Start) -> None:
    cluster = start_cluster()
    name = follower_of(cluster)
    remove(cluster, name)
    wait_for(lambda: has_ended(cluster, name), f"{name} stops by itself")
    cluster.make_empty(name)

    cluster.start([name], wait=False)

    wait_for(lambda: has_ended(cluster, name), f"{name} gives up")
    said = cluster.log_tail(name, lines=1)[0]
    assert "the cluster has no member with the peer URLs" in said
    assert f"raftkv member add {name}" in said


def test_invalid_membership_changes_get_etcds_error_texts(start_cluster: Start) -> None:
    """Unknown members, URLs in use, and promoted voters. None of these requests changes anything."""
    cluster = start_cluster()
    before = members(cluster)
    with connect(cluster) as kv:
        for attempt, text in (
            (lambda: kv.remove_member(12345), "member not found"),
            (lambda: kv.promote_member(12345), "member not found"),
            (lambda: kv.update_member(12345, "http://127.0.0.1:9"), "member not found"),
            (lambda: kv.promote_member(before["n1"].id), "can only promote a learner member"),
            (lambda: kv.add_member(*before["n1"].peer_urls), "Peer URLs already exists"),
            (lambda: kv.update_member(before["n1"].id, *before["n2"].peer_urls), "Peer URLs already exists"),
            (lambda: kv.add_member("nonsense"), "given member URLs are invalid"),
            (lambda: kv.add_member(), "given member URLs are invalid"),
        ):
            with pytest.raises(RequestError, match=text):
                attempt()
    assert members(cluster) == before
