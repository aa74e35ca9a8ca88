"""The headers of responses, as clients read them that do not merge fields which occur twice."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from google.protobuf.unknown_fields import UnknownFieldSet

from raftkv.net.listeners.call import whole
from raftkv.net.listeners.rpc import MethodCounts
from raftkv.pb import rpc_pb2
from raftkv.server.calls import validation
from raftkv.server.calls.call_groups import RequestGroup
from raftkv.server.calls.context import Context
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.read_calls import ReadCalls
from raftkv.server.calls.responses import submit_group
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services.kv import KvService
from raftkv.state.auth import ANONYMOUS
from tests.node.support import put
from tests.server.calls.test_call_groups import FakeCall

COMPLETE = rpc_pb2.ResponseHeader(cluster_id=5, member_id=2, revision=7, raft_term=3)
REVISION_ONLY = rpc_pb2.ResponseHeader(revision=7)
"""The header that the state machine creates."""


def last_header(response: bytes) -> rpc_pb2.ResponseHeader:
    """The header that protobufjs returns if a response has several: it uses the last one, and does not merge them."""
    fields = UnknownFieldSet(rpc_pb2.StatusRequest.FromString(response))
    return rpc_pb2.ResponseHeader.FromString([one.data for one in fields if one.field_number == 1][-1])


def node_with(**methods: Any) -> Any:
    raft = SimpleNamespace(
        node_id=COMPLETE.member_id, term=COMPLETE.raft_term, membership=SimpleNamespace(voters={1, 2, 3})
    )
    return SimpleNamespace(cluster_id=COMPLETE.cluster_id, raft=raft, **methods)


def test_the_last_header_of_a_write_response_is_complete() -> None:
    """If it has no revision, every candidate of an election with the npm package etcd3 is elected."""
    written = rpc_pb2.TxnResponse(header=REVISION_ONLY, succeeded=True)
    node = node_with(submit_then=lambda _raw, _count, complete, **_: complete([written]))
    responses: list[Any] = []

    submit_group(node, RequestGroup([validation.check_built(put(b"k"), ANONYMOUS)], ANONYMOUS, 1.0), responses.extend)

    assert [last_header(one) for one in responses] == [COMPLETE]


async def test_the_last_header_of_a_get_response_is_complete() -> None:
    found = rpc_pb2.RangeResponse(header=REVISION_ONLY, count=1).SerializeToString()

    def read_then(job: Callable[[Any], Any], complete: Callable[[Any], None], **_: Any) -> None:
        complete(job(SimpleNamespace(revision=REVISION_ONLY.revision)))

    reads = ReadCalls(
        node_with(read_then=read_then), lambda *_: [found], MethodCounts(), short_max=1, timeout_s=lambda _: 1.0
    )

    reads.add(b"key", call := FakeCall(), ANONYMOUS)

    assert last_header(call.result) == COMPLETE


async def test_the_last_header_of_a_range_response_is_complete() -> None:
    found = rpc_pb2.RangeResponse(header=REVISION_ONLY, count=3).SerializeToString()
    machine = SimpleNamespace(
        revision=REVISION_ONLY.revision,
        operation_counts=SimpleNamespace(first_scanned=0, sorted_bytes=0),
        range_slices=lambda *_: iter([found]),
    )

    async def read(job: Callable[[Any], Any], **_: Any) -> Any:
        return job(machine)

    limits = WriteChecks(request_bytes_max=1 << 20, txn_ops_max=128)
    service = KvService(node_with(read=read, read_local=read), limits, LongReadLimit())

    response = await service.range(rpc_pb2.RangeRequest(key=b"a", range_end=b"b"), Context(ANONYMOUS, 1.0))

    assert last_header(whole(response)) == COMPLETE
