"""An `Operation` carries one request of the client and its result. Several are encoded as one batch."""

from __future__ import annotations

import threading

import pytest

from raftkv.client import calls
from raftkv.client.operation import ThreadWaiter, batch_request
from raftkv.client.transaction import OPERATIONS, TxnBuilder
from raftkv.pb import rpc_pb2, store_pb2
from tests.support import WAIT_S


@pytest.mark.long
@pytest.mark.parametrize("size", [0, 1, 100, 110, 115, 120, 121, 122, 125, 126, 127, 128, 16_000, 16_400, 3_000_000])
def test_hand_written_encoding_equals_protobufs(size: int) -> None:
    operation = calls.put("key", b"x" * size)

    request = store_pb2.BatchRequest.FromString(batch_request([operation, operation]))

    command = store_pb2.Command(put=rpc_pb2.PutRequest(key=b"key", value=b"x" * size))
    assert request == store_pb2.BatchRequest(commands=[command, command])
    assert request.SerializeToString() == batch_request([operation, operation])


def test_every_operation_of_a_batch_has_the_right_field() -> None:
    operations = [
        calls.put("k", "v"),
        calls.get("k"),
        calls.delete("k"),
        calls.txn(TxnBuilder().then(OPERATIONS.put("k", "v"))._request),
    ]

    request = store_pb2.BatchRequest.FromString(batch_request(operations))

    fields = [command.WhichOneof("operation") for command in request.commands]
    assert fields == ["put", "range", "delete_range", "txn"] == [operation.kind.name for operation in operations]


def test_slow_and_large_operations_are_sent_alone() -> None:
    assert calls.compact(7, physical=True).alone
    assert calls.range_page(calls.range_request(prefix="a")).alone
    assert not calls.range_page(calls.range_request(prefix="a", limit=10)).alone
    assert not calls.get("a").alone


def test_a_thread_sleeps_until_its_result_arrives() -> None:
    waiter = ThreadWaiter()
    threading.Timer(0.01, waiter.set_result, ["answer"]).start()

    assert waiter.sleep(WAIT_S)
    assert waiter.result() == "answer"
    assert waiter.done()


def test_a_waiting_thread_gets_the_exception() -> None:
    waiter = ThreadWaiter()
    waiter.set_exception(KeyError("gone"))

    with pytest.raises(KeyError):
        waiter.result()
