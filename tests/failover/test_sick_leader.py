"""A leader with a failing disk gives up leadership: writes continue, and no acknowledged write is lost.

A drill (`raftkv drill`) injects faults into a running cluster. `load` keeps writing during its block, and then checks
that no acknowledged write is missing. `write` waits for a number of further writes.
"""

from __future__ import annotations

import grpc
import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.pb.drill_pb2 import BreakRequest, BreakResponse, Fault, HealRequest, HealResponse
from tests.failover.conftest import LONG_TIMEOUT_FLAGS, Start
from tests.failover.load import load, term_of, write
from tests.support import wait_for

pytestmark = pytest.mark.long


def break_disk(cluster: LocalCluster, name: str, fault: Fault, *, duration_s: float = 30.0) -> None:
    with grpc.insecure_channel(cluster.endpoint(name)) as channel:
        call = channel.unary_unary(
            "/raftkv.drill.Drill/Break",
            request_serializer=BreakRequest.SerializeToString,
            response_deserializer=BreakResponse.FromString,
        )
        call(BreakRequest(fault=fault, duration_ms=int(duration_s * 1000)), timeout=10.0, wait_for_ready=True)


def heal_disk(cluster: LocalCluster, name: str) -> None:
    with grpc.insecure_channel(cluster.endpoint(name)) as channel:
        call = channel.unary_unary(
            "/raftkv.drill.Drill/Heal",
            request_serializer=HealRequest.SerializeToString,
            response_deserializer=HealResponse.FromString,
        )
        call(HealRequest(), timeout=10.0, wait_for_ready=True)


def test_a_leader_with_a_hung_disk_transfers_leadership_and_becomes_a_follower(start_cluster: Start) -> None:
    cluster = start_cluster("--enable-drills")
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        break_disk(cluster, leader, Fault.DISK_STALL)
        new_leader = cluster.wait_for_leader(other_than=leader)
        write(traffic, 200)
        heal_disk(cluster, leader)
        wait_for(lambda: cluster.leader() is not None, "somebody leads")
        write(traffic, 200)
        assert cluster.process_state(leader) == "running"
        assert cluster.process_state(new_leader) == "running"


def test_a_follower_with_a_hung_disk_causes_no_election(start_cluster: Start) -> None:
    cluster = start_cluster("--enable-drills", *LONG_TIMEOUT_FLAGS)
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        term = term_of(cluster, leader)
        follower = next(name for name in cluster.names if name != leader)
        break_disk(cluster, follower, Fault.DISK_STALL)
        write(traffic, 1_000)
        assert (cluster.wait_for_leader(), term_of(cluster, leader)) == (leader, term)
        heal_disk(cluster, follower)


def test_the_cluster_accepts_writes_when_the_leaders_disk_is_full(start_cluster: Start) -> None:
    cluster = start_cluster("--enable-drills")
    with load(cluster) as traffic:
        leader = cluster.wait_for_leader()
        break_disk(cluster, leader, Fault.DISK_FULL)
        cluster.wait_for_leader(other_than=leader)
        write(traffic, 500)
        assert cluster.leader() != leader
        # It follows while its allocated files have room. The first write without room stops it, unacknowledged.
        if cluster.process_state(leader) == "running":
            heal_disk(cluster, leader)
        else:
            cluster.restart(leader)
        write(traffic, 200)
