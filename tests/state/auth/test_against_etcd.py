"""The same users, roles and requests get the same answers from raftkv and from etcd.

`ours` is a raftkv node, and `theirs` is etcd. A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.pb import auth_pb2, rpc_pb2
from tests.state.auth import random_beside_etcd
from tests.state.auth.signing_in import READ, READ_WRITE, WRITE, ServerWithUsers, plain

Call = tuple[str, dict[str, Any]]

PERMISSION = auth_pb2.Permission
BEFORE: tuple[Call, ...] = (
    ("AuthEnable", {}),
    ("AuthDisable", {}),
    ("UserAdd", {"name": "", "password": "x"}),
    ("UserAdd", {"name": "bob", "password": "bobs-password"}),
    ("UserAdd", {"name": "bob", "password": "x"}),
    ("UserAdd", {"name": "nopass", "options": auth_pb2.UserAddOptions(no_password=True)}),
    ("UserGet", {"name": "bob"}),
    ("UserGet", {"name": "eve"}),
    ("UserList", {}),
    ("UserChangePassword", {"name": "eve", "password": "x"}),
    ("UserGrantRole", {"user": "bob", "role": "r"}),
    ("UserGrantRole", {"user": "eve", "role": "r"}),
    ("RoleAdd", {"name": ""}),
    ("RoleAdd", {"name": "r"}),
    ("RoleAdd", {"name": "r"}),
    ("RoleAdd", {"name": "a"}),
    ("RoleGet", {"role": "r"}),
    ("RoleGet", {"role": "none"}),
    ("RoleGet", {"role": "root"}),
    ("RoleList", {}),
    ("RoleGrantPermission", {"name": "none", "perm": PERMISSION(key=b"k")}),
    ("RoleGrantPermission", {"name": "r", "perm": PERMISSION(key=b"k", permType=READ)}),
    ("RoleGrantPermission", {"name": "r", "perm": PERMISSION(key=b"k", permType=WRITE)}),
    ("RoleGrantPermission", {"name": "r", "perm": PERMISSION(key=b"b/", range_end=b"b0", permType=READ_WRITE)}),
    ("RoleGrantPermission", {"name": "r", "perm": PERMISSION(key=b"x", range_end=b"\0", permType=READ)}),
    ("RoleGet", {"role": "r"}),
    ("RoleRevokePermission", {"role": "r", "key": b"b/"}),
    ("RoleRevokePermission", {"role": "none", "key": b"b/"}),
    ("RoleRevokePermission", {"role": "r", "key": b"x", "range_end": b"\0"}),
    ("UserGrantRole", {"user": "bob", "role": "r"}),
    ("UserGrantRole", {"user": "bob", "role": "a"}),
    ("UserGrantRole", {"user": "bob", "role": "r"}),
    ("UserGet", {"name": "bob"}),
    ("UserRevokeRole", {"name": "bob", "role": "a"}),
    ("UserRevokeRole", {"name": "bob", "role": "a"}),
    ("UserRevokeRole", {"name": "eve", "role": "a"}),
    ("RoleDelete", {"role": "a"}),
    ("RoleDelete", {"role": "a"}),
    ("AuthEnable", {}),
    ("UserAdd", {"name": "root", "password": "roots-password"}),
    ("AuthEnable", {}),
    ("UserGrantRole", {"user": "root", "role": "root"}),
    ("Authenticate", {"name": "root", "password": "roots-password"}),
    ("AuthEnable", {}),
)

WHILE_ON: tuple[Call, ...] = (
    ("AuthEnable", {}),
    ("UserDelete", {"name": "root"}),
    ("UserRevokeRole", {"name": "root", "role": "root"}),
    ("RoleDelete", {"role": "root"}),
    ("UserGet", {"name": "bob"}),
    ("UserGet", {"name": "nopass"}),
    ("UserGet", {"name": "none"}),
    ("RoleGet", {"role": "r"}),
    ("RoleGet", {"role": "root"}),
    ("RoleGet", {"role": "none"}),
    ("UserList", {}),
    ("RoleList", {}),
    ("RoleAdd", {"name": "new"}),
    ("UserChangePassword", {"name": "none", "password": "x"}),
    ("RoleDelete", {"role": "new"}),
)


@pytest.mark.long
def test_auth_requests_get_etcds_answers(ours: ServerWithUsers, theirs: ServerWithUsers) -> None:
    def alike(name: str, fields: dict[str, Any], by: str = "") -> None:
        answers = [plain(side.auth(name, by, **fields)) for side in (theirs, ours)]
        assert answers[0] == answers[1], (name, fields, by)

    for name, fields in BEFORE:
        alike(name, fields)
    for wrong in (("root", "x"), ("eve", "x"), ("nopass", ""), ("nopass", "x"), ("", "")):
        answers = [plain(side.sign_in(*wrong)) for side in (theirs, ours)]
        assert answers[0] == answers[1], wrong
    for user in ("root", "bob"):
        answers = [plain(side.sign_in(user)) for side in (theirs, ours)]
        assert answers[0] == answers[1], user
    for by in ("", "bob", "root"):
        for name, fields in WHILE_ON:
            alike(name, fields, by)
    alike("UserDelete", {"name": "bob"}, "root")
    alike("UserGet", {"name": "bob"}, "bob")
    alike("AuthDisable", {}, "root")
    alike("UserList", {})
    alike("UserDelete", {"name": "root"})


Range, Put, Delete, Txn = rpc_pb2.RangeRequest, rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest, rpc_pb2.TxnRequest
KV = (
    Range(key=b"mine"),
    Range(key=b"b/", range_end=b"b0"),
    Range(key=b"b/1"),
    Range(key=b"b/", range_end=b"b1"),
    Range(key=b"b/", range_end=b"\0"),
    Range(key=b"read"),
    Range(key=b"write"),
    Range(key=b"other"),
    Range(key=b"mine", serializable=True),
    Range(key=b"other", serializable=True),
    Range(key=b"read", range_end=b"read\0"),
    Range(key=b"w", range_end=b"y"),
    Range(key=b"u", range_end=b"y"),
    Range(key=b"z", range_end=b"\0"),
    Range(key=b"y", range_end=b"\0"),
    Put(key=b"mine", value=b"1"),
    Put(key=b"read", value=b"1"),
    Put(key=b"write", value=b"1"),
    Put(key=b"write", value=b"2", prev_kv=True),
    Put(key=b"mine", value=b"2", prev_kv=True),
    Delete(key=b"write"),
    Delete(key=b"read"),
    Delete(key=b"b/", range_end=b"b0", prev_kv=True),
    Delete(key=b"b/", range_end=b"b1"),
    Txn(success=[rpc_pb2.RequestOp(request_range=Range(key=b"read"))]),
    Txn(success=[rpc_pb2.RequestOp(request_range=Range(key=b"write"))]),
    Txn(failure=[rpc_pb2.RequestOp(request_range=Range(key=b"write"))]),
    Txn(compare=[rpc_pb2.Compare(key=b"write")]),
    Txn(compare=[rpc_pb2.Compare(key=b"read")]),
    Txn(success=[rpc_pb2.RequestOp(request_put=Put(key=b"write"))]),
    Txn(failure=[rpc_pb2.RequestOp(request_put=Put(key=b"read"))]),
)


@pytest.mark.long
def test_key_permissions_are_enforced_as_in_etcd(ours: ServerWithUsers, theirs: ServerWithUsers) -> None:
    for side in (ours, theirs):
        grants = (
            (b"mine", b"", READ_WRITE),
            (b"b/", b"b0", READ_WRITE),
            (b"read", b"", READ),
            (b"write", b"", WRITE),
            (b"v", b"x", READ),
            (b"x", b"y", READ),
            (b"z", b"\0", READ),
        )
        side.add_role("r", *grants)
        side.add_user("bob", "r")
        side.add_user("nothing")
        side.enable_auth()
        side.sign_in("bob")
        side.sign_in("nothing")
        side.tokens["unknown"] = "abcdefghijklmnop.12"

    for by in ("", "unknown", "nothing", "bob", "root"):
        for request in KV:
            answers = [plain(side.api.kv(request, metadata=side.shown(by))) for side in (theirs, ours)]
            assert answers[0] == answers[1], (by, request)


@pytest.mark.long
def test_random_users_roles_and_requests_get_etcds_answers(ours: ServerWithUsers, theirs: ServerWithUsers) -> None:
    seen = random_beside_etcd.run(ours, theirs, steps=1_500, seed=1)

    assert seen["RangeRequest done"] > 50 < seen["RangeRequest refused"]
