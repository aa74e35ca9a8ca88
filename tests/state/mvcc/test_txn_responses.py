"""The parts of a TxnResponse that are encoded by hand have the same bytes as protobuf's."""

from __future__ import annotations

import pytest

from raftkv.pb import rpc_pb2
from raftkv.pb.encode_responses import put_result, txn_start


@pytest.mark.parametrize("revision", [1, 127, 128, 16_384, 2**35 + 5, 2**63 - 1])
@pytest.mark.parametrize("succeeded", [False, True])
def test_the_response_to_a_txn_of_puts_is_encoded_like_a_message(revision, succeeded):
    header = {"revision": revision}
    results = [{"response_put": {"header": header}}] * 2
    expected = rpc_pb2.TxnResponse(header=header, succeeded=succeeded, responses=results)

    assert txn_start(revision, succeeded=succeeded) + put_result(revision) * 2 == expected.SerializeToString()
