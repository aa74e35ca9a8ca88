"""Alarms, snapshots and defragmentation, compared with etcd, and alarms that nodes raise by themselves.

The fixture `node` runs a test on each node of a cluster of three.
"""

from __future__ import annotations

import hashlib
import re
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import rpc_pb2
from raftkv.server.background.corruption import Damaged, Hash, suspects
from raftkv.state.mvcc.compaction.rounds import OBSOLETE
from raftkv.state.mvcc.schema import VERSION
from raftkv.state.mvcc.store import Store
from tests.raft.cluster import voters
from tests.server.beside_etcd import put_op, range_op
from tests.server.grpc_api import Api, Failed
from tests.server.process import Servers
from tests.server.test_etcdctl import etcdctl
from tests.support import wait_for

pytestmark = pytest.mark.long

MAINTENANCE = "etcdserverpb.Maintenance"
GET, ACTIVATE, DEACTIVATE = 0, 1, 2
NONE, NOSPACE, CORRUPT = 0, 1, 2
MEBIBYTE = 1 << 20
PATIENCE_S = 60.0
"""For processes that involve several nodes, on a busy host."""
NO_SPACE = Failed("RESOURCE_EXHAUSTED", "etcdserver: mvcc: database space exceeded")
CORRUPT_CLUSTER = Failed("DATA_LOSS", "etcdserver: corrupt cluster")


def alarm(api: Api, action: int = GET, member: int = 0, kind: int = NONE) -> rpc_pb2.AlarmResponse | Failed:
    return api.call(MAINTENANCE, "Alarm", rpc_pb2.AlarmRequest(action=action, memberID=member, alarm=kind))


def disarm(api: Api) -> None:
    for one in alarm(api).alarms:
        alarm(api, DEACTIVATE, one.memberID, one.alarm)


@contextmanager
def disarmed(*apis: Api) -> Iterator[None]:
    """Clears all alarms after a test, because they affect all clients."""
    try:
        yield
    finally:
        for api in apis:
            disarm(api)


# Alarms

ALARM_SCRIPT = (
    (GET, 0, NONE),
    (ACTIVATE, 5, NOSPACE),
    (ACTIVATE, 5, NOSPACE),
    (ACTIVATE, 6, NOSPACE),
    (GET, 0, NOSPACE),
    (GET, 0, CORRUPT),
    (GET, 5, NONE),
    (DEACTIVATE, 7, NOSPACE),
    (DEACTIVATE, 5, NOSPACE),
    (ACTIVATE, 8, CORRUPT),
    (GET, 0, CORRUPT),
    (DEACTIVATE, 8, CORRUPT),
    (DEACTIVATE, 6, NOSPACE),
    (GET, 0, NONE),
)


def test_alarm_requests_get_etcds_answers(node: Api, etcd: Api) -> None:
    with disarmed(node, etcd):
        for step in ALARM_SCRIPT:
            ours, theirs = alarm(node, *step), alarm(etcd, *step)
            assert sorted(map(str, ours.alarms)) == sorted(map(str, theirs.alarms)), step
            assert ours.header.revision > 0, "etcdctl 3.5 looks at it"


@pytest.mark.parametrize("kind", [NOSPACE, CORRUPT])
def test_alarms_block_the_same_requests_as_in_etcd(nodes: dict[str, Api], etcd: Api, kind: int) -> None:
    """An alarm that is raised at one node applies to all."""
    key = b"alarmed"
    requests = (
        rpc_pb2.PutRequest(key=key, value=b"v"),
        rpc_pb2.RangeRequest(key=key),
        rpc_pb2.RangeRequest(key=key, serializable=True),
        rpc_pb2.TxnRequest(success=[put_op(rpc_pb2.PutRequest(key=key))]),
        rpc_pb2.TxnRequest(success=[range_op(rpc_pb2.RangeRequest(key=key))]),
        rpc_pb2.DeleteRangeRequest(key=key),
    )
    with disarmed(nodes["n1"], etcd):
        for api in (nodes["n1"], etcd):
            alarm(api, ACTIVATE, 5, kind)
        for api in nodes.values():
            api.get(key)  # Linearizable, so the alarm has been applied here.
        theirs = [etcd.kv(request) for request in requests]
        for api in nodes.values():
            for request, expected in zip(requests, theirs, strict=True):
                found = api.kv(request)
                assert isinstance(found, Failed) == isinstance(expected, Failed), (request, found)
                assert found == expected or not isinstance(expected, Failed), (request, found)
        assert (kind == CORRUPT) == (theirs[-1] == CORRUPT_CLUSTER)
        for name, lease in (
            ("LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=60)),
            ("LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=0x5EA5E)),
        ):
            assert nodes["n2"].call("etcdserverpb.Lease", name, lease) == etcd.call("etcdserverpb.Lease", name, lease)
        compaction = rpc_pb2.CompactionRequest(revision=1)
        assert (etcd.kv(compaction) == CORRUPT_CLUSTER) == (nodes["n2"].kv(compaction) == CORRUPT_CLUSTER)


def test_every_node_reports_an_alarm_in_its_status(nodes: dict[str, Api], etcd: Api) -> None:
    with disarmed(nodes["n1"], etcd):
        for api in (nodes["n1"], etcd):
            alarm(api, ACTIVATE, 5, NOSPACE)
        for api in (*nodes.values(), etcd):
            api.get(b"-")
            status = api.call(MAINTENANCE, "Status", rpc_pb2.StatusRequest())
            assert list(status.errors) == ["memberID:5 alarm:NOSPACE "]


def test_an_unknown_alarm_or_action_is_refused(node: Api) -> None:
    """Such an action crashes etcd 3.4."""
    for request in (rpc_pb2.AlarmRequest(action=5), rpc_pb2.AlarmRequest(action=ACTIVATE, memberID=1, alarm=9)):
        found = node.call(MAINTENANCE, "Alarm", request)
        assert (found.code, found.text) == ("INVALID_ARGUMENT", "etcdserver: unknown alarm or action")


def test_an_alarm_of_no_kind_is_not_stored(node: Api) -> None:
    for member in (0, 5):
        assert list(alarm(node, ACTIVATE, member, NONE).alarms) == []

    assert list(alarm(node).alarms) == []
    assert list(node.call(MAINTENANCE, "Status", rpc_pb2.StatusRequest()).errors) == []


def test_alarms_survive_a_restart(servers: Servers, tmp_path: Path) -> None:
    first = servers.start(data_dir=tmp_path / "data").ready()
    api = Api(first.endpoint)
    alarm(api, ACTIVATE, 5, NOSPACE)
    api.close()
    first.stop()

    api = Api(servers.start(data_dir=tmp_path / "data").ready().endpoint)

    assert api.put(b"k", b"v") == NO_SPACE
    assert [one.memberID for one in alarm(api).alarms] == [5]
    api.close()


def test_etcdctl_prints_the_same_for_maintenance_as_with_etcd(node: Api, etcd: Api, tmp_path: Path) -> None:
    printed: dict[Api, list[tuple[int, str]]] = {}
    with disarmed(node, etcd):
        for api in (etcd, node):
            printed[api] = []
            alarm(api, ACTIVATE, 5, NOSPACE)
            for words in (
                ("alarm", "list"),
                ("alarm", "list", "-w", "json"),
                ("alarm", "list", "-w", "table"),
                ("put", "k", "v"),
                ("alarm", "disarm"),
                ("alarm", "disarm", "-w", "json"),
                ("alarm", "list"),
                ("put", "k", "v"),
                ("defrag",),
                ("snapshot", "save", str(tmp_path / "saved.db")),
                ("endpoint", "health"),
            ):
                done = etcdctl(api.endpoint, *words)
                out = re.sub(
                    r'"header":{[^}]*},?', "", done.out
                )  # The header of an alarm response, which etcd 3.5 has, too.
                out = re.sub(r"[\d.]+[mµ]?s$", "TIME", out, flags=re.MULTILINE)
                printed[api].append((done.code, out.replace(api.endpoint, "ENDPOINT")))
    assert printed[node] == printed[etcd]


# Automatic NOSPACE alarms


def test_all_nodes_refuse_puts_while_one_database_is_over_its_quota(servers: Servers) -> None:
    api = Api(servers.start("--quota-backend-bytes", str(2 * MEBIBYTE), "--limit-history=false").ready().endpoint)
    count = 0
    while not isinstance(refusal := api.put(b"k%d" % count, b"x" * 100_000), Failed):
        count += 1
        api.call(MAINTENANCE, "HashKV", rpc_pb2.HashKVRequest())  # Commits, because the sizes are those of the file.
        assert count < 200
    assert refusal == NO_SPACE
    wait_for(lambda: [one.alarm for one in alarm(api).alarms] == [NOSPACE], timeout_s=PATIENCE_S)

    disarm(api)  # Cleared while the database is still too large, so it is raised again.
    assert api.put(b"k", b"v") == NO_SPACE
    wait_for(lambda: [one.alarm for one in alarm(api).alarms] == [NOSPACE], timeout_s=PATIENCE_S)

    deleted = api.kv(rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l"))
    assert deleted.deleted == count
    compacted = api.kv(rpc_pb2.CompactionRequest(revision=deleted.header.revision, physical=True))
    assert not isinstance(compacted, Failed)
    wait_for(lambda: not alarm(api).alarms, timeout_s=PATIENCE_S)
    assert not isinstance(api.put(b"k", b"v"), Failed)
    api.close()


# Snapshot


def pieces_of(api: Api) -> grpc.Call:
    rpc = api.channel.unary_stream(
        "/etcdserverpb.Maintenance/Snapshot",
        request_serializer=rpc_pb2.SnapshotRequest.SerializeToString,
        response_deserializer=rpc_pb2.SnapshotResponse.FromString,
    )
    return rpc(rpc_pb2.SnapshotRequest(), timeout=30)


def test_a_snapshot_stream_reports_the_remaining_bytes_and_ends_with_a_digest(node: Api) -> None:
    for number in range(20):
        node.put(b"snapshot/%d" % number, b"x" * 100_000)

    pieces = list(pieces_of(node))

    sizes = [len(piece.blob) for piece in pieces]
    data = b"".join(piece.blob for piece in pieces[:-1])
    assert len(pieces) > 3
    assert (len(data) % 512, sizes[-1]) == (0, 32)
    assert pieces[-1].blob == hashlib.sha256(data).digest()
    assert [piece.remaining_bytes for piece in pieces] == [
        *(len(data) - sum(sizes[: at + 1]) for at in range(len(sizes) - 1)),
        0,
    ]
    assert max(sizes) <= 1 << 20


def test_clients_that_abandon_a_snapshot_block_no_other_client(servers: Servers) -> None:
    """A third simultaneous stream is refused. An abandoned one makes room, and keeps no reader of the store open."""
    serving = servers.start().ready()
    api = Api(serving.endpoint)
    for number in range(100):
        api.put(b"big/%d" % number, b"x" * 200_000)
    others = [Api(serving.endpoint) for _ in range(3)]
    stalled = [pieces_of(other) for other in others[:2]]
    for stream in stalled:
        next(iter(stream))

    refused = Failed("RESOURCE_EXHAUSTED", "etcdserver: too many requests")

    def third() -> Failed | int:
        try:
            return len(list(pieces_of(others[2])))
        except grpc.RpcError as error:
            return Failed(error.code().name, error.details())

    assert third() == refused
    done = api.call(MAINTENANCE, "Defragment", rpc_pb2.DefragmentRequest(), timeout_s=30)
    assert done == rpc_pb2.DefragmentResponse(), "it waits for readers"
    for stream in stalled:
        stream.cancel()
    wait_for(lambda: third() != refused)
    assert not list((serving.data_dir / "snapshots").iterdir())
    for one in (api, *others):
        one.close()


# Defragment


def test_defragmenting_first_removes_the_history_that_is_compacted(servers: Servers) -> None:
    api = Api(servers.start().ready().endpoint)
    put = rpc_pb2.PutRequest
    puts = [rpc_pb2.RequestOp(request_put=put(key=b"k%d" % number, value=bytes(500))) for number in range(100)]
    for _ in range(200):
        api.kv(rpc_pb2.TxnRequest(success=puts))
    api.kv(rpc_pb2.CompactionRequest(revision=api.put(b"last", b"v").header.revision))

    api.call(MAINTENANCE, "Defragment", rpc_pb2.DefragmentRequest(), timeout_s=60)

    assert api.call(MAINTENANCE, "Status", rpc_pb2.StatusRequest()).dbSize < 3 * MEBIBYTE
    api.close()


def test_defragmenting_frees_space_and_loses_no_data(nodes: dict[str, Api], cluster: LocalCluster) -> None:
    writer = nodes["n1"]
    for number in range(60):
        writer.put(b"fat/%d" % number, b"x" * 100_000)
    writer.put(b"lean", b"v")
    full = {}
    for name, api in nodes.items():
        api.kv(rpc_pb2.RangeRequest(key=b"lean"))  # Linearizable, so it is applied here.
        api.call(MAINTENANCE, "HashKV", rpc_pb2.HashKVRequest())  # Commits, so it is in the file.
        full[name] = api.call(MAINTENANCE, "Status", rpc_pb2.StatusRequest()).dbSizeInUse
    gone = writer.kv(rpc_pb2.DeleteRangeRequest(key=b"fat/", range_end=b"fat0"))
    for api in nodes.values():
        api.kv(rpc_pb2.RangeRequest(key=b"lean"))
    writer.kv(rpc_pb2.CompactionRequest(revision=gone.header.revision, physical=True))

    for name, api in nodes.items():

        def status(api: Api = api) -> rpc_pb2.StatusResponse:
            return api.call(MAINTENANCE, "Status", rpc_pb2.StatusRequest())

        limit = full[name] - 4 * MEBIBYTE  # Other tests may also have left data.
        wait_for(lambda limit=limit, status=status: status().dbSizeInUse < limit)
        before = status()
        done = api.call(MAINTENANCE, "Defragment", rpc_pb2.DefragmentRequest(), timeout_s=60)
        assert done == rpc_pb2.DefragmentResponse()
        after = status()
        assert after.dbSize < before.dbSize - 3 * MEBIBYTE
        assert api.kv(rpc_pb2.RangeRequest(key=b"lean")).kvs[0].value == b"v"
        assert not isinstance(api.put(b"after", b"v"), Failed)
    for api in nodes.values():
        api.get(b"after")
    hashes = {api.call(MAINTENANCE, "HashKV", rpc_pb2.HashKVRequest()).hash for api in nodes.values()}
    assert len(hashes) == 1


# Automatic CORRUPT alarms


def falsify_last_write(state: Path, key: bytes, value: bytes | None) -> None:
    """Change the value of a node's last write, or undo it (None), so that its own checks cannot detect it."""
    store = Store(state, map_bytes=1 << 28)
    packed = store.latest(key)
    assert packed is not None
    main, sub, *_ = VERSION.unpack(packed)
    assert (main, sub) == (store.revision, 0)
    store.index_cursor.delete()
    store.delete_values([OBSOLETE.pack(packed, zlib.crc32(key + packed))])
    store.revision = main - 1
    if value is not None:
        store.put(key, value, 0)
    store.end_write()
    store.commit()
    store.close()


def test_a_node_with_different_data_is_found_and_copies_the_data_of_the_others() -> None:
    with LocalCluster.temporary(nodes=3, proxy=False, flags=("--experimental-corrupt-check-time", "1s")) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        apis = {name: Api(endpoint) for name, endpoint in cluster.endpoints.items()}
        apis["n1"].put(b"k", b"right")
        assert apis["n3"].get(b"k").kvs[0].value == b"right"
        cluster.stop("n3")
        falsify_last_write(cluster.data_path("n3") / "state", b"k", b"wrong")
        cluster.start()

        def is_right() -> bool:
            found = apis["n3"].kv(rpc_pb2.RangeRequest(key=b"k", serializable=True))
            return not isinstance(found, Failed) and [one.value for one in found.kvs] == [b"right"]

        wait_for(is_right, timeout_s=PATIENCE_S)
        wait_for(lambda: not isinstance(apis["n1"].put(b"k", b"v"), Failed), timeout_s=PATIENCE_S)
        for api in apis.values():
            api.close()


def test_a_node_with_different_data_refuses_requests_while_the_others_serve() -> None:
    flags = ("--corrupt-check-time", "1s", "--auto-rebuild=false")
    with LocalCluster.temporary(nodes=3, proxy=False, flags=flags) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        apis = {name: Api(endpoint) for name, endpoint in cluster.endpoints.items()}
        apis["n1"].put(b"k", b"right")
        assert apis["n3"].get(b"k").kvs[0].value == b"right"
        cluster.stop("n3")
        falsify_last_write(cluster.data_path("n3") / "state", b"k", b"wrong")
        cluster.start()
        cluster.wait_ready()
        watch = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")).SerializeToString()
        watching = apis["n3"].channel.unary_stream("/etcdserverpb.Watch/Watch")(
            watch, timeout=PATIENCE_S, wait_for_ready=True
        )
        wrong = apis["n3"].call("etcdserverpb.Maintenance", "Status", rpc_pb2.StatusRequest()).header.member_id

        raised = [(wrong, CORRUPT)]
        wait_for(
            lambda: [(one.memberID, one.alarm) for one in alarm(apis["n1"]).alarms] == raised, timeout_s=PATIENCE_S
        )
        assert apis["n1"].get(b"k").kvs[0].value == b"right"
        assert alarm(apis["n3"]).alarms
        refused, get = Failed("UNAVAILABLE", "etcdserver: corrupt cluster"), rpc_pb2.RangeRequest(key=b"k")
        assert apis["n3"].put(b"other", b"v") == refused
        wait_for(lambda: apis["n3"].kv(get) == refused, timeout_s=PATIENCE_S)
        assert apis["n3"].kv(rpc_pb2.RangeRequest(key=b"k", serializable=True)) == refused
        assert apis["n3"].kv(rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=get)])) == refused
        assert apis["n3"].call(MAINTENANCE, "Snapshot", rpc_pb2.SnapshotRequest()) == refused
        with pytest.raises(grpc.RpcError, match="etcdserver: corrupt cluster"):
            list(watching)
        assert not isinstance(apis["n1"].put(b"other", b"v"), Failed)
        with raftkv.connect([cluster.endpoint("n3"), cluster.endpoint("n1")], timeout=PATIENCE_S) as kv:
            with kv.watch("k", revision=1) as events:
                assert [event.value for event in next(events)] == [b"right"]
            assert kv.get("k").value == b"right"
            kv.put("other", "through the next member")

        removed = rpc_pb2.MemberRemoveRequest(ID=wrong)
        wait_for(
            lambda: not isinstance(apis["n1"].call("etcdserverpb.Cluster", "MemberRemove", removed), Failed),
            timeout_s=PATIENCE_S,
        )
        wait_for(lambda: not alarm(apis["n1"]).alarms, timeout_s=PATIENCE_S)
        for api in apis.values():
            api.close()


@pytest.mark.parametrize(
    ("findings", "members", "expected"),
    [
        ({1: Hash(7, (9, -1)), 2: Hash(7, (9, -1)), 3: Hash(7, (9, -1))}, 3, set()),
        ({1: Hash(7, (9, -1)), 2: Hash(7, (9, -1)), 3: Hash(8, (9, -1))}, 3, {3}),
        ({1: Hash(8, (9, -1)), 2: Hash(7, (9, -1)), 3: Hash(7, (9, -1))}, 3, {1}),
        ({1: Hash(7, (9, -1)), 2: Hash(8, (9, -1))}, 3, {1, 2}),
        ({1: Hash(7, (9, -1)), 2: Hash(8, (9, -1))}, 2, {1, 2}),
        ({1: Hash(7, (9, -1)), 2: Hash(8, (9, 5))}, 3, set()),
        ({1: Hash(7, (9, 5)), 2: Hash(7, (9, 5)), 3: Hash(8, (9, -1))}, 3, set()),
        ({1: Hash(7, (9, -1)), 2: Damaged(), 3: Hash(7, (9, -1))}, 3, {2}),
        ({1: Damaged()}, 1, {1}),
        ({1: Hash(7, (9, -1))}, 1, set()),
        ({}, 3, set()),
        (
            {1: Hash(1, (9, 0)), 2: Hash(1, (9, 0)), 3: Hash(2, (9, 0)), 4: Hash(2, (9, 0)), 5: Hash(3, (9, 0))},
            5,
            {1, 2, 3, 4, 5},
        ),
        ({1: Hash(1, (9, 0)), 2: Hash(1, (9, 0)), 3: Hash(1, (9, 0)), 4: Hash(2, (9, 0))}, 5, {4}),
    ],
)
def test_the_node_whose_data_differs_from_the_majority_is_suspected(findings, members, expected) -> None:
    assert suspects(findings, voters(*range(1, members + 1))) == expected
