"""The KV API through every node, compared with a real etcd: options, transactions, headers, errors.

`tests/state/mvcc` compares random operations on the store; these tests cover the server.

The fixture `node` runs a test on each node of a cluster of three. `api` is a client of a one-node cluster.
"""

from __future__ import annotations

import itertools

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.pb import rpc_pb2
from tests.server.beside_etcd import NodeAndEtcd, delete_op, put_op, range_op, txn_op
from tests.server.grpc_api import Api, Failed

RangeRequest = rpc_pb2.RangeRequest
Compare = rpc_pb2.Compare


def fill(node_and_etcd: NodeAndEtcd) -> None:
    """Three keys, one written twice, one deleted: revisions 1 to 6 of the test."""
    for name, value in ((b"a", b"1"), (b"b", b"3"), (b"c", b"2"), (b"a", b"9"), (b"d", b"0")):
        node_and_etcd.both(node_and_etcd.put(name, value))
    node_and_etcd.both(node_and_etcd.delete(b"d"))


# Range


def test_range_supports_every_option(node_and_etcd: NodeAndEtcd) -> None:
    fill(node_and_etcd)
    for options in (
        {},
        {"limit": 2},
        {"limit": 3},
        {"keys_only": True},
        {"count_only": True},
        {"count_only": True, "limit": 1},
        {"keys_only": True, "limit": 1},
        {"serializable": False, "limit": 1, "sort_order": RangeRequest.DESCEND},
    ):
        assert node_and_etcd.both(node_and_etcd.all(**options)).count == 3
    for order, target in itertools.product(RangeRequest.SortOrder.values(), RangeRequest.SortTarget.values()):
        node_and_etcd.both(node_and_etcd.all(sort_order=order, sort_target=target))
        node_and_etcd.both(node_and_etcd.all(sort_order=order, sort_target=target, limit=2))
    for bound, offset in itertools.product(
        ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"), range(1, 6)
    ):
        node_and_etcd.both(lambda base, b=bound, o=offset: node_and_etcd.all(**{b: base + o}))


def test_range_supports_one_key_open_ends_and_empty_ranges(node_and_etcd: NodeAndEtcd) -> None:
    fill(node_and_etcd)

    assert node_and_etcd.both(node_and_etcd.one(b"a")).kvs[0].value == b"9"
    assert not node_and_etcd.both(node_and_etcd.one(b"d")).kvs
    assert not node_and_etcd.both(node_and_etcd.one(b"nothing")).kvs
    assert node_and_etcd.both(RangeRequest(key=node_and_etcd.key(b"b"), range_end=node_and_etcd.end)).count == 2
    assert node_and_etcd.both(RangeRequest(key=node_and_etcd.key(b"b"), range_end=node_and_etcd.key(b"c"))).count == 1
    assert node_and_etcd.both(RangeRequest(key=b"\xff" * 8, range_end=b"\0")).count == 0


def test_range_reads_old_revisions(node_and_etcd: NodeAndEtcd) -> None:
    fill(node_and_etcd)

    for offset in range(1, 7):
        node_and_etcd.both(lambda base, o=offset: node_and_etcd.all(revision=base + o))
        node_and_etcd.both(lambda base, o=offset: node_and_etcd.one(b"a", revision=base + o))


@pytest.mark.long
def test_a_serializable_range_sees_the_nodes_own_writes(node: Api) -> None:
    written = node.put(b"own", b"v").header.revision

    found = node.kv(RangeRequest(key=b"own", serializable=True))

    assert (found.kvs[0].value, found.header.revision >= written) == (b"v", True)


# Put and DeleteRange


def test_put_supports_every_option(node_and_etcd: NodeAndEtcd) -> None:
    node_and_etcd.both(node_and_etcd.put(b"k", b"1", prev_kv=True))
    assert node_and_etcd.both(node_and_etcd.put(b"k", b"2", prev_kv=True)).prev_kv.value == b"1"
    node_and_etcd.both(node_and_etcd.put(b"k", ignore_value=True))
    assert node_and_etcd.both(node_and_etcd.put(b"k", ignore_value=True, prev_kv=True)).prev_kv.value == b"2"
    node_and_etcd.both(node_and_etcd.put(b"k", b"3", ignore_lease=True))
    node_and_etcd.both(node_and_etcd.put(b"k", ignore_value=True, ignore_lease=True))
    node_and_etcd.both(node_and_etcd.put(b"empty"))

    assert node_and_etcd.both(node_and_etcd.one(b"k")).kvs[0].version == 6


def test_delete_range_supports_every_option(node_and_etcd: NodeAndEtcd) -> None:
    fill(node_and_etcd)

    assert node_and_etcd.both(node_and_etcd.delete(b"nothing")).deleted == 0
    assert node_and_etcd.both(node_and_etcd.delete(b"a", prev_kv=True)).prev_kvs[0].value == b"9"
    assert node_and_etcd.both(node_and_etcd.delete(b"a", prev_kv=True)).deleted == 0
    assert node_and_etcd.both(node_and_etcd.delete(b"b", range_end=node_and_etcd.end, prev_kv=True)).deleted == 2
    assert node_and_etcd.both(node_and_etcd.all()).count == 0


# Txn


def test_a_txn_answers_each_operation_and_has_one_revision(node_and_etcd: NodeAndEtcd) -> None:
    fill(node_and_etcd)

    answer = node_and_etcd.both(
        rpc_pb2.TxnRequest(
            compare=[Compare(key=node_and_etcd.key(b"a"), target=Compare.VALUE, result=Compare.EQUAL, value=b"9")],
            success=[
                put_op(node_and_etcd.put(b"a", b"10", prev_kv=True)),
                range_op(node_and_etcd.all()),
                delete_op(node_and_etcd.delete(b"b", prev_kv=True)),
                put_op(node_and_etcd.put(b"e", b"5")),
                range_op(node_and_etcd.all(keys_only=True)),
            ],
            failure=[range_op(node_and_etcd.all())],
        )
    )

    assert answer.succeeded
    assert not answer.responses[0].response_put.header.cluster_id


@pytest.mark.parametrize("matches", [True, False])
def test_nested_txns_select_their_branches(node_and_etcd: NodeAndEtcd, matches: bool) -> None:
    fill(node_and_etcd)
    version = Compare(
        key=node_and_etcd.key(b"a"), target=Compare.VERSION, result=Compare.EQUAL, version=2 if matches else 7
    )

    def branch(name: bytes) -> list[rpc_pb2.RequestOp]:
        inner = rpc_pb2.TxnRequest(
            compare=[version],
            success=[put_op(node_and_etcd.put(name + b"1", b"then")), range_op(node_and_etcd.all())],
            failure=[delete_op(node_and_etcd.delete(b"c"))],
        )
        return [txn_op(inner), put_op(node_and_etcd.put(name, b"outer"))]

    node_and_etcd.both(rpc_pb2.TxnRequest(compare=[version], success=branch(b"s"), failure=branch(b"f")))
    node_and_etcd.both(node_and_etcd.all())


def test_a_txn_supports_every_compare(node_and_etcd: NodeAndEtcd) -> None:
    fill(node_and_etcd)
    relations = (Compare.EQUAL, Compare.GREATER, Compare.LESS, Compare.NOT_EQUAL)
    for name, relation in itertools.product((b"a", b"nothing"), relations):
        for target, operand in (
            (Compare.VERSION, {"version": 2}),
            (Compare.CREATE, {"create_revision": 0}),
            (Compare.MOD, {"mod_revision": 1}),
            (Compare.VALUE, {"value": b"9"}),
            (Compare.LEASE, {"lease": 0}),
        ):
            compare = Compare(key=node_and_etcd.key(name), target=target, result=relation, **operand)
            node_and_etcd.both(rpc_pb2.TxnRequest(compare=[compare], success=[range_op(node_and_etcd.one(b"a"))]))
    whole = Compare(
        key=node_and_etcd.prefix, range_end=node_and_etcd.end, target=Compare.VERSION, result=Compare.LESS, version=3
    )
    assert node_and_etcd.both(rpc_pb2.TxnRequest(compare=[whole])).succeeded


def test_txns_without_writes_create_no_revision(node_and_etcd: NodeAndEtcd) -> None:
    fill(node_and_etcd)

    node_and_etcd.both(rpc_pb2.TxnRequest())
    node_and_etcd.both(rpc_pb2.TxnRequest(success=[range_op(node_and_etcd.all())]))

    node_and_etcd.both(node_and_etcd.one(b"a"))


# Compact


@pytest.mark.parametrize("physical", [False, True])
def test_compacted_revisions_cannot_be_read(node_and_etcd: NodeAndEtcd, physical: bool) -> None:
    fill(node_and_etcd)

    node_and_etcd.both(lambda base: rpc_pb2.CompactionRequest(revision=base + 4, physical=physical))

    for offset in (3, 4, 5, 6, 7):
        node_and_etcd.both(lambda base, o=offset: node_and_etcd.all(revision=base + o))
    node_and_etcd.both(lambda base: rpc_pb2.CompactionRequest(revision=base + 4))
    node_and_etcd.both(lambda base: rpc_pb2.CompactionRequest(revision=base + 1_000_000))


# Headers


@pytest.mark.long
def test_every_kv_response_has_a_complete_header(nodes: dict[str, Api]) -> None:
    clusters, members = set(), {}
    for name, api in nodes.items():
        last = 0
        for request in (
            rpc_pb2.PutRequest(key=b"h"),
            RangeRequest(key=b"h"),
            RangeRequest(key=b"h", serializable=True),
            RangeRequest(key=b"nothing"),
            rpc_pb2.DeleteRangeRequest(key=b"h"),
            rpc_pb2.TxnRequest(success=[put_op(rpc_pb2.PutRequest(key=b"h"))]),
            rpc_pb2.TxnRequest(success=[range_op(RangeRequest(key=b"h"))]),
        ):
            header = api.kv(request).header
            assert header.raft_term > 0, request
            assert header.revision >= last > -1, request
            last = header.revision
            clusters.add(header.cluster_id)
            members.setdefault(name, set()).add(header.member_id)
    assert len(clusters) == 1
    assert 0 not in clusters
    assert all(len(ids) == 1 for ids in members.values())
    assert len(set.union(*members.values())) == 3


@pytest.mark.long
def test_a_write_through_one_node_is_visible_through_every_other(nodes: dict[str, Api]) -> None:
    for number, (writer, reader) in enumerate(itertools.permutations(nodes, 2)):
        written = nodes[writer].put(b"shared", b"%d" % number)
        read = nodes[reader].get(b"shared")
        assert read.kvs[0].value == b"%d" % number
        assert read.kvs[0].mod_revision == written.header.revision


# Errors


def bad_requests(node_and_etcd: NodeAndEtcd) -> dict[str, object]:
    """Requests that etcd refuses, alone and in a transaction."""
    put, one, key = node_and_etcd.put, node_and_etcd.one, node_and_etcd.key(b"k")
    txn = rpc_pb2.TxnRequest
    return {
        "range without key": RangeRequest(),
        "put without key": rpc_pb2.PutRequest(value=b"v"),
        "delete without key": rpc_pb2.DeleteRangeRequest(range_end=b"x"),
        "value with ignore_value": put(b"k", b"v", ignore_value=True),
        "lease with ignore_lease": put(b"k", b"v", ignore_lease=True, lease=5),
        "ignore_value of nothing": put(b"new", ignore_value=True),
        "ignore_lease of nothing": put(b"new", ignore_lease=True),
        "unknown lease": put(b"k", b"v", lease=12345),
        "negative lease": put(b"k", b"v", lease=-1),
        "future revision": lambda base: one(b"k", revision=base + 1_000_000),
        "absurd revision": one(b"k", revision=2**63 - 1),
        "compare without key": txn(compare=[Compare()]),
        "txn with empty operation": txn(success=[rpc_pb2.RequestOp()]),
        "txn with put without key": txn(success=[put_op(rpc_pb2.PutRequest())]),
        "txn with range without key": txn(failure=[range_op(RangeRequest())]),
        "txn with delete without key": txn(success=[delete_op(rpc_pb2.DeleteRangeRequest())]),
        "txn with too many operations": txn(success=[put_op(put(b"%d" % n)) for n in range(129)]),
        "txn with too many compares": txn(compare=[Compare(key=key)] * 129),
        "nested txn with too many": txn(
            success=[txn_op(txn(success=[put_op(put(b"%d" % n)) for n in range(128)])), put_op(put(b"k"))]
        ),
        "put twice": txn(success=[put_op(put(b"k")), put_op(put(b"k"))]),
        "put and delete": txn(success=[put_op(put(b"k")), delete_op(node_and_etcd.delete(b"k"))]),
        "put in a deleted range": txn(
            success=[put_op(put(b"k")), delete_op(node_and_etcd.delete(b"a", range_end=node_and_etcd.end))]
        ),
        "put twice across nesting": txn(success=[put_op(put(b"k")), txn_op(txn(failure=[put_op(put(b"k"))]))]),
        "txn with unknown lease": txn(success=[put_op(put(b"k", lease=77))]),
        "txn with ignore_value of nothing": txn(success=[put_op(put(b"new", ignore_value=True))]),
        "txn with a future revision": lambda base: txn(success=[range_op(one(b"k", revision=base + 1_000_000))]),
        "compaction of the future": lambda base: rpc_pb2.CompactionRequest(revision=base + 1_000_000),
        "compaction of an absurd revision": rpc_pb2.CompactionRequest(revision=2**63 - 1),
    }


def test_refused_kv_requests_have_etcds_codes_and_texts(node_and_etcd: NodeAndEtcd) -> None:
    node_and_etcd.both(node_and_etcd.put(b"k", b"kept"))

    for name, request in bad_requests(node_and_etcd).items():
        refusal = node_and_etcd.both(request)
        assert isinstance(refusal, Failed), name
        assert refusal.outcome == "not-applied", name

    answer = node_and_etcd.both(node_and_etcd.all())
    assert [kv.value for kv in answer.kvs] == [b"kept"]


def test_one_txn_may_delete_a_key_twice(node_and_etcd: NodeAndEtcd) -> None:
    node_and_etcd.both(node_and_etcd.put(b"k", b"v"))

    node_and_etcd.both(
        rpc_pb2.TxnRequest(success=[delete_op(node_and_etcd.delete(b"k")), delete_op(node_and_etcd.delete(b"k"))])
    )
    node_and_etcd.both(
        rpc_pb2.TxnRequest(
            compare=[Compare(key=node_and_etcd.key(b"k"))],
            success=[
                txn_op(
                    rpc_pb2.TxnRequest(
                        success=[put_op(node_and_etcd.put(b"x"))], failure=[put_op(node_and_etcd.put(b"x"))]
                    )
                )
            ],
        )
    )
    node_and_etcd.both(node_and_etcd.all())


@pytest.mark.long
def test_a_long_key_can_be_put_although_a_member_has_never_run() -> None:
    key = b"k" * 600
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        cluster.start(["n1", "n2"])
        api = Api(cluster.endpoints["n1"])
        puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key))]

        for request in (rpc_pb2.PutRequest(key=key), rpc_pb2.TxnRequest(success=puts)):
            assert not isinstance(api.kv(request), Failed)
        api.close()


@pytest.mark.long
def test_simultaneous_reads_of_large_values_are_all_answered(api: Api) -> None:
    """The node reads some of them in each step."""
    for number in range(5):
        api.call("etcdserverpb.KV", "Put", rpc_pb2.PutRequest(key=b"large/%d" % number, value=b"%d" % number * 700_000))
    ranges = [rpc_pb2.RangeRequest(key=b"large/%d" % (number % 6)) for number in range(30)]
    txns = [rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=one)]) for one in ranges]

    waiting = (
        [api.begin("etcdserverpb.KV", "Range", one) for one in ranges],
        [api.begin("etcdserverpb.KV", "Txn", one) for one in txns],
    )
    answers = [one() for one in waiting[0]], [one().responses[0].response_range for one in waiting[1]]

    for found in answers:
        assert [one.kvs[0].value[:1] if one.kvs else b"" for one in found] == [b"0", b"1", b"2", b"3", b"4", b""] * 5
