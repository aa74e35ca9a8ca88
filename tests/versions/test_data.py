"""The data that killed nodes of a release have left behind is complete under the current version."""

from __future__ import annotations

import subprocess

import pytest

import raftkv
from raftkv.client.transport.login import Login
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.access import signed_in
from raftkv.pb import rpc_pb2
from raftkv.version import CLUSTER_VERSION
from tests.versions.clusters import (
    DEADLINE_S,
    ask,
    connect,
    endpoints_of,
    kill_and_start_with,
    wait_for_cluster_version,
    wait_for_one_leader,
)
from tests.versions.conftest import StartCluster
from tests.versions.contents import Contents, contents_of, write_keys
from tests.versions.releases import Version

pytestmark = pytest.mark.long

AUTH_COMMANDS = (
    "user add root:secret",
    "user grant-role root root",
    "role add reader",
    "role grant-permission reader read user/ user0",
    "user add ann:password",
    "user grant-role ann reader",
    "auth enable",
)


def all_contents(cluster: LocalCluster) -> dict[str, Contents]:
    return {name: contents_of(endpoint) for name, endpoint in cluster.endpoints.items()}


def users_and_roles(endpoint: str) -> tuple[dict[str, list[str]], dict[str, list[tuple[int, bytes, bytes]]]]:
    """The roles of each user, and the permissions of each role."""
    users, roles = {}, {}
    for name in ask(endpoint, "Auth/UserList", rpc_pb2.AuthUserListRequest(), rpc_pb2.AuthUserListResponse).users:
        user = ask(endpoint, "Auth/UserGet", rpc_pb2.AuthUserGetRequest(name=name), rpc_pb2.AuthUserGetResponse)
        users[name] = list(user.roles)
    for name in ask(endpoint, "Auth/RoleList", rpc_pb2.AuthRoleListRequest(), rpc_pb2.AuthRoleListResponse).roles:
        role = ask(endpoint, "Auth/RoleGet", rpc_pb2.AuthRoleGetRequest(role=name), rpc_pb2.AuthRoleGetResponse)
        roles[name] = [(one.permType, one.key, one.range_end) for one in role.perm]
    return users, roles


def test_keys_history_and_leases_of_a_release_are_complete_after_the_upgrade_and_another_crash(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(last_release)
    write_keys(last_release, endpoints_of(cluster))
    written = all_contents(cluster)

    kill_and_start_with(cluster, current_version)

    assert all_contents(cluster) == written
    wait_for_cluster_version(cluster.endpoints.values(), CLUSTER_VERSION)
    assert all_contents(cluster) == written
    with connect(cluster) as kv:
        assert kv.put("new", "1").revision == written["n1"].revision + 1
    extended = all_contents(cluster)
    kill_and_start_with(cluster, current_version)
    assert all_contents(cluster) == extended


def test_users_roles_and_passwords_of_a_release_are_in_force_after_the_upgrade(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(last_release)
    endpoints = list(cluster.endpoints.values())
    options = ["--endpoints", endpoints_of(cluster), f"--command-timeout={DEADLINE_S:g}s"]
    for command in AUTH_COMMANDS:
        subprocess.run([*last_release.raftkv, *options, *command.split()], check=True)
    with signed_in(endpoints, None, Login("root", "secret")):
        written = users_and_roles(cluster.endpoint(wait_for_one_leader(cluster)))

    kill_and_start_with(cluster, current_version)

    with raftkv.connect(endpoints, timeout=DEADLINE_S, user="ann", password="password") as kv:
        assert kv.get("user/1") is None
        with pytest.raises(raftkv.PermissionDenied):
            kv.put("user/1", "ann may only read")
    with connect(cluster) as kv, pytest.raises(raftkv.InvalidArgument, match="user name is empty"):
        kv.get("user/1")
    with signed_in(endpoints, None, Login("root", "secret")):
        wait_for_cluster_version(endpoints, CLUSTER_VERSION)
        assert [users_and_roles(endpoint) for endpoint in endpoints] == [written] * 3
    assert written[0] == {"ann": ["reader"], "root": ["root"]}
