"""Steps and observations on clusters whose nodes run different versions."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress
from http.client import HTTPConnection
from typing import Any, Final

from google.protobuf.message import Message

import raftkv
from raftkv.errors import DeadlineExceeded, FailedPrecondition, Unavailable
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.access import call
from raftkv.lab.cluster.probe import KvHash
from raftkv.lab.drill.target import Member, Target, common_hash, wait_until_healthy
from raftkv.pb import rpc_pb2
from raftkv.system import logs
from tests.support import wait_for
from tests.versions.releases import Version

DEADLINE_S: Final = 120.0
"""Limit for each step. Steps take a few seconds unless the host is overloaded."""


def connect(cluster: LocalCluster) -> raftkv.Client:
    return raftkv.connect(list(cluster.endpoints.values()), timeout=DEADLINE_S)


def endpoints_of(cluster: LocalCluster) -> str:
    return ",".join(cluster.endpoints.values())


def ask(endpoint: str, method: str, request: Message, response: type[Message]) -> Any:
    """Call a method of etcd's API, such as `Auth/UserList`, on exactly this node."""
    answer = call(endpoint, f"/etcdserverpb.{method}", request, tls=None, timeout_s=DEADLINE_S)
    assert isinstance(answer, response)
    return answer


def status_of(endpoint: str) -> rpc_pb2.StatusResponse:
    return ask(endpoint, "Maintenance/Status", rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse)


def identities(cluster: LocalCluster) -> dict[str, tuple[int, int]]:
    """The cluster ID and the member ID that each node reports."""
    headers = {name: status_of(endpoint).header for name, endpoint in cluster.endpoints.items()}
    return {name: (header.cluster_id, header.member_id) for name, header in headers.items()}


def voters(cluster: LocalCluster) -> set[str]:
    with connect(cluster) as kv:
        return {member.name for member in kv.members() if not member.is_learner}


def is_ready(cluster: LocalCluster, name: str) -> bool:
    with closing(HTTPConnection(cluster.endpoint(name), timeout=DEADLINE_S)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200


def cluster_versions(endpoints: Iterable[str]) -> set[int]:
    """The cluster versions that these nodes report."""
    return {status_of(endpoint).clusterVersion for endpoint in endpoints}


def wait_for_cluster_version(endpoints: Iterable[str], version: int) -> None:
    asked = list(endpoints)
    wait_for(lambda: cluster_versions(asked) == {version}, f"cluster version {version}", timeout_s=DEADLINE_S)


def wait_for_log(cluster: LocalCluster, name: str, text: str) -> None:
    """Wait until a node has logged this text since its last start."""
    path, offset = cluster.log_path(name), cluster.state.nodes[name].log_offset
    wait_for(lambda: text in logs.read_from(path, offset), f"{text!r} in the log of {name}", timeout_s=DEADLINE_S)


def target_of(cluster: LocalCluster) -> Target:
    """The cluster as the drills describe it. Unlike `discover`, this accepts a pair that is not yet redundant."""
    ids = identities(cluster)
    members = tuple(Member(name=name, member_id=ids[name][1], endpoint=at) for name, at in cluster.endpoints.items())
    return Target(cluster_id=ids["n1"][0], members=members)


def wait_for_one_leader(cluster: LocalCluster) -> str:
    """Wait until all nodes follow one leader, and return its name."""
    return wait_until_healthy(target_of(cluster), deadline_s=DEADLINE_S)


def restart_with(cluster: LocalCluster, version: Version, *names: str) -> None:
    """Restart nodes one by one with another version. All other nodes must be running."""
    for name in names:
        cluster.use_command(name, version.serve)
        cluster.restart(name)
        wait_for_one_leader(cluster)


def start_with(cluster: LocalCluster, version: Version, *names: str) -> None:
    """Start stopped nodes together with another version."""
    for name in names:
        cluster.use_command(name, version.serve)
    cluster.start(names)


def kill_and_start_with(cluster: LocalCluster, version: Version) -> None:
    """Kill all nodes with SIGKILL, and open their data with another version."""
    cluster.kill(*cluster.names)
    start_with(cluster, version, *cluster.names)


def make_leader(cluster: LocalCluster, name: str) -> None:
    """Transfer the leadership to a voter. An election can interrupt the transfer, which is then repeated."""
    member_id = status_of(cluster.endpoint(name)).header.member_id

    def leads() -> bool:
        leader = wait_for_one_leader(cluster)
        if leader != name:
            with connect(cluster) as kv, suppress(FailedPrecondition, Unavailable, DeadlineExceeded):
                kv.move_leader(member_id, endpoint=cluster.endpoint(leader), timeout=10)
        return leader == name

    wait_for(leads, f"leadership of {name}", timeout_s=DEADLINE_S)


def assert_same_data(cluster: LocalCluster) -> None:
    """Write a key, wait until all nodes have applied it, and check that they have the same keys and history."""
    with connect(cluster) as kv:
        revision = kv.put("compared", "").revision
    wait_for(
        lambda: all(status_of(endpoint).header.revision >= revision for endpoint in cluster.endpoints.values()),
        f"revision {revision} on all nodes",
        timeout_s=DEADLINE_S,
    )
    hashes = common_hash(cluster.endpoints, cluster.tls, deadline_s=DEADLINE_S)
    assert all(isinstance(found, KvHash) for found in hashes.values()), hashes
    assert len(set(hashes.values())) == 1, hashes
