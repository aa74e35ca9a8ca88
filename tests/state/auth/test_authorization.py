"""The permissions that each kind of command needs. A new kind without a rule fails a test.

A *claim* is the command that hands out jobs of a queue.
"""

from __future__ import annotations

import pytest

from raftkv.errors import InvalidArgument, PermissionDenied
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.state.auth import ANONYMOUS, THE_NODE, Caller
from raftkv.state.auth.authorization import AUTHORIZERS, check_command
from raftkv.state.auth.key_set import KeySet
from raftkv.state.auth.users import UserTable
from tests.state.auth.support import (
    READ,
    READ_WRITE,
    WRITE,
    changes_adding_user,
    changes_enabling_auth,
    user_table_after,
)

Command = store_pb2.Command
LEASED = {7: (b"mine", b"theirs"), 8: (b"mine",)}


def lease_is_in(lease: int, keys: KeySet) -> bool:
    return all(map(keys.holds, LEASED.get(lease, ())))


@pytest.fixture(scope="module")
def table() -> UserTable:
    user = changes_adding_user(
        "u", (b"mine", b"", READ_WRITE), (b"read", b"", READ), (b"write", b"", WRITE), (b"p/", b"p0", READ_WRITE)
    )
    return user_table_after([*changes_enabling_auth(), *user])


def may(table: UserTable, command: store_pb2.Command) -> bool:
    try:
        check_command(table, Caller("u", table.revision), command, lease_is_in)
    except PermissionDenied:
        return False
    return True


@pytest.mark.parametrize("operation", sorted(AUTHORIZERS))
def test_commands_without_a_user_are_refused_except_those_of_members(table: UserTable, operation: str) -> None:
    command = Command()
    if operation in ("raise_version", "compact_past"):
        setattr(command, operation, 1)
    else:
        getattr(command, operation).SetInParent()

    if AUTHORIZERS[operation] is None:
        check_command(table, ANONYMOUS, command, lease_is_in)
        return
    with pytest.raises(InvalidArgument, match="user name is empty"):
        check_command(table, ANONYMOUS, command, lease_is_in)
    check_command(table, THE_NODE, command, lease_is_in)


def put(key: bytes, **fields: object) -> rpc.RequestOp:
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, **fields))  # type: ignore[arg-type]


def got(key: bytes) -> rpc.RequestOp:
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=key))


def deleted(key: bytes, **fields: object) -> rpc.RequestOp:
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, **fields))  # type: ignore[arg-type]


OPERATIONS = [
    (put(b"write"), True),
    (put(b"read"), False),
    (put(b"write", prev_kv=True), False),
    (put(b"mine", prev_kv=True), True),
    (put(b"mine", lease=8), True),
    (put(b"mine", lease=7), False),
    (got(b"read"), True),
    (got(b"write"), False),
    (deleted(b"write"), True),
    (deleted(b"write", prev_kv=True), False),
    (deleted(b"p/", range_end=b"p0", prev_kv=True), True),
    (deleted(b"p/", range_end=b"p1"), False),
]


@pytest.mark.parametrize(("operation", "allowed"), OPERATIONS, ids=lambda one: str(one).replace("\n", " "))
def test_an_operation_needs_the_same_permission_alone_and_in_nested_txns(
    table: UserTable, operation: rpc.RequestOp, allowed: bool
) -> None:
    alone = Command()
    match operation.WhichOneof("request"):
        case "request_put":
            alone.put.CopyFrom(operation.request_put)
        case "request_range":
            alone.range.CopyFrom(operation.request_range)
        case _:
            alone.delete_range.CopyFrom(operation.request_delete_range)
    assert may(table, alone) == allowed

    for deep in range(4):
        for branch in ("success", "failure"):
            txn = rpc.TxnRequest(**{branch: [operation]})  # type: ignore[arg-type]
            for _ in range(deep):
                txn = rpc.TxnRequest(failure=[put(b"mine"), rpc.RequestOp(request_txn=txn)])
            assert may(table, Command(txn=txn)) == allowed, (deep, branch)


def test_a_compare_needs_read_permission(table: UserTable) -> None:
    for key, range_end, allowed in ((b"read", b"", True), (b"write", b"", False), (b"p/", b"p1", False)):
        txn = rpc.TxnRequest(compare=[rpc.Compare(key=key, range_end=range_end)])
        assert may(table, Command(txn=txn)) == allowed


def test_renewing_or_revoking_a_lease_needs_write_permission_for_its_keys(table: UserTable) -> None:
    for lease, allowed in ((7, False), (8, True), (9, True)):
        assert may(table, Command(lease_renew=rpc.LeaseKeepAliveRequest(ID=lease))) == allowed
        assert may(table, Command(lease_revoke=rpc.LeaseRevokeRequest(ID=lease))) == allowed


def test_an_increment_needs_both_permissions_for_its_key_and_that_for_its_lease(table: UserTable) -> None:
    assert may(table, Command(increment={"key": b"mine", "lease": 8}))
    assert not any(may(table, Command(increment={"key": key})) for key in (b"read", b"write"))
    assert not any(may(table, Command(increment={"key": b"mine", name: 7})) for name in ("lease", "lease_if_new"))


def test_a_lock_needs_the_permissions_for_its_queue_and_its_lease(table: UserTable) -> None:
    for leaves in (False, True):
        assert may(table, Command(lock={"prefix": b"p/", "lease": 8, "leaves": leaves}))
        assert not may(table, Command(lock={"prefix": b"p/", "lease": 7, "leaves": leaves}))
        assert not may(table, Command(lock={"prefix": b"q/", "lease": 8, "leaves": leaves}))


@pytest.mark.parametrize(
    ("fields", "is_allowed"),
    [
        ({"finishes": [b"taken/a", b"jobs/a"]}, True),
        ({"finishes": [b"taken/a", b"failed/a"]}, False),
        ({"first_notes": b"{}"}, False),
        ({"lease": 7}, False),
        ({"prefix": b"q/read/"}, False),
        ({"prefix": b"write/"}, False),
    ],
)
def test_a_claim_needs_the_permissions_for_all_keys_that_it_might_read_or_change(fields, is_allowed):
    writes = [(name + b"/", name + b"0", WRITE) for name in (b"q/jobs", b"q/taken", b"write")]
    table = user_table_after([*changes_enabling_auth(), *changes_adding_user("u", (b"q/", b"q0", READ), *writes)])

    assert may(table, Command(claim={"prefix": b"q/", "lease": 9, **fields})) is is_allowed
