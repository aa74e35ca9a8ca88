"""The Auth service of servers without users: responses compared with etcd, and output of etcdctl.

The fixture `node` runs a test on each node of a cluster of three.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.pb.services import methods
from tests.needs import needs
from tests.server.beside_etcd import NodeAndEtcd
from tests.server.grpc_api import Api, Failed
from tests.server.test_etcdctl import Ctl, Printed

AUTH = "etcdserverpb.Auth"
PERMISSION = {"key": b"a", "range_end": b"b"}

FILLED: dict[str, dict[str, Any]] = {
    "Authenticate": {"name": "root", "password": "x"},
    "UserGet": {"name": "root"},
    "UserDelete": {"name": "root"},
    "UserChangePassword": {"name": "root", "password": "x"},
    "UserGrantRole": {"user": "root", "role": "root"},
    "UserRevokeRole": {"name": "root", "role": "root"},
    "RoleGet": {"role": "root"},
    "RoleDelete": {"role": "root"},
    "RoleGrantPermission": {"name": "root", "perm": PERMISSION},
    "RoleRevokePermission": {"role": "root", **PERMISSION},
}
"""Requests with a value in every field. Methods that are missing here get only an empty request."""


@pytest.mark.parametrize("name", sorted(methods()[AUTH].keys() - {"AuthStatus"}))
def test_auth_requests_of_an_empty_store_get_etcds_answers(node_and_etcd: NodeAndEtcd, name: str) -> None:
    request_type = methods()[AUTH][name].request_type
    for fields in [FILLED[name]] if name == "RoleGrantPermission" else [{}, FILLED.get(name, {})]:
        request = request_type(**fields)
        ours, theirs = (api.call(AUTH, name, request) for api in (node_and_etcd.ours, node_and_etcd.theirs))
        assert node_and_etcd.plain(node_and_etcd.ours, ours) == node_and_etcd.plain(node_and_etcd.theirs, theirs), (
            request
        )


@pytest.mark.long
def test_a_grant_without_a_permission_is_refused_before_its_role_is_looked_up(node: Api) -> None:
    """As in etcd 3.7. etcd 3.4 reports the role."""
    answer = node.call(AUTH, "RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name="unknown"))

    assert answer == Failed("INVALID_ARGUMENT", "etcdserver: permission not given")


@pytest.mark.long
def test_authentication_is_off_by_default(node: Api) -> None:
    """etcd 3.4 does not have this method."""
    status = node.call(AUTH, "AuthStatus", rpc_pb2.AuthStatusRequest())

    assert (status.enabled, status.authRevision) == (False, 1)
    assert status.header.member_id


@pytest.mark.long
@needs("etcdctl")
def test_etcdctl_prints_the_same_for_auth_commands_as_with_etcd(node: Api, etcd: Api) -> None:
    ours, theirs = Ctl(node), Ctl(etcd)
    for words in (
        ("--user", "root:x", "put", "a", "1"),
        ("--user", "root:x", "get", "a"),
        ("--user", "root", "--password", "x", "get", "a"),
        ("user", "list"),
        ("role", "list"),
        ("user", "get", "root"),
        ("user", "delete", "root"),
        ("role", "get", "root"),
        ("user", "grant-role", "root", "root"),
        ("auth", "enable"),
        ("auth", "disable"),
    ):
        assert printed(ours, words) == printed(theirs, words), words
    assert ours("--user", "root:x", "put", "a", "1").out == "OK\n"


def printed(ctl: Ctl, words: tuple[str, ...]) -> Printed:
    """The output without the warning, with its time stamp, that etcdctl logs when it cannot sign in."""
    found = ctl(*words)
    return replace(found, error="") if found.error.startswith('{"level":"warn"') else found
