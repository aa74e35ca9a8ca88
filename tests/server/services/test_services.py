"""The other services of a node: status, members, health, downgrades, raftkv's batches, and errors for unknown methods.

An incarnation is the number of a node's start. The fixture `node` runs a test on each node of a cluster of three.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.pb import health_pb2, rpc_pb2, store_pb2
from tests.server.beside_etcd import put_op, range_op
from tests.server.grpc_api import Api, Failed
from tests.server.process import Servers
from tests.support import wait_for

# Status, MemberList, HashKV


def status_of(api: Api) -> rpc_pb2.StatusResponse:
    return api.call("etcdserverpb.Maintenance", "Status", rpc_pb2.StatusRequest())


@pytest.mark.long
def test_every_node_reports_the_same_leader_and_term(nodes: dict[str, Api]) -> None:
    answers: list[rpc_pb2.StatusResponse] = []

    def agree() -> bool:
        answers[:] = [status_of(api) for api in nodes.values()]
        return len({(answer.leader, answer.raftTerm) for answer in answers}) == 1 and answers[0].leader != 0

    wait_for(agree)
    ids = {answer.header.member_id for answer in answers}
    assert len(ids) == 3
    for answer in answers:
        assert answer.leader in ids
        assert answer.version == "3.7.1"
        assert answer.raftIndex >= answer.raftAppliedIndex > 0
        assert answer.raftTerm == answer.header.raft_term > 0
        assert answer.dbSize >= answer.dbSizeInUse > 0
        assert not answer.errors
        assert not answer.isLearner
        assert (answer.storageVersion, answer.dbSizeQuota, answer.downgradeInfo.enabled) == ("3.7.0", 2 << 30, False)
        assert answer.HasField("downgradeInfo"), "etcdctl 3.6 looks into it"


@pytest.mark.long
def test_status_includes_the_last_acknowledged_write(node: Api) -> None:
    written = node.put(b"status", b"v")

    assert status_of(node).header.revision >= written.header.revision


@pytest.mark.long
def test_the_member_list_has_every_node_in_order_of_ids(cluster: LocalCluster, nodes: dict[str, Api]) -> None:
    def members(api: Api) -> list[rpc_pb2.Member]:
        return list(api.call("etcdserverpb.Cluster", "MemberList", rpc_pb2.MemberListRequest()).members)

    wait_for(lambda: all(member.clientURLs for api in nodes.values() for member in members(api)))

    lists = [members(api) for api in nodes.values()]
    assert lists[0] == lists[1] == lists[2]
    assert [member.ID for member in lists[0]] == sorted(member.ID for member in lists[0])
    for name, state in cluster.state.nodes.items():
        (member,) = [member for member in lists[0] if member.name == name]
        assert (list(member.clientURLs), list(member.peerURLs)) == ([state.client_url], [state.peer_url])
        assert member.ID == status_of(nodes[name]).header.member_id


def test_the_header_of_the_member_list_has_no_revision_as_in_etcd(node: Api, etcd: Api) -> None:
    for api in (node, etcd):
        header = api.call("etcdserverpb.Cluster", "MemberList", rpc_pb2.MemberListRequest()).header
        assert header.revision == 0
        assert header.cluster_id
        assert header.member_id
        assert header.raft_term


@pytest.mark.long
def test_every_node_reports_the_same_hash_after_a_write(nodes: dict[str, Api]) -> None:
    def hashes(revision: int) -> set[tuple[int, int]]:
        answers = []
        for api in nodes.values():
            api.get(b"-")  # Linearizable, so this node has applied everything that any node acknowledged.
            request = rpc_pb2.HashKVRequest(revision=revision)
            answers.append(api.call("etcdserverpb.Maintenance", "HashKV", request))
        return {(answer.hash, answer.compact_revision) for answer in answers}

    first = nodes["n1"].put(b"hash", b"1").header.revision
    before = hashes(first)
    second = nodes["n2"].put(b"hash", b"2").header.revision
    after = hashes(second)

    assert len(before) == len(after) == 1
    assert before != after
    assert hashes(first) == before, "the past does not change"


# Downgrade


@pytest.mark.long
@pytest.mark.parametrize("action", ["VALIDATE", "ENABLE"])
@pytest.mark.parametrize(
    ("version", "text"),
    [
        ("3.6", "etcdserver: invalid downgrade target version"),
        ("3.6.0", "etcdserver: invalid downgrade target version"),
        ("3", "etcdserver: wrong downgrade target version format"),
        ("", "etcdserver: wrong downgrade target version format"),
    ],
)
def test_a_downgrade_is_refused_for_every_version(node: Api, action: str, version: str, text: str) -> None:
    request = rpc_pb2.DowngradeRequest(action=action, version=version)  # type: ignore[arg-type]

    assert node.call("etcdserverpb.Maintenance", "Downgrade", request) == Failed("INVALID_ARGUMENT", text)


@pytest.mark.long
def test_cancelling_a_downgrade_succeeds_and_returns_the_cluster_version(node: Api) -> None:
    answer = node.call(
        "etcdserverpb.Maintenance", "Downgrade", rpc_pb2.DowngradeRequest(action=rpc_pb2.DowngradeRequest.CANCEL)
    )

    assert (answer.version, bool(answer.header.member_id)) == ("3.7", True)


# Unknown methods


@pytest.mark.long
@pytest.mark.parametrize("path", ["/raftkv.peer.Peer/Stream", "/nobody.Knows/This", "/", "/etcdserverpb.KV/Nothing"])
def test_an_unknown_grpc_path_is_unimplemented(nodes: dict[str, Api], path: str) -> None:
    with pytest.raises(grpc.RpcError) as refused:
        nodes["n1"].channel.unary_unary(path)(b"", timeout=10.0)

    assert refused.value.code() is grpc.StatusCode.UNIMPLEMENTED


# Health


def health_of(api: Api, service: str = "") -> int:
    check = api.channel.unary_unary(
        "/grpc.health.v1.Health/Check",
        request_serializer=health_pb2.HealthCheckRequest.SerializeToString,
        response_deserializer=health_pb2.HealthCheckResponse.FromString,
    )
    return check(health_pb2.HealthCheckRequest(service=service), timeout=10.0, wait_for_ready=True).status


@pytest.mark.long
def test_a_node_with_a_leader_reports_that_it_is_serving(node: Api) -> None:
    wait_for(lambda: health_of(node) == health_pb2.HealthCheckResponse.SERVING)


@pytest.mark.long
def test_a_node_without_a_quorum_reports_that_it_is_not_serving(servers: Servers) -> None:
    api = Api(servers.alone_of_three().ready().endpoint)

    wait_for(lambda: health_of(api) == health_pb2.HealthCheckResponse.NOT_SERVING)
    api.close()


@pytest.mark.long
def test_a_request_that_requires_a_leader_succeeds_with_one(node: Api) -> None:
    assert not isinstance(node.put(b"leader", b"v", metadata=(("hasleader", "true"),)), Failed)


# Batch

Command = store_pb2.Command
Put, Range, Delete, Txn = rpc_pb2.PutRequest, rpc_pb2.RangeRequest, rpc_pb2.DeleteRangeRequest, rpc_pb2.TxnRequest


def batch(api: Api, *commands: Command) -> list[store_pb2.Answer]:
    answer = api.batch(store_pb2.BatchRequest(commands=commands))
    assert not isinstance(answer, Failed), answer
    assert answer.header.cluster_id
    assert answer.header.member_id
    assert answer.header.raft_term
    return list(answer.answers)


@pytest.mark.long
def test_a_batch_answers_its_commands_in_order(node: Api) -> None:
    node.put(b"batch/old", b"old")

    answers = batch(
        node,
        Command(range=Range(key=b"batch/old")),
        Command(put=Put(key=b"batch/a", value=b"1", prev_kv=True)),
        Command(txn=Txn(success=[put_op(Put(key=b"batch/b", value=b"2")), range_op(Range(key=b"batch/old"))])),
        Command(range=Range(key=b"batch/old", serializable=True)),
        Command(delete_range=Delete(key=b"batch/nothing")),
        Command(txn=Txn(success=[range_op(Range(key=b"batch/old"))])),
    )

    assert [answer.WhichOneof("result") for answer in answers] == [
        "range",
        "put",
        "txn",
        "range",
        "delete_range",
        "txn",
    ]
    assert answers[0].range.kvs[0].value == answers[3].range.kvs[0].value == b"old"
    assert answers[2].txn.succeeded
    assert answers[2].txn.header.revision == answers[1].put.header.revision + 1, "each write has a revision of its own"
    assert node.get(b"batch/a").kvs[0].value == b"1"


@pytest.mark.long
def test_an_invalid_command_fails_alone_in_its_batch(node: Api) -> None:
    answers = batch(
        node,
        Command(put=Put(key=b"batch/first", value=b"1")),
        Command(put=Put(value=b"no key")),
        Command(),
        Command(range=Range()),
        Command(range=Range(key=b"k", revision=2**62)),
        Command(put=Put(key=b"batch/leased", lease=9)),
        Command(put=Put(key=b"batch/large", value=b"x" * 2_000_000)),
        Command(compaction=rpc_pb2.CompactionRequest(revision=2**62)),
        Command(publish=rpc_pb2.Member(ID=1, name="intruder")),
        Command(put=Put(key=b"batch/last", value=b"2")),
    )

    failures = [(answer.failure.code, answer.failure.message) for answer in answers[1:-1]]
    assert failures == [
        (3, "etcdserver: key is not provided"),
        (3, "etcdserver: key not found"),
        (3, "etcdserver: key is not provided"),
        (11, "etcdserver: mvcc: required revision is a future revision"),
        (5, "etcdserver: requested lease not found"),
        (3, "etcdserver: request is too large"),
        (11, "etcdserver: mvcc: required revision is a future revision"),
        (3, "etcdserver: key not found"),
    ]
    assert {answer.failure.outcome for answer in answers[1:-1]} == {store_pb2.Failure.NOT_APPLIED}
    assert answers[-1].put.header.revision == answers[0].put.header.revision + 1
    assert node.get(b"batch/first").count == node.get(b"batch/last").count == 1


@pytest.mark.long
def test_an_empty_batch_gets_an_empty_response(node: Api) -> None:
    assert batch(node) == []


@pytest.mark.long
def test_simultaneous_batches_are_applied_exactly_once(nodes: dict[str, Api]) -> None:
    """Every command adds a version to one key, so there must be as many versions as commands, whichever node received
    them.
    """

    def send(number: int) -> None:
        api = list(nodes.values())[number % 3]
        for answer in batch(api, *(Command(put=Put(key=b"batch/many", value=b"%d" % number)) for _ in range(20))):
            assert answer.WhichOneof("result") == "put"

    before = nodes["n1"].get(b"batch/many")
    with ThreadPoolExecutor(12) as pool:
        list(pool.map(send, range(60)))

    version = nodes["n1"].get(b"batch/many").kvs[0].version
    assert version - (before.kvs[0].version if before.kvs else 0) == 1200


@pytest.mark.long
@pytest.mark.parametrize("position", ["before", "after"])
def test_a_batch_cannot_set_internal_fields_of_a_log_entry(node: Api, position: str) -> None:
    """Fields that only log entries have (origin, incarnation, sequence, settled_below) are dropped. Otherwise a client
    could make the cluster drop, or apply twice, requests of others.
    """
    member_id = status_of(node).header.member_id
    count = f"smuggled/{position}".encode()
    honest = store_pb2.BatchRequest(commands=[Command(put=Put(key=count, value=b"v"))]).SerializeToString()
    before = node.get(count).kvs[0].version if node.get(count).count else 0

    for origin, incarnation, sequence, settled in (
        (member_id, 1, 1, 1),
        (member_id, 2**63, 2**63, 2**63),
        (12345, 2**64 - 1, 2**64 - 1, 2**64 - 1),
    ):
        smuggled = store_pb2.CommandBatch(
            origin=origin, incarnation=incarnation, sequence=sequence, settled_below=settled
        ).SerializeToString()
        raw = smuggled + honest if position == "before" else honest + smuggled
        answer = node.batch(raw)
        assert [one.WhichOneof("result") for one in answer.answers] == ["put"]
        assert not isinstance(node.put(count, b"honest"), Failed)

    assert node.get(count).kvs[0].version - before == 6


@pytest.mark.long
def test_unknown_fields_in_a_command_are_ignored(node: Api) -> None:
    unknown = b"\xf8\x3f\x01" + b"\xfa\x3f\x03abc"  # Fields 1023, as a number and as bytes.
    put = Put(key=b"unknown/field", value=b"v").SerializeToString() + unknown

    assert not isinstance(node.call("etcdserverpb.KV", "Put", put), Failed)
    assert node.get(b"unknown/field").kvs[0].value == b"v"
