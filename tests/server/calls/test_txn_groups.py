"""Which transactions join a group. The others are paced, so that few of them share the limits of one log entry.

A *group* is a set of calls that arrive together, and enter the log as one submission.
"""

import pytest

from raftkv.pb import paths, rpc_pb2
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services.kv import KvService


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    ("then_count", "else_count", "joins"), [(7, 0, True), (3, 4, True), (5, 5, False), (9, 0, False)]
)
async def test_both_branches_decide_whether_a_txn_joins_a_group(then_count, else_count, joins, is_nested):
    service = KvService(None, WriteChecks(request_bytes_max=1 << 20, txn_ops_max=128), LongReadLimit())
    puts = [{"request_put": {"key": b"%d" % number}} for number in range(9)]
    txn = rpc_pb2.TxnRequest(success=puts[:then_count], failure=puts[:else_count])
    if is_nested:
        txn = rpc_pb2.TxnRequest(success=[{"request_txn": txn}])

    assert (service.grouped()[paths.TXN].prepare(txn) is not None) == joins
