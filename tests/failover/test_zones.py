"""The votes of real clusters spread over the zones, beside a running application.

A vote *moves* when the leader swaps a voter and a spare, which is a learner that can replace one. It is *held back* if
the leader does not promote a spare because of its zone. `load` keeps writing during its block, and then checks that no
acknowledged write is missing.
"""

import shutil
from contextlib import ExitStack, suppress

import pytest

import raftkv
from raftkv.errors import RequestError
from raftkv.lab.cluster import LocalCluster
from tests.cli.serve.test_join import start
from tests.failover.load import WAIT_S, load
from tests.nemesis.zones import lose_each_zone, wait_for_safe_voters, zoned_options
from tests.server.process import servers_in
from tests.support import wait_for
from tests.versions.clusters import connect, is_ready, voters

pytestmark = pytest.mark.long


@pytest.fixture
def up(tmp_path):
    with ExitStack() as stack:

        def start_cluster(**options):
            cluster = stack.enter_context(LocalCluster.temporary(parent=tmp_path, proxy=False, **options))
            cluster.up()
            return cluster

        yield start_cluster


def hands_over_to(cluster, name):
    """Try one transfer, which an election can interrupt. Unlike `make_leader`, this works while a member is down."""
    with connect(cluster) as kv, suppress(RequestError):
        target = next(member.id for member in kv.members() if member.name == name)
        kv.move_leader(target, endpoint=cluster.endpoint(cluster.wait_for_leader()), timeout=10)
    return cluster.leader() == name


@pytest.mark.before_release
def test_six_members_that_join_zone_by_zone_survive_the_first_zone_with_default_settings(tmp_path):
    with servers_in(tmp_path) as servers:
        nodes = [start(servers, "a1", "--zone", "a", "--voters", "3").ready()]
        for name in ("a2", "b1", "b2", "c1", "c2"):
            nodes.append(start(servers, name, "--zone", name[0], "--join", nodes[0].endpoint).ready())
        with raftkv.connect(nodes[-1].endpoint, timeout=WAIT_S) as kv:
            wait_for(lambda: {m.name[0] for m in kv.members() if not m.is_learner} == set("abc"), timeout_s=70)
            before = kv.put("k", "before")

            for node in nodes[:2]:
                node.process.kill()

            assert kv.put("k", "after").revision == before.revision + 1


@pytest.mark.parametrize("zones", ["aabc", ["", "a", "b", "c"]], ids=["a follower", "a leader without a zone"])
def test_a_voter_that_steps_back_for_a_returned_zone_fails_no_write_lock_or_watch(up, zones):
    cluster = up(**zoned_options(zones, voters=3))
    cluster.kill("n4")
    wait_for(lambda: voters(cluster) == {"n1", "n2", "n3"}, "replacement of zone c")
    wait_for(lambda: hands_over_to(cluster, "n1"), "leadership of n1")
    with ExitStack() as stack:
        traffic = stack.enter_context(load(cluster, writers=2))
        clients = [stack.enter_context(raftkv.connect(cluster.endpoint(name), timeout=WAIT_S)) for name in ("n1", "n2")]
        locks = [stack.enter_context(kv.lock(f"lock{number}")) for number, kv in enumerate(clients)]
        watches = [stack.enter_context(kv.watch("moved")) for kv in clients]

        cluster.start(["n4"])
        assert wait_for_safe_voters(cluster)

        moved = clients[0].put("moved", "yes")
        assert [next(iter(watch)).revision for watch in watches] == [moved.revision] * 2
        assert all(kv.txn().when(lock.fence).commit().succeeded for kv, lock in zip(clients, locks, strict=True))
        assert (traffic.counts.refused, traffic.counts.unknown) == (0, 0)
    lose_each_zone(cluster)


def test_a_voter_that_returns_with_an_empty_disk_gets_the_vote_of_its_zone_back(up):
    cluster = up(**zoned_options("abca", voters=3))
    cluster.kill("n3")
    shutil.rmtree(cluster.data_path("n3"))

    cluster.start(["n3"])

    wait_for(lambda: "n3" in cluster.voters(), "vote of the new member")
    lose_each_zone(cluster)


def test_a_spare_whose_vote_is_held_back_is_ready_and_the_log_says_why(up):
    cluster = up(**zoned_options("abcaa", voters=5))

    wait_for_safe_voters(cluster)

    for spare in set(cluster.names) - voters(cluster):
        wait_for(lambda spare=spare: is_ready(cluster, spare), f"/readyz of {spare}")
    wait_for(lambda: any("only 3 of 5 votes" in cluster.log_path(name).read_text() for name in cluster.names), "reason")
