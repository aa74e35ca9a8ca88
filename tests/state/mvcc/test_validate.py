"""Checks of requests that need no state, with etcd's texts."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftkv.errors import (
    DUPLICATE_KEY,
    INVALID_SORT_OPTION,
    KEY_NOT_FOUND,
    KEY_NOT_PROVIDED,
    LEASE_PROVIDED,
    TOO_MANY_OPERATIONS,
    VALUE_PROVIDED,
    InvalidArgument,
)
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.pb.txns import Txn
from raftkv.state.mvcc.validate import (
    NESTED_TOO_DEEPLY,
    TXN_NESTING_MAX,
    check_command,
    check_delete_range,
    check_put,
    check_range,
    check_txn,
)


def refused(check: Callable[..., None], request: object, *arguments: int) -> str | None:
    """The text of the refusal, or None."""
    try:
        check(request, *arguments)
    except InvalidArgument as error:
        return error.message
    return None


def put(key: bytes) -> rpc.RequestOp:
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key))


def delete(key: bytes, range_end: bytes = b"") -> rpc.RequestOp:
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, range_end=range_end))


def nested(success: list[rpc.RequestOp], failure: list[rpc.RequestOp]) -> rpc.RequestOp:
    return rpc.RequestOp(request_txn=rpc.TxnRequest(success=success, failure=failure))


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        (rpc.PutRequest(), KEY_NOT_PROVIDED),
        (rpc.PutRequest(key=b"a", value=b"v", ignore_value=True), VALUE_PROVIDED),
        (rpc.PutRequest(key=b"a", lease=1, ignore_lease=True), LEASE_PROVIDED),
        (rpc.PutRequest(key=b"a" * 512), None),
        (rpc.PutRequest(key=b"a", lease=1), None),
    ],
)
def test_invalid_puts_are_refused_with_etcds_texts(request_: rpc.PutRequest, text: str | None) -> None:
    assert refused(check_put, request_) == text


def test_invalid_ranges_and_deletes_are_refused_with_etcds_texts() -> None:
    assert refused(check_range, rpc.RangeRequest()) == KEY_NOT_PROVIDED
    assert refused(check_range, rpc.RangeRequest(key=b"a", sort_order=3)) == INVALID_SORT_OPTION
    assert refused(check_range, rpc.RangeRequest(key=b"a", sort_target=5)) == INVALID_SORT_OPTION
    assert refused(check_range, rpc.RangeRequest(key=b"a" * 600, limit=-1, revision=-1)) is None
    assert refused(check_delete_range, rpc.DeleteRangeRequest(range_end=b"b")) == KEY_NOT_PROVIDED
    assert refused(check_delete_range, rpc.DeleteRangeRequest(key=b"a" * 600)) is None


@pytest.mark.parametrize(
    ("operations", "text"),
    [
        ([put(b"a"), put(b"b")], None),
        ([put(b"a"), put(b"a")], DUPLICATE_KEY),
        ([put(b"b"), delete(b"a", b"c")], DUPLICATE_KEY),
        ([put(b"c"), delete(b"a", b"c")], None),
        ([put(b"a"), delete(b"a")], DUPLICATE_KEY),
        ([delete(b"a"), delete(b"a")], None),
        ([put(b"a"), delete(b"a", b"\0")], None),  # etcd does not detect this one.
        ([nested([put(b"a")], [put(b"a")])], None),
        ([nested([put(b"a")], []), put(b"a")], DUPLICATE_KEY),
        ([nested([put(b"a")], []), nested([], [put(b"a")])], DUPLICATE_KEY),
        ([nested([delete(b"a", b"z")], []), put(b"b")], DUPLICATE_KEY),
        ([nested([put(b"b")], []), delete(b"a", b"z")], DUPLICATE_KEY),
        ([nested([put(b"a")], [delete(b"a")])], None),
        ([nested([nested([put(b"a")], [])], []), put(b"a")], DUPLICATE_KEY),
        ([rpc.RequestOp()], KEY_NOT_FOUND),
        ([put(b"")], KEY_NOT_PROVIDED),
    ],
)
@pytest.mark.parametrize("branch", ["success", "failure"])
def test_invalid_txns_are_refused_with_etcds_texts(
    operations: list[rpc.RequestOp], text: str | None, branch: str
) -> None:
    assert refused(check_txn, rpc.TxnRequest(**{branch: operations})) == text


@pytest.mark.parametrize("kept", ["ignore_value", "ignore_lease"])
@pytest.mark.parametrize("deletion", [delete(b"b"), delete(b"a", b"c"), delete(b"a", b"\0"), delete(b"b", b"\0")])
def test_a_put_that_keeps_its_value_is_refused_in_a_txn_that_deletes_the_key(
    deletion: rpc.RequestOp, kept: str
) -> None:
    keeping = rpc.RequestOp(request_put=rpc.PutRequest(key=b"b", **{kept: True}))
    orders = [
        [deletion, keeping],
        [keeping, deletion],
        [nested([deletion], []), keeping],
        [deletion, nested([], [nested([keeping], [])])],
        [nested([deletion], []), nested([keeping], [put(b"b")])],
    ]

    assert {refused(check_txn, rpc.TxnRequest(failure=operations)) for operations in orders} == {DUPLICATE_KEY}


def test_a_put_may_keep_its_value_in_a_txn_that_deletes_other_keys() -> None:
    keeping = rpc.RequestOp(request_put=rpc.PutRequest(key=b"b", ignore_value=True))

    assert refused(check_txn, rpc.TxnRequest(success=[delete(b"c", b"\0"), keeping, put(b"d")])) is None
    assert refused(check_txn, rpc.TxnRequest(success=[nested([delete(b"a", b"\0")], [keeping])])) is None


def test_nested_txns_share_one_limit_of_operations() -> None:
    puts = [put(b"%d" % number) for number in range(4)]

    assert refused(check_txn, rpc.TxnRequest(success=puts), 4) is None
    assert refused(check_txn, rpc.TxnRequest(success=puts), 3) == TOO_MANY_OPERATIONS
    assert refused(check_txn, rpc.TxnRequest(success=[nested(puts, [])]), 5) is None
    assert refused(check_txn, rpc.TxnRequest(success=[nested(puts, [])]), 4) == TOO_MANY_OPERATIONS
    assert refused(check_txn, rpc.TxnRequest(compare=[rpc.Compare(key=b"a")] * 5), 4) == TOO_MANY_OPERATIONS
    assert refused(check_txn, rpc.TxnRequest(compare=[rpc.Compare()]), 4) == KEY_NOT_PROVIDED


def test_txns_are_nested_up_to_32_levels() -> None:
    """Deeper ones could be read, but the log entry or the response could not."""
    levels = [nested([put(b"a")], [])]
    for _ in range(TXN_NESTING_MAX):
        levels.append(nested([levels[-1]], []))

    assert refused(check_txn, rpc.TxnRequest(failure=levels[-2:-1]), 100) is None
    assert refused(check_txn, rpc.TxnRequest(failure=levels[-1:]), 100) == NESTED_TOO_DEEPLY


def test_sibling_txns_share_one_limit_of_operations() -> None:
    """etcd applies its limit to each of them and allows any number of them."""
    txns = [nested([put(b"%d/%d" % (number, put_)) for put_ in range(7)], []) for number in range(8)]

    assert refused(check_txn, rpc.TxnRequest(success=txns[:7]), 15) is None
    assert refused(check_txn, rpc.TxnRequest(success=txns), 15) is None
    assert refused(check_txn, rpc.TxnRequest(success=txns[:7], failure=txns), 14) == TOO_MANY_OPERATIONS


def test_a_put_within_a_deleted_range_is_refused_among_many_operations() -> None:
    """Comparing every put with every deletion would take 3 seconds for a request of 242 KB, so the check sorts them."""
    deletes = [delete(b"%05d" % number, b"%05d0" % number) for number in range(0, 100, 2)]
    puts = [put(b"%05d" % number) for number in range(1, 50, 2)]

    assert refused(check_txn, rpc.TxnRequest(success=[*deletes, *puts])) is None
    assert refused(check_txn, rpc.TxnRequest(success=[*deletes, *puts, put(b"00098")])) == DUPLICATE_KEY
    assert refused(check_txn, rpc.TxnRequest(success=[*puts, nested([], deletes), put(b"00002")])) == DUPLICATE_KEY


def test_a_batch_may_contain_only_client_operations() -> None:
    assert refused(check_command, store_pb2.Command()) == KEY_NOT_FOUND
    assert refused(check_command, store_pb2.Command(publish=rpc.Member(ID=1))) == KEY_NOT_FOUND
    assert refused(check_command, store_pb2.Command(compaction=rpc.CompactionRequest())) is None
    assert refused(check_command, store_pb2.Command(put=rpc.PutRequest())) == KEY_NOT_PROVIDED
    assert refused(check_command, store_pb2.Command(txn=rpc.TxnRequest(success=[put(b"")]))) == KEY_NOT_PROVIDED


def test_a_txn_above_the_limit_is_refused_without_being_decoded_whole():
    request = rpc.TxnRequest(success=[nested([put(b"%d" % key) for key in range(50)], [])] * 50)

    assert len(Txn(request, 200).put_keys) == 150
    assert len(Txn(request).put_keys) == 2500
    assert refused(check_txn, request) == TOO_MANY_OPERATIONS
