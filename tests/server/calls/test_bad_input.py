"""Requests that are too large, out of range or malformed get a clear error, and the node continues without losing
data.

The fixture `node` runs a test on each node of a cluster of three.
"""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.pb import rpc_pb2, store_pb2
from tests.server.beside_etcd import NodeAndEtcd, delete_op, put_op, range_op, txn_op
from tests.server.grpc_api import Api, Failed
from tests.server.leasing import granted, keeping_alive, lease
from tests.server.process import Servers
from tests.support import wait_for

RangeRequest = rpc_pb2.RangeRequest
Compare = rpc_pb2.Compare

ABSURD = (-(2**63), -(2**31), -1, 2**31, 2**63 - 1)
MEGABYTE = 1 << 20


@pytest.fixture
def kept(node_and_etcd: NodeAndEtcd) -> NodeAndEtcd:
    """Both servers with one key. Afterwards it must still be there, and nothing else."""
    node_and_etcd.both(node_and_etcd.put(b"k", b"1"))
    node_and_etcd.both(node_and_etcd.put(b"k", b"2"))
    return node_and_etcd


def assert_kept(node_and_etcd: NodeAndEtcd) -> None:
    (kv,) = node_and_etcd.both(node_and_etcd.all()).kvs
    assert (kv.value, kv.version) == (b"2", 2)


# Numbers


@pytest.mark.parametrize(
    "field",
    [
        "limit",
        "revision",
        "min_mod_revision",
        "max_mod_revision",
        "min_create_revision",
        "max_create_revision",
    ],
)
def test_out_of_range_numbers_in_a_range_get_etcds_answers(kept: NodeAndEtcd, field: str) -> None:
    # How etcd treats a revision below 1 in a txn depends on whether there was a compaction.
    kept.both(lambda base: rpc_pb2.CompactionRequest(revision=base + 1))
    for number in ABSURD:
        kept.both(kept.all(**{field: number}))
        kept.both(kept.one(b"k", **{field: number}))
        kept.both(kept.all(count_only=True, **{field: number}))
        kept.both(rpc_pb2.TxnRequest(success=[range_op(kept.all(**{field: number}))]))
    assert_kept(kept)


@pytest.mark.parametrize("lease", ABSURD)
def test_a_put_with_an_unknown_lease_is_refused(kept: NodeAndEtcd, lease: int) -> None:
    put = kept.put(b"k", b"leased", lease=lease)

    assert kept.both(put) == Failed("NOT_FOUND", "etcdserver: requested lease not found")
    assert kept.both(rpc_pb2.TxnRequest(success=[put_op(put)])).code == "NOT_FOUND"
    assert kept.both(kept.put(b"k", b"", lease=lease, ignore_value=True)).code == "NOT_FOUND"
    assert_kept(kept)


@pytest.mark.parametrize("revision", [number for number in ABSURD if number > 0])
def test_compacting_to_an_invalid_revision_is_refused(kept: NodeAndEtcd, revision: int) -> None:
    refusal = kept.both(rpc_pb2.CompactionRequest(revision=revision))

    assert refusal == Failed("OUT_OF_RANGE", "etcdserver: mvcc: required revision is a future revision")
    assert_kept(kept)


@pytest.mark.parametrize("revision", [-(2**63), -1, 0])
def test_compacting_to_revision_zero_is_refused_after_a_compaction(kept: NodeAndEtcd, revision: int) -> None:
    """Before the first compaction etcd accepts any number below 1, with effects that are not copied."""
    kept.both(lambda base: rpc_pb2.CompactionRequest(revision=base + 1))

    refusal = kept.both(rpc_pb2.CompactionRequest(revision=revision, physical=True))

    assert refusal == Failed("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted")
    assert_kept(kept)


@pytest.mark.long
@pytest.mark.parametrize("number", [-(2**31), -1, 3, 5, 2**31 - 1])
def test_unknown_sort_options_are_refused(node: Api, number: int) -> None:
    """As in etcd 3.5; they crash etcd 3.4."""
    node.put(b"sorted", b"v")
    for options in ({"sort_order": number}, {"sort_target": number if number in (-1, 5) else -7}):
        request = RangeRequest(key=b"sorted", **options)
        refused = Failed("INVALID_ARGUMENT", "etcdserver: invalid sort option")
        assert node.kv(request) == refused
        assert node.kv(RangeRequest(key=b"sorted", serializable=True, **options)) == refused
        assert node.kv(rpc_pb2.TxnRequest(success=[range_op(request)])) == refused


def test_unknown_compares_get_etcds_answers(kept: NodeAndEtcd) -> None:
    for number in (-1, 4, 99):
        for options in (
            {"result": number, "version": 2},
            {"target": number + 1 if number > 0 else number, "result": Compare.EQUAL, "version": 2},
        ):
            kept.both(rpc_pb2.TxnRequest(compare=[Compare(key=kept.key(b"k"), **options)]))
    for number in ABSURD:
        for target, name in ((Compare.VERSION, "version"), (Compare.MOD, "mod_revision"), (Compare.LEASE, "lease")):
            compare = Compare(key=kept.key(b"k"), target=target, result=Compare.LESS, **{name: number})
            kept.both(rpc_pb2.TxnRequest(compare=[compare]))
    assert_kept(kept)


@pytest.mark.parametrize("revision", [number for number in ABSURD if number > 0])
def test_hashing_a_future_revision_is_refused(node: Api, etcd: Api, revision: int) -> None:
    request = rpc_pb2.HashKVRequest(revision=revision)

    answers = [api.call("etcdserverpb.Maintenance", "HashKV", request) for api in (node, etcd)]

    assert (
        answers[0] == answers[1] == Failed("OUT_OF_RANGE", "etcdserver: mvcc: required revision is a future revision")
    )


@pytest.mark.long
@pytest.mark.parametrize("revision", [-(2**63), -1])
def test_hashing_a_negative_revision_does_not_stop_the_node(node: Api, revision: int) -> None:
    node.call("etcdserverpb.Maintenance", "HashKV", rpc_pb2.HashKVRequest(revision=revision))

    assert not isinstance(node.put(b"alive", b"v"), Failed)


# Ranges


def test_a_range_whose_end_is_before_its_start_is_empty(kept: NodeAndEtcd) -> None:
    key, before = kept.key(b"k"), kept.key(b"a")

    assert kept.both(RangeRequest(key=key, range_end=before)).count == 0
    assert kept.both(RangeRequest(key=key, range_end=key)).count == 0
    assert kept.both(rpc_pb2.DeleteRangeRequest(key=key, range_end=before, prev_kv=True)).deleted == 0
    assert kept.both(rpc_pb2.DeleteRangeRequest(key=key, range_end=key)).deleted == 0
    compare = Compare(key=key, range_end=before, target=Compare.VERSION, result=Compare.EQUAL, version=0)
    kept.both(rpc_pb2.TxnRequest(compare=[compare], success=[delete_op(kept.delete(b"k", range_end=before))]))
    assert_kept(kept)


# Sizes

TOO_LARGE = Failed("INVALID_ARGUMENT", "etcdserver: request is too large")


def test_only_requests_over_the_size_limit_are_refused(kept: NodeAndEtcd) -> None:
    value = b"x" * MEGABYTE

    assert kept.both(kept.put(b"large", b"x" * (3 * MEGABYTE // 2 + 1))) == TOO_LARGE
    puts = [put_op(kept.put(b"%d" % number, b"x" * 20_000)) for number in range(100)]
    assert kept.both(rpc_pb2.TxnRequest(success=puts)) == TOO_LARGE
    assert kept.both(rpc_pb2.TxnRequest(failure=[txn_op(rpc_pb2.TxnRequest(success=puts))])) == TOO_LARGE
    assert_kept(kept)
    kept.both(kept.put(b"large", value))
    kept.both(kept.put(b"large", value + value[: MEGABYTE // 2 - 600]))
    assert len(kept.both(kept.one(b"large")).kvs[0].value) == 3 * MEGABYTE // 2 - 600


@pytest.mark.long
def test_a_message_over_the_grpc_limit_is_refused_without_reading_it(node: Api) -> None:
    refusal = node.put(b"huge", b"x" * (20 * MEGABYTE))

    assert isinstance(refusal, Failed)
    assert refusal.code == "RESOURCE_EXHAUSTED"
    assert not node.get(b"huge").kvs


@pytest.mark.long
@pytest.mark.parametrize("size", [511, 512, 2000, 1_000_000])
def test_a_key_may_be_as_large_as_a_request(node: Api, size: int) -> None:
    key = b"K" * size

    # Only when the cluster version allows it, soon after the start.
    wait_for(lambda: not isinstance(node.put(key, b"v"), Failed))
    answer = node.kv(rpc_pb2.TxnRequest(success=[put_op(rpc_pb2.PutRequest(key=key))]))

    assert answer.succeeded
    assert node.kv(RangeRequest(key=key)).count == 1
    assert [kv.key for kv in node.kv(RangeRequest(key=key, range_end=key + b"\xff")).kvs] == [key]
    assert node.kv(rpc_pb2.DeleteRangeRequest(key=key)).deleted == 1
    assert node.kv(rpc_pb2.TxnRequest(compare=[Compare(key=key, version=0)])).succeeded


@pytest.mark.long
def test_request_limits_follow_the_flags(servers: Servers) -> None:
    api = Api(servers.start("--max-request-bytes", "2000", "--max-txn-ops", "2").ready().endpoint)

    def puts(count: int) -> rpc_pb2.TxnRequest:
        return rpc_pb2.TxnRequest(success=[put_op(rpc_pb2.PutRequest(key=b"%d" % number)) for number in range(count)])

    assert api.put(b"k", b"x" * 2000) == TOO_LARGE
    assert not isinstance(api.put(b"k", b"x" * 1900), Failed)
    assert api.kv(puts(3)) == Failed("INVALID_ARGUMENT", "etcdserver: too many operations in txn request")
    assert not isinstance(api.kv(puts(2)), Failed)
    api.close()


@pytest.mark.long
def test_a_database_over_its_quota_refuses_puts_but_not_deletes(servers: Servers) -> None:
    """No lease can be granted either, but existing leases are still renewed."""
    api = Api(servers.start("--quota-backend-bytes", str(2 * MEGABYTE), "--limit-history=false").ready().endpoint)
    lease_id, refusal = granted(api, 3600), None
    for number in range(200):
        refusal = api.put(b"k%d" % number, b"x" * 100_000)
        if isinstance(refusal, Failed):
            break
        api.call(
            "etcdserverpb.Maintenance", "HashKV", rpc_pb2.HashKVRequest()
        )  # Commits, because the sizes are those of the file.

    assert refusal == Failed("RESOURCE_EXHAUSTED", "etcdserver: mvcc: database space exceeded")
    assert refusal.outcome == "not-applied"
    assert api.kv(rpc_pb2.TxnRequest(success=[put_op(rpc_pb2.PutRequest(key=b"k"))])) == refusal
    assert lease(api, rpc_pb2.LeaseGrantRequest(TTL=3600)) == refusal
    with keeping_alive(api) as stream:
        stream.renew(lease_id)
        assert stream.next().TTL == 3600
    assert not isinstance(lease(api, rpc_pb2.LeaseRevokeRequest(ID=lease_id)), Failed)
    assert api.kv(RangeRequest(key=b"k0")).count == 1
    assert api.kv(rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")).deleted > 10
    api.close()


# Malformed requests


GARBAGE: dict[str, bytes] = {
    "random": bytes(range(255, 0, -1)),
    "cut": rpc_pb2.PutRequest(key=b"garbage", value=b"v" * 100).SerializeToString()[:-50],
    "wrong types": b"\x08\x96\x01\x15\x00\x00\x00\x00",
    "a group that never ends": b"\x0b" * 1000,
    "zeros": bytes(100),
}
PATHS = (
    ("etcdserverpb.KV", "Range"),
    ("etcdserverpb.KV", "Put"),
    ("etcdserverpb.KV", "DeleteRange"),
    ("etcdserverpb.KV", "Txn"),
    ("etcdserverpb.KV", "Compact"),
    ("etcdserverpb.Lease", "LeaseGrant"),
    ("etcdserverpb.Lease", "LeaseRevoke"),
    ("etcdserverpb.Lease", "LeaseTimeToLive"),
    ("raftkv.store.Store", "Batches"),
)


def ask(api: Api, service: str, name: str, request: bytes) -> Any:
    """Send a single request of an RPC, or one batch on a stream."""
    return api.batch(request) if name == "Batches" else api.call(service, name, request)


@pytest.mark.long
@pytest.mark.parametrize("garbage", GARBAGE)
def test_a_malformed_protobuf_request_is_refused_and_the_node_continues(node: Api, garbage: str) -> None:
    before = node.get(b"-").header.revision

    for service, name in PATHS:
        answer = ask(node, service, name, GARBAGE[garbage])
        if garbage != "wrong types":  # Some messages treat these as unknown fields.
            assert isinstance(answer, Failed), f"{service}/{name}"
            assert answer.code == "INTERNAL", answer
            assert answer.text.startswith("grpc: error unmarshalling request: "), answer
            assert answer.outcome == "not-applied"

    assert node.get(b"-").header.revision == before
    assert not isinstance(node.put(b"alive", b"v"), Failed)


def nested(depth: int) -> bytes:
    """Nested txns, encoded by hand because the Python library refuses so many levels."""
    message = b""
    for _ in range(depth):
        operation = b"\x22" + varint(len(message)) + message
        message = b"\x12" + varint(len(operation)) + operation
    return message


def varint(number: int) -> bytes:
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    return bytes([*out, number])


@pytest.mark.long
def test_txns_nested_too_deeply_are_refused(nodes: dict[str, Api]) -> None:
    """Log entries and responses add levels to a request, and protobuf reads 100 levels."""
    for depth in (1, 31, 32, 33, *range(45, 55), 100, 5000):
        for api in nodes.values():
            answer = api.call("etcdserverpb.KV", "Txn", nested(depth))
            assert isinstance(answer, Failed) == (depth > 32), answer
            if isinstance(answer, Failed):
                assert answer.code in ("INTERNAL", "INVALID_ARGUMENT"), answer
                assert answer.outcome == "not-applied"
            command = b"\x1a" + varint(len(nested(depth))) + nested(depth)
            batch = api.batch(b"\x7a" + varint(len(command)) + command)
            refused = isinstance(batch, Failed) or batch.answers[0].WhichOneof("result") == "failure"
            assert refused == (depth > 32), batch

    for api in nodes.values():
        assert not isinstance(api.put(b"alive", b"v"), Failed)


def unknown_groups(depth: int) -> bytes:
    """An unknown field nested in itself, as a group, because parsers follow groups to the innermost level."""
    tag = 200 << 3
    return varint(tag | 3) * depth + varint(tag | 4) * depth


@pytest.mark.long
def test_deeply_nested_unknown_fields_never_reach_the_log(nodes: dict[str, Api]) -> None:
    """A log entry adds levels of nesting. One that can no longer be parsed stops every node, again after each
    restart.
    """
    requests = {
        ("etcdserverpb.KV", "Put"): rpc_pb2.PutRequest(key=b"deep", value=b"v"),
        ("etcdserverpb.KV", "DeleteRange"): rpc_pb2.DeleteRangeRequest(key=b"nothing"),
        ("etcdserverpb.KV", "Txn"): rpc_pb2.TxnRequest(success=[put_op(rpc_pb2.PutRequest(key=b"deep"))]),
        ("etcdserverpb.KV", "Compact"): rpc_pb2.CompactionRequest(revision=1),
        ("etcdserverpb.Lease", "LeaseGrant"): rpc_pb2.LeaseGrantRequest(TTL=60),
        ("etcdserverpb.Lease", "LeaseRevoke"): rpc_pb2.LeaseRevokeRequest(ID=77),
        ("etcdserverpb.Maintenance", "Alarm"): rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE),
        ("raftkv.store.Store", "Batches"): store_pb2.BatchRequest(commands=[put_command(b"deep")]),
        ("raftkv.store.Store", "OpenSession"): store_pb2.OpenSessionRequest(),
    }
    for (service, name), request in requests.items():
        for depth in range(96, 103):
            answer = ask(nodes["n1"], service, name, request.SerializeToString() + unknown_groups(depth))
            is_bytes = isinstance(answer, Failed) and answer.code == "INTERNAL"
            assert is_bytes == (depth > 100), (name, depth, answer)
    with keeping_alive(nodes["n1"]) as stream:
        for depth in range(96, 101):
            stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=77).SerializeToString() + unknown_groups(depth))
            assert stream.next().TTL == 0

    for api in nodes.values():
        assert not isinstance(api.put(b"alive", b"v"), Failed)


def put_command(key: bytes) -> store_pb2.Command:
    return store_pb2.Command(put=rpc_pb2.PutRequest(key=key))
