"""Cut links and hung processes: no stale response, and no acknowledged write is lost.

`load` keeps writing during its block, and then checks that no acknowledged write is missing. `write` waits for a
number of further writes.
"""

from __future__ import annotations

import pytest

import raftkv
from raftkv.errors import RequestError
from raftkv.lab.cluster import SERVE, LocalCluster
from tests.failover.conftest import LONG_TIMEOUT_FLAGS, Start
from tests.failover.load import REQUEST_S, answer_of, load, term_of, write
from tests.support import wait_for

pytestmark = pytest.mark.long


def test_a_cut_off_leader_is_replaced_and_answers_no_linearizable_read(start_cluster: Start) -> None:
    cluster = start_cluster(proxy=True)
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        others = [name for name in cluster.names if name != leader]
        cluster.partition([[leader], others])
        new_leader = cluster.wait_for_leader(other_than=leader)
        assert new_leader in others
        write(traffic, 200)
        refuses_to_answer(cluster, leader)
        cluster.heal()


def test_a_leader_that_was_paused_answers_no_stale_read(start_cluster: Start) -> None:
    cluster = start_cluster()
    with raftkv.connect(",".join(cluster.endpoints.values()), timeout=REQUEST_S) as kv, load(cluster) as traffic:
        kv.put("claim", "old")
        leader = cluster.wait_for_leader()
        cluster.pause(leader)
        cluster.wait_for_leader(other_than=leader)
        write(traffic, 1_000)
        others = ",".join(endpoint for name, endpoint in cluster.endpoints.items() if name != leader)
        with raftkv.connect(others, timeout=REQUEST_S) as rest:
            rest.put("claim", "new")
        cluster.resume(leader)
        with raftkv.connect(cluster.endpoint(leader)) as woken:
            item = woken.get("claim", timeout=REQUEST_S)
            assert item is not None
            assert item.text == "new"


def test_a_cut_off_follower_neither_raises_the_term_nor_causes_an_election(start_cluster: Start) -> None:
    """PreVote (Raft dissertation, section 9.6): a node first asks whether it could win, and does not change its
    term.
    """
    cluster = start_cluster(*LONG_TIMEOUT_FLAGS, proxy=True)
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        follower = next(name for name in cluster.names if name != leader)
        term = term_of(cluster, leader)
        cluster.partition([[follower], [name for name in cluster.names if name != follower]])
        wait_for(lambda: leaderless(cluster, follower), f"{follower} misses its leader")
        write(traffic, 500)
        cluster.heal()
        wait_for(lambda: not leaderless(cluster, follower), f"{follower} finds the leader")
        write(traffic, 500)
        assert cluster.wait_for_leader() == leader
        assert term_of(cluster, leader) == term


@pytest.mark.parametrize("hears", [True, False])
def test_a_one_way_partition_of_the_leader_causes_exactly_one_election(start_cluster: Start, hears: bool) -> None:
    """A leader must reach a quorum in both directions."""
    cluster = start_cluster(*LONG_TIMEOUT_FLAGS, proxy=True)
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        others = [name for name in cluster.names if name != leader]
        if hears:
            cluster.cut_one_way([leader], others)
        else:
            cluster.cut_one_way(others, [leader])
        wait_for_leader_among(cluster, others)
        write(traffic, 300)
        refuses_to_answer(cluster, leader)
        new_leader = wait_for_leader_among(cluster, others)
        term = term_of(cluster, new_leader)
        cluster.heal()
        wait_for(lambda: not leaderless(cluster, leader), f"{leader} follows")
        write(traffic, 300)
        assert wait_for_leader_among(cluster, cluster.names) == new_leader
        assert term_of(cluster, new_leader) == term


def test_a_leader_cut_off_from_one_of_two_followers_stays_leader(start_cluster: Start) -> None:
    """The other follower is connected to both and keeps its leader. Without its priority, the leader would hand over
    to that follower if the cut lasts.
    """
    cluster = start_cluster(*LONG_TIMEOUT_FLAGS, proxy=True)
    cluster.use_command("n1", [*SERVE, "--leader-priority=1"])
    cluster.restart("n1")
    with raftkv.connect(list(cluster.endpoints.values()), timeout=REQUEST_S) as kv:
        kv.move_leader(answer_of(cluster, "n1").member_id, endpoint=cluster.endpoint(cluster.wait_for_leader()))
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        term = term_of(cluster, leader)
        follower = next(name for name in cluster.names if name != leader)
        cluster.cut_one_way([leader], [follower])
        wait_for(lambda: leaderless(cluster, follower), f"{follower} misses its leader")
        write(traffic, 500)
        refuses_to_answer(cluster, follower)
        cluster.heal()
        wait_for(lambda: not leaderless(cluster, follower), f"{follower} finds the leader")
        write(traffic, 300)
        assert term_of(cluster, leader) == term


def wait_for_leader_among(cluster: LocalCluster, names: list[str]) -> str:
    seen: list[str | None] = []
    wait_for(lambda: seen.append(cluster.leader()) or seen[-1] in names, f"one of {names} leads")
    leader = seen[-1]
    assert leader is not None
    return leader


def refuses_to_answer(cluster: LocalCluster, name: str) -> None:
    with raftkv.connect(cluster.endpoint(name)) as kv, pytest.raises(RequestError):
        kv.get("demo/000000001", timeout=0.7)


def leaderless(cluster: LocalCluster, name: str) -> bool:
    return answer_of(cluster, name).leader_id == 0
