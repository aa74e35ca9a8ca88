"""Leadership transfers by etcdctl, by `raftkv move-leader` and by the client library, and transfers that are
refused.

`load` keeps writing during its block, and then checks that no acknowledged write is missing. `write` waits for a
number of further writes.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

import raftkv
from raftkv.errors import FailedPrecondition
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import rpc_pb2
from tests.failover.conftest import LONG_TIMEOUT_FLAGS
from tests.failover.load import load, write
from tests.needs import needs
from tests.server.grpc_api import Api, Failed
from tests.server.test_etcdctl import etcdctl

pytestmark = pytest.mark.long

BAD_TRANSFEREE = Failed("FAILED_PRECONDITION", "etcdserver: bad leader transferee")
NOT_LEADER = Failed("FAILED_PRECONDITION", "etcdserver: not leader")


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster.temporary(nodes=3, proxy=False, flags=LONG_TIMEOUT_FLAGS) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture
def ids(cluster: LocalCluster) -> dict[str, int]:
    with raftkv.connect(",".join(cluster.endpoints.values()), timeout=30.0) as kv:
        return {member.name: member.id for member in kv.members()}


def follower_of(cluster: LocalCluster, leader: str) -> str:
    return next(name for name in cluster.names if name != leader)


def ask(endpoint: str, target: int) -> object:
    with ExitStack() as stack:
        api = Api(endpoint)
        stack.callback(api.close)
        return api.call("etcdserverpb.Maintenance", "MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=target))


@needs("etcdctl")
def test_etcdctl_move_leader_prints_the_same_as_with_etcd(cluster: LocalCluster, ids: dict[str, int]) -> None:
    leader = cluster.wait_for_leader()
    follower = follower_of(cluster, leader)

    printed = etcdctl(",".join(cluster.endpoints.values()), "move-leader", f"{ids[follower]:x}")

    assert printed.code == 0, printed
    assert printed.out == f"Leadership transferred from {ids[leader]:x} to {ids[follower]:x}\n"
    assert cluster.wait_for_leader() == follower


def test_leadership_is_moved_only_by_the_leader_and_only_to_a_voter(cluster: LocalCluster, ids: dict[str, int]) -> None:
    leader = cluster.wait_for_leader()
    follower = follower_of(cluster, leader)

    assert ask(cluster.endpoint(follower), ids[follower]) == NOT_LEADER
    assert ask(cluster.endpoint(leader), 12345) == BAD_TRANSFEREE
    assert ask(cluster.endpoint(leader), 0) == BAD_TRANSFEREE
    assert ask(cluster.endpoint(leader), ids[leader]) == rpc_pb2.MoveLeaderResponse()
    assert cluster.wait_for_leader() == leader


def test_the_client_library_moves_the_leader(cluster: LocalCluster, ids: dict[str, int]) -> None:
    leader = cluster.wait_for_leader()
    follower = follower_of(cluster, leader)
    with raftkv.connect(list(cluster.endpoints.values()), timeout=30.0) as kv:
        with pytest.raises(FailedPrecondition, match="not leader"):
            kv.move_leader(ids[follower], endpoint=cluster.endpoint(follower))

        kv.move_leader(ids[follower], endpoint=cluster.endpoint(leader))

        assert kv.status(cluster.endpoint(follower)).is_leader


def test_no_request_fails_while_leadership_moves_under_load(cluster: LocalCluster, ids: dict[str, int]) -> None:
    with load(cluster) as traffic:
        for _ in range(6):
            leader = cluster.wait_for_leader()
            follower = follower_of(cluster, leader)
            assert ask(cluster.endpoint(leader), ids[follower]) == rpc_pb2.MoveLeaderResponse()
            write(traffic, 50)
        counts = traffic.counts
    assert (counts.refused, counts.unknown) == (0, 0)


def test_a_leader_stays_if_the_target_of_a_transfer_is_down(cluster: LocalCluster, ids: dict[str, int]) -> None:
    leader = cluster.wait_for_leader()
    follower = follower_of(cluster, leader)
    cluster.kill(follower)

    answer = ask(cluster.endpoint(leader), ids[follower])
    leads_on = cluster.wait_for_leader()
    cluster.restart(follower)

    assert answer == Failed("UNKNOWN", "etcdserver: request timed out, leader transfer took too long")
    assert leads_on == leader
