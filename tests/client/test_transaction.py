"""The builder of transactions, `kv.txn().when(…).then(…).otherwise(…)`, and its conditions."""

from __future__ import annotations

import pytest

from raftkv.client.transaction import OPERATIONS, KeyReference, TxnBuilder
from raftkv.errors import ConfigError
from raftkv.pb import rpc_pb2


def test_transaction_conditions_are_written_as_python_comparisons() -> None:
    key = KeyReference("k")
    conditions = [
        key.value == "v",
        key.value != b"v",
        key.version < 3,
        key.mod_revision > 4,
        key.create_revision == 5,
        key.lease == 0,
        key.exists,
        key.missing,
    ]

    c = rpc_pb2.Compare
    assert [condition._compare for condition in conditions] == [
        c(key=b"k", target=c.VALUE, result=c.EQUAL, value=b"v"),
        c(key=b"k", target=c.VALUE, result=c.NOT_EQUAL, value=b"v"),
        c(key=b"k", target=c.VERSION, result=c.LESS, version=3),
        c(key=b"k", target=c.MOD, result=c.GREATER, mod_revision=4),
        c(key=b"k", target=c.CREATE, result=c.EQUAL, create_revision=5),
        c(key=b"k", target=c.LEASE, result=c.EQUAL, lease=0),
        c(key=b"k", target=c.VERSION, result=c.GREATER, version=0),
        c(key=b"k", target=c.VERSION, result=c.EQUAL, version=0),
    ]


@pytest.mark.long
def test_a_transaction_condition_has_no_truth_value() -> None:
    key = KeyReference("k")

    with pytest.raises(TypeError, match="compared by the server"):
        bool(key.version == 0 and key.lease == 0)


@pytest.mark.parametrize("reference", [KeyReference("k"), KeyReference("k").value])
def test_a_key_of_a_condition_has_no_truth_value(reference: object) -> None:
    with pytest.raises(TypeError, match=r"use kv\.get"):
        bool(reference)


def test_a_transaction_condition_must_compare_equal_types() -> None:
    with pytest.raises(TypeError, match="version is compared with an int"):
        _ = KeyReference("k").version == "1"
    with pytest.raises(TypeError, match="numbers are compared with == and != only"):
        _ = KeyReference("k").value > 9
    assert (KeyReference("k").value == 9)._compare.value == b"9"


def test_repeated_when_then_and_otherwise_are_combined() -> None:
    key, op = KeyReference("k"), OPERATIONS
    nested = TxnBuilder().then(op.delete("n"))

    builder = TxnBuilder().when(key.exists).when(key.version > 1).then(op.put("a", "1"), op.get("b"))
    builder.then(op.txn(nested)).otherwise(op.range(prefix="c", limit=2))

    request = builder._request
    assert len(request.compare) == 2
    assert [operation.WhichOneof("request") for operation in request.success] == [
        "request_put",
        "request_range",
        "request_txn",
    ]
    assert request.failure[0].request_range.limit == 2


def test_an_invalid_transaction_argument_is_named() -> None:
    with pytest.raises(ConfigError, match=r"when\(\) takes conditions"):
        TxnBuilder().when(True)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="a transaction takes operations"):
        TxnBuilder().then("put")  # type: ignore[arg-type]


def nested(levels: int) -> TxnBuilder:
    builder = TxnBuilder()
    for _ in range(levels):
        builder = TxnBuilder().then(OPERATIONS.txn(builder))
    return builder


def test_transactions_that_are_nested_too_deeply_are_refused() -> None:
    with pytest.raises(ConfigError, match="nested too deeply; allowed: 32 levels"):
        nested(200)
