"""Only requests that are serializable as a whole are answered without a quorum."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest

import raftkv
from raftkv.errors import FUTURE_REVISION, DeadlineExceeded, FutureRevision
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths
from raftkv.pb import rpc_pb2 as rpc
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services.kv import KvService
from tests.node.support import TIMEOUT_S, member
from tests.server.gates import anonymous_context
from tests.server.grpc_api import Api, Failed

LIMITS = WriteChecks(request_bytes_max=1 << 20, txn_ops_max=128)
COMPARE = rpc.Compare(key=b"key", target=rpc.Compare.CREATE, result=rpc.Compare.EQUAL, create_revision=0)


@pytest.fixture
async def kv(tmp_path: Path) -> AsyncIterator[KvService]:
    """One node of three, without a connection to the others."""
    async with member(tmp_path, voters=(1, 2, 3)) as this:
        yield KvService(this.node, LIMITS, LongReadLimit())


def of_range(*, serializable: bool) -> rpc.RequestOp:
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=b"key", serializable=serializable))


async def test_a_txn_of_serializable_ranges_needs_no_quorum(kv: KvService) -> None:
    local = of_range(serializable=True)

    request = rpc.TxnRequest(compare=[COMPARE], success=[local, local], failure=[local])
    answer = rpc.TxnResponse.FromString(await kv.txn(request, anonymous_context(TIMEOUT_S)))

    assert answer.succeeded
    assert [one.response_range.count for one in answer.responses] == [0, 0]


@pytest.mark.long
@pytest.mark.parametrize(
    "request_",
    [
        rpc.TxnRequest(success=[of_range(serializable=True), of_range(serializable=False)]),
        rpc.TxnRequest(success=[of_range(serializable=True)], failure=[of_range(serializable=False)]),
        rpc.TxnRequest(compare=[COMPARE]),
    ],
    ids=["one range is not", "one on the other branch is not", "compares alone"],
)
async def test_a_txn_with_a_linearizable_range_needs_a_quorum(kv: KvService, request_: rpc.TxnRequest) -> None:
    with pytest.raises(DeadlineExceeded):
        await kv.txn(request_, anonymous_context(0.05))


async def test_a_serializable_read_of_a_future_revision_says_so_without_a_quorum(kv: KvService) -> None:
    with pytest.raises(FutureRevision):
        await kv.range(rpc.RangeRequest(key=b"key", revision=2, serializable=True), anonymous_context(0.5))


@pytest.mark.long
def test_a_serializable_read_waits_for_a_revision_that_the_member_is_about_to_get() -> None:
    """etcd's STM reads at a revision that it has got from another member."""
    with LocalCluster.temporary(nodes=3) as cluster:
        cluster.up()
        leader = cluster.leader(deadline_s=TIMEOUT_S)
        follower = next(cluster.endpoint(name) for name in cluster.names if name != leader)
        with (
            closing(Api(cluster.endpoint(leader))) as writer,
            closing(Api(follower)) as api,
            raftkv.connect(follower) as client,
        ):
            stream = api.channel.unary_stream(
                paths.RANGE_STREAM, response_deserializer=rpc.RangeStreamResponse.FromString
            )
            routes = (
                lambda one: api.kv(one).count,
                lambda one: api.kv(rpc.TxnRequest(success=[{"request_range": one}])).responses[0].response_range.count,
                lambda one: next(stream(one.SerializeToString())).range_response.count,
                lambda one: client.get(one.key, revision=one.revision, serializable=True),
            )
            cluster.delay(0.05)  # The follower learns of each commit this much later.

            for route in routes:
                revision = writer.put(b"key", b"value").header.revision
                assert route(rpc.RangeRequest(key=b"key", revision=revision, serializable=True))

            beyond = api.kv(rpc.RangeRequest(key=b"key", revision=revision + 1, serializable=True))
            assert beyond == Failed("OUT_OF_RANGE", FUTURE_REVISION)
