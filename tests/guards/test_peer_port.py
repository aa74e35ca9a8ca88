"""With users, a change of the members needs root at a peer port, too. The peers of this cluster have no TLS.

A member's *data ID* is the random ID of its data directory, which its peers have recorded. A roster is the member
table that one node sends to another. docs/glossary.md explains *tie-breaker*.
"""

import asyncio
import shutil
from dataclasses import dataclass

import pytest

import raftkv
from raftkv.cli.main import run
from raftkv.errors import PERMISSION_DENIED, USER_NAME_EMPTY, RequestError
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import peer_pb2, rpc_pb2, store_pb2
from raftkv.state.auth.caller import ALWAYS_VALID
from raftkv.state.machine.successors import rebuilding
from raftkv.transport.discovery import ask_for_roster, forward_change
from tests.support import wait_for

pytestmark = pytest.mark.long

ELSEWHERE = "http://127.0.0.1:1"
ROOT = {"user": "root", "password": "secret"}


@dataclass
class Site:
    """Three voters with users. The member `stopped` is down."""

    cluster: LocalCluster
    stopped: str
    root: raftkv.Client

    @property
    def leader(self):
        return next(one.name for one in self.root.members() if one.id == self.root.status().leader)

    @property
    def peer_port(self):
        return f"127.0.0.1:{self.cluster.state.nodes[self.leader].peer_port}"

    def member(self):
        return next(one for one in self.root.members() if one.name == self.stopped)


@pytest.fixture(scope="module")
def site():
    with LocalCluster.temporary() as cluster:
        leader = cluster.up()
        for words in ("user add root:secret", "user add app:secret", "user grant-role root root", "auth enable"):
            assert run(["--endpoints", cluster.endpoint(leader), *words.split()]) == 0
        stopped, follower = (name for name in cluster.names if name != leader)
        cluster.stop(stopped)
        with raftkv.connect(cluster.endpoint(follower), **ROOT) as root:
            yield Site(cluster, stopped, root)


@pytest.mark.parametrize(
    ("login", "refusal"), [({}, USER_NAME_EMPTY), ({"user": "app", "password": "secret"}, PERMISSION_DENIED)]
)
@pytest.mark.parametrize(
    "change",
    [
        lambda kv, member: kv.update_member(member, ELSEWHERE),
        lambda kv, member: kv.promote_member(member),
        lambda kv, _: kv.add_member(ELSEWHERE, learner=True),
    ],
    ids=["update", "promote", "add"],
)
def test_a_client_without_root_changes_no_member_at_a_peer_port(site, login, refusal, change):
    before = site.root.members()

    with raftkv.connect(site.peer_port, **login) as kv, pytest.raises(RequestError, match=refusal):
        change(kv, site.member().id)

    assert site.root.members() == before


def test_root_moves_a_member_at_a_peer_port(site):
    member = site.member()

    with raftkv.connect(site.peer_port, **ROOT) as kv:
        kv.update_member(member.id, ELSEWHERE)

    assert site.member().peer_urls == (ELSEWHERE,)
    site.root.update_member(member.id, *member.peer_urls)


def moved_successor(member):
    change = rebuilding(member)
    change.rebuild.new.peerURLs[:] = [ELSEWHERE]
    return change


@pytest.mark.parametrize(
    "change_of",
    [
        lambda member: store_pb2.MemberChange(remove=member.ID),
        lambda member: store_pb2.MemberChange(remove=member.ID, caller={"user": "root", "auth_revision": ALWAYS_VALID}),
        lambda _: store_pb2.MemberChange(tie_breaker={}),
        moved_successor,
    ],
    ids=["remove", "remove in the name of root", "tie-breaker", "successor at another address"],
)
async def test_a_forwarded_change_needs_the_data_id_of_a_member(site, change_of):
    before, address = site.root.members(), site.peer_port
    roster = await ask_for_roster(address, peer_pb2.Roster())
    member = next(one for one in roster.table.members if one.name == site.stopped)

    for sender in (None, peer_pb2.Hello(sender=member.ID), peer_pb2.Hello(sender=member.ID, data_id=1)):
        with pytest.raises(RequestError, match=USER_NAME_EMPTY):
            await forward_change(address, roster.cluster_id, change_of(member), timeout_s=20.0, sender=sender)

    assert site.root.members() == before


def test_an_emptied_member_returns_and_only_root_adds_a_learner_through_a_follower(site):
    lost = site.member().id
    shutil.rmtree(site.cluster.data_path(site.stopped))

    site.cluster.start([site.stopped])

    wait_for(lambda: [one.is_learner for one in site.root.members() if one.id != lost] == [False] * 3, "its vote")
    address = site.peer_port
    cluster_id = asyncio.run(ask_for_roster(address, peer_pb2.Roster())).cluster_id
    change = store_pb2.MemberChange(add=rpc_pb2.Member(ID=7, peerURLs=[ELSEWHERE], isLearner=True))
    with pytest.raises(RequestError, match=USER_NAME_EMPTY):
        asyncio.run(forward_change(address, cluster_id, change, timeout_s=20.0))
    follower = next(name for name in site.cluster.names if name != site.leader)
    with raftkv.connect(site.cluster.endpoint(follower), **ROOT) as kv:
        kv.remove_member(kv.add_member(ELSEWHERE, learner=True).id)
    site.cluster.stop(site.stopped)
