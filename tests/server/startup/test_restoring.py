"""Saving a snapshot of a running cluster and restoring a new cluster from it, and every file and directory that is
refused.

docs/glossary.md explains *session*.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

import raftkv as raftkv_client
from raftkv.config import ServerConfig
from raftkv.errors import (
    CorruptionError,
    DataDirError,
    RaftkvError,
    RequestError,
    SessionExpired,
    StorageError,
)
from raftkv.lab.cluster import LocalCluster
from raftkv.offline.restoring import restore, snapshot_of_member
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.startup.bootstrap import correct_first_members
from raftkv.state.machine import StateMachine
from raftkv.state.machine.export import export_chunks, read_export
from raftkv.state.machine.restoring import snapshot_status
from raftkv.state.mvcc.offline_summary import summarize
from raftkv.storage import DataDir
from raftkv.version import CLUSTER_VERSION
from tests.needs import needs
from tests.server.grpc_api import Api, Failed
from tests.server.process import Servers
from tests.server.test_etcdctl import etcdctl
from tests.state.machine.support import apply, delete, open_machine, put
from tests.support import wait_for

pytestmark = pytest.mark.long

MAINTENANCE = "etcdserverpb.Maintenance"
LEASE = 77


def raftkv(*arguments: str, directory: Path | None = None) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "raftkv", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, cwd=directory)


# Snapshot and restore


@pytest.fixture(scope="module")
def saved(cluster: LocalCluster, nodes: dict[str, Api], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A snapshot with history and a deleted key, saved by raftkv."""
    api = nodes["n2"]
    for number in range(300):
        api.put(b"restored/%03d" % number, b"v" * 1000)
    api.put(b"restored/000", b"again")
    api.kv(rpc_pb2.DeleteRangeRequest(key=b"restored/299"))
    for other in nodes.values():
        other.get(b"restored/000")  # Linearizable, so it is applied.
    path = tmp_path_factory.mktemp("saved") / "backup.db"
    done = raftkv("--endpoints", api.endpoint, "snapshot", "save", str(path))
    assert done.returncode == 0, done
    assert [file.name for file in path.parent.iterdir()] == ["backup.db"]
    return path


def test_three_nodes_restored_from_one_snapshot_serve_its_data(saved: Path, nodes: dict[str, Api]) -> None:
    wanted = nodes["n2"].kv(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        members = ",".join(f"{name}={cluster.peer_url(name)}" for name in cluster.names)
        for name in cluster.names:
            done = raftkv(
                *("snapshot", "restore", str(saved), "--name", name, "--data-dir", str(cluster.data_path(name))),
                *("--initial-cluster", members, "--initial-cluster-token", cluster.state.token),
                *("--initial-advertise-peer-urls", cluster.peer_url(name)),
            )
            assert done.returncode == 0, done
        cluster.start()
        cluster.wait_for_leader()
        apis = [Api(endpoint) for endpoint in cluster.endpoints.values()]
        try:
            for api in apis:
                found = api.kv(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))
                assert found.kvs == wanted.kvs
                assert found.header.revision > wanted.header.revision
                assert found.header.cluster_id != wanted.header.cluster_id
                older = api.kv(rpc_pb2.RangeRequest(key=b"restored/000", revision=wanted.header.revision - 1))
                assert older.kvs[0].value == b"again"
            hashes = [api.call(MAINTENANCE, "HashKV", rpc_pb2.HashKVRequest()) for api in apis]
            assert len({(one.hash, one.hash_revision) for one in hashes}) == 1
            assert hashes[0].hash == nodes["n2"].call(MAINTENANCE, "HashKV", rpc_pb2.HashKVRequest()).hash

            written = apis[0].put(b"new", b"life")
            assert written.header.revision == found.header.revision + 1
            assert apis[2].get(b"new").kvs[0].value == b"life"
            listed = apis[1].call("etcdserverpb.Cluster", "MemberList", rpc_pb2.MemberListRequest()).members
            assert sorted(member.name for member in listed) == cluster.names
        finally:
            for api in apis:
                api.close()
        name = cluster.names[0]
        cluster.kill(name)
        cluster.start()  # Now from its own log.
        cluster.wait_ready()
        again = Api(cluster.endpoint(name))
        wait_for(lambda: not isinstance(found := again.get(b"new"), Failed) and found.kvs[0].value == b"life")
        again.close()


def test_snapshot_status_has_the_revision_and_hash_of_the_node(saved: Path, nodes: dict[str, Api]) -> None:
    of_node = nodes["n2"].call(MAINTENANCE, "HashKV", rpc_pb2.HashKVRequest())

    done = raftkv("snapshot", "status", str(saved), "-w", "json")

    status = snapshot_status(saved)
    assert (status.summary.hash, status.summary.revision) == (of_node.hash, of_node.hash_revision)
    assert done.stdout == (
        f'{{"hash":{of_node.hash},"revision":{of_node.hash_revision},"totalKey":{status.summary.keys},'
        f'"totalSize":{saved.stat().st_size - 32},"version":"3.7.0"}}\n'
    )


def test_a_saved_snapshot_has_the_version_of_the_server(nodes: dict[str, Api], tmp_path: Path) -> None:
    """As since etcd 3.6."""
    wait_for(lambda: nodes["n1"].call(MAINTENANCE, "Status", rpc_pb2.StatusRequest()).storageVersion == "3.7.0")
    path = tmp_path / "saved.db"

    saved = raftkv("--endpoints", nodes["n1"].endpoint, "snapshot", "save", str(path))
    status = raftkv("snapshot", "status", str(path))

    assert saved.stdout == f"Snapshot saved at {path}\nServer version 3.7.0\n"
    assert status.stdout.endswith(", 3.7.0\n")


def test_snapshot_status_does_not_count_deleted_keys(tmp_path: Path) -> None:
    """As since etcd 3.6. Long keys are in a database of their own."""
    machine = open_machine(tmp_path / "state")
    apply(machine, store_pb2.Command(raise_version=CLUSTER_VERSION))
    long = b"l" * 1000
    apply(machine, *(put(key) for key in (b"a", b"a", b"b", b"c", long, long + b"1")))
    apply(machine, *(delete(key) for key in (b"b", long)))
    machine.close()

    summary = summarize(tmp_path / "state" / "data.mdb")

    assert summary.keys == 3


@needs("etcdctl")
def test_etcdctl_and_raftkv_save_the_same_snapshot(nodes: dict[str, Api], tmp_path: Path) -> None:
    path = tmp_path / "by-etcdctl.db"

    printed = etcdctl(nodes["n1"].endpoint, "snapshot", "save", str(path))

    assert (printed.code, printed.out) == (0, f"Snapshot saved at {path}\n")
    assert path.stat().st_size % 512 == 32
    assert snapshot_status(path).summary.revision == nodes["n1"].get(b"-").header.revision


# Refusals


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A snapshot created without a cluster."""
    directory = tmp_path_factory.mktemp("small")
    machine = open_machine(directory / "state")
    apply(machine, *(put(b"k%d" % number, b"v" * 100) for number in range(200)))
    alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc_pb2.NOSPACE)
    (_, opened, _) = apply(
        machine,
        store_pb2.Command(lease_grant=rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=3600)),
        store_pb2.Command(open_session=store_pb2.OpenSessionRequest()),
        store_pb2.Command(alarm=store_pb2.AlarmChange(request=alarm)),
    )
    in_session = put(b"leased", b"v", lease=LEASE)
    in_session.session, in_session.sequence = opened.session, 1
    apply(machine, in_session)
    machine.prepare_snapshot()(directory / "sealed")
    machine.close()
    path = directory / "small.db"
    with (directory / "sealed").open("rb") as sealed:
        path.write_bytes(b"".join(export_chunks(sealed, (directory / "sealed").stat().st_size)))
    return path


def config(data_dir: Path, token: str = "another") -> ServerConfig:
    return ServerConfig(name="n1", data_dir=data_dir, initial_cluster_token=token)


def refused(path: Path, tmp_path: Path, *, skip_hash_check: bool = False) -> RaftkvError:
    """The error of a failed restore, which must leave no files."""
    target = tmp_path / "target"
    with pytest.raises(RaftkvError) as caught:
        restore(path, config(target / "data"), skip_hash_check=skip_hash_check)
    assert not list(target.iterdir())
    return caught.value


def test_a_restored_data_directory_has_the_new_member_and_the_old_data(small: Path, tmp_path: Path) -> None:
    wanted = config(tmp_path / "data")

    identity = restore(small, wanted)

    assert identity.member_id == wanted.member_id
    assert DataDir.identity_in(wanted.data_dir) == identity
    machine = StateMachine.open(wanted.data_dir / "state")
    assert machine.records.cluster_id == identity.cluster_id
    assert machine.members == wanted.initial_members()
    assert machine.membership == wanted.initial_membership()
    assert machine.applied_index == 3
    assert machine.revision == 202
    assert not machine.is_applied(1, 1, 1), "what the old members proposed means nothing here"
    assert machine.records.alarms == ()
    lease = machine.leases.time_to_live(rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE, keys=True))
    assert (lease.grantedTTL, list(lease.keys)) == (3600, [b"leased"])
    assert not list((wanted.data_dir / "state").glob("incoming*"))
    machine.close()


def test_sessions_of_the_old_cluster_are_unknown_after_a_restore(small: Path, tmp_path: Path) -> None:
    first = open_machine(
        tmp_path / "first"
    )  # Its first session has the same id as the first one of the snapshot's cluster.
    (opened,) = apply(first, store_pb2.Command(open_session=store_pb2.OpenSessionRequest()))
    first.close()
    restore(small, config(tmp_path / "data"))
    machine = StateMachine.open(tmp_path / "data" / "state")
    again = put(b"leased", b"v")
    again.session, again.sequence = opened.session, 1

    (answer,) = apply(machine, again)

    assert isinstance(answer, SessionExpired)
    machine.close()


def test_restoring_a_truncated_snapshot_is_refused(small: Path, tmp_path: Path) -> None:
    data = small.read_bytes()
    for size in (0, 10, 4096, len(data) // 2, len(data) - 512, len(data) - 32, len(data) - 1):
        path = tmp_path / "truncated.db"
        path.write_bytes(data[:size])
        for skip_hash_check in (
            (False, True) if size <= len(data) // 2 else (False,)
        ):  # The data themselves are truncated.
            assert isinstance(refused(path, tmp_path, skip_hash_check=skip_hash_check), StorageError), size
        with pytest.raises(CorruptionError) as refusal:
            snapshot_status(path, accepts_database=True)
        assert "--skip-hash-check" not in str(refusal.value)


def test_restoring_an_altered_snapshot_is_refused(small: Path, tmp_path: Path) -> None:
    data = small.read_bytes()
    for at in (0, 20, 5000, len(data) // 2, len(data) - 560, len(data) - 40, len(data) - 1):
        path = tmp_path / "altered.db"
        path.write_bytes(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])
        assert isinstance(refused(path, tmp_path), CorruptionError), at


def test_restoring_a_file_that_is_no_snapshot_is_refused(tmp_path: Path) -> None:
    for content in (b"", b"hello" * 1000, os.urandom(512) + bytes(32)):
        path = tmp_path / "any"
        path.write_bytes(content)
        assert "not a raftkv snapshot" in str(refused(path, tmp_path)), content[:20]
    sealed_nothing = b"hello" * 1024
    path.write_bytes(sealed_nothing + hashlib.sha256(sealed_nothing).digest())
    assert "not a raftkv snapshot" in str(refused(path, tmp_path))


def test_a_sound_data_file_has_a_status_and_is_not_called_truncated(tmp_path: Path) -> None:
    machine = open_machine(tmp_path / "state")
    apply(machine, put(b"k"))
    machine.close()
    data = tmp_path / "state" / "data.mdb"

    status = snapshot_status(data, accepts_database=True)

    assert (status.summary.revision, status.summary.keys, status.has_digest) == (2, 1, False)
    assert "truncated" not in str(refused(data, tmp_path)).removeprefix(str(data))


def test_restoring_a_database_without_its_log_needs_a_flag(tmp_path: Path) -> None:
    machine = open_machine(tmp_path / "state")
    apply(machine, put(b"k"))
    machine.close()
    data = tmp_path / "state" / "data.mdb"

    assert "snapshot missing hash" in str(refused(data, tmp_path))
    assert "without its log, which has the last writes; allowed: " in str(refused(data, tmp_path, skip_hash_check=True))
    restore(data, config(tmp_path / "data"), skip_hash_check=True, without_log=True)

    machine = StateMachine.open(tmp_path / "data" / "state")
    assert machine.revision == 2
    machine.close()


def test_a_restored_node_keeps_its_data_with_another_initial_cluster(
    small: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    restore(small, config(tmp_path / "data"))
    other = replace(config(tmp_path / "data"), initial_cluster={"n1": ("http://10.0.0.1:2380",)})
    data_dir = DataDir.open(tmp_path / "data", create=None)

    with monkeypatch.context() as patch:
        patch.delattr(StateMachine, "open")  # Opening a large state takes seconds.
        assert correct_first_members(other, data_dir) is None

    data_dir.close()
    machine = StateMachine.open(tmp_path / "data/state")
    assert machine.revision > 1
    machine.close()


@pytest.fixture
def crashed(servers: Servers) -> tuple[Path, list[str]]:
    """The data directory of a node that was killed under load, and the keys of acknowledged writes."""
    node = servers.start().ready()
    acknowledged: list[str] = []
    with raftkv_client.connect(node.endpoint, timeout=5.0) as client:
        killer = threading.Thread(target=node.process.kill)
        with suppress(RequestError):
            while True:
                key = f"k{len(acknowledged)}"
                client.put(key, "v" * 500)
                acknowledged.append(key)
                if len(acknowledged) == 200:
                    killer.start()
        killer.join()
    return node.data_dir, acknowledged


def keys_in(data_dir: Path) -> set[str]:
    machine = StateMachine.open(data_dir / "state")
    found = machine.range(rpc_pb2.RangeRequest(key=b"k", range_end=b"l", keys_only=True))
    machine.close()
    return {kv.key.decode() for kv in found.kvs}


def test_restoring_from_a_crashed_node_loses_no_acknowledged_write(
    crashed: tuple[Path, list[str]], tmp_path: Path
) -> None:
    """The last writes are only in its log."""
    data_dir, acknowledged = crashed
    before = {path: path.read_bytes() for path in data_dir.rglob("*.wal")}
    data = str(data_dir / "state/data.mdb")

    for command in (
        ["snapshot", "restore", data, "--skip-hash-check", "--data-dir", "direct", "--initial-cluster-token", "direct"],
        ["snapshot", "save", "saved.db", "--data-dir", str(data_dir)],
        ["snapshot", "restore", "saved.db", "--data-dir", "saved", "--initial-cluster-token", "saved"],
    ):
        done = raftkv(*command, directory=tmp_path)
        assert done.returncode == 0, done

    for name in ("direct", "saved"):
        assert not set(acknowledged) - keys_in(tmp_path / name), name
    assert {path: path.read_bytes() for path in data_dir.rglob("*.wal")} == before
    assert sorted(path.name for path in tmp_path.glob("*")) == ["data", "direct", "saved", "saved.db"]


def test_restoring_from_a_running_node_is_refused(servers: Servers, tmp_path: Path) -> None:
    data_dir = servers.start().ready().data_dir
    data = data_dir / "state/data.mdb"
    refusal = "in use by process .*; from a running member, save a snapshot without --data-dir"

    with pytest.raises(DataDirError, match=refusal), snapshot_of_member(data_dir, tmp_path):
        pass
    for without_log in (False, True):
        with pytest.raises(DataDirError, match=refusal):
            restore(data, config(tmp_path / "new"), skip_hash_check=True, without_log=without_log)

    assert list(tmp_path.iterdir()) == [data_dir]


def test_restoring_into_a_directory_with_files_is_refused(small: Path, tmp_path: Path) -> None:
    (tmp_path / "used/thesis").mkdir(parents=True)

    for path, held in ((tmp_path / "used", " and holds thesis"), (small, "")):
        with pytest.raises(DataDirError, match=rf'data-dir ".*" exists{held}; allowed: a new directory, or an empty'):
            restore(small, config(path))

    assert [path.name for path in (tmp_path / "used").iterdir()] == ["thesis"]


def test_a_snapshot_can_be_restored_into_an_empty_directory(small: Path, tmp_path: Path) -> None:
    """It may be a volume, which cannot be replaced by another directory."""
    place = tmp_path / "volume"
    (place / "lost+found").mkdir(parents=True)
    (place / ".snapshot").mkdir()
    inode = place.stat().st_ino

    restore(small, config(place))

    assert place.stat().st_ino == inode
    assert sorted(path.name for path in place.iterdir()) == [
        ".snapshot",
        "LOCK",
        "lost+found",
        "raftkv.json",
        "state",
        "wal",
    ]
    DataDir.open(place, create=None).close()


def test_a_restored_cluster_can_continue_at_a_later_revision(small: Path, servers: Servers) -> None:
    """Clients that have seen later revisions of the old cluster must not confuse them with new ones."""
    revision = snapshot_status(small).summary.revision
    data_dir = servers.directory / "data"

    restored = raftkv(
        *("snapshot", "restore", str(small), "--data-dir", str(data_dir), "--initial-cluster-token", "after"),
        *("--bump-revision", "1000", "--mark-compacted"),
    )

    assert restored.returncode == 0, restored
    api = Api(servers.start("--initial-cluster-token", "after").ready().endpoint)
    first = api.get(b"k1").header.revision
    assert first >= revision + 1000
    older = api.kv(rpc_pb2.RangeRequest(key=b"k1", revision=revision + 999))
    assert older == Failed("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted")
    assert api.put(b"k1", b"new").header.revision == first + 1
    api.close()


def test_a_restored_cluster_never_has_the_id_of_an_earlier_one(small: Path, tmp_path: Path) -> None:
    """Even if its members have the flags of the old cluster. Otherwise, members of both clusters would connect."""
    urls = {name: (f"http://{name}:2380",) for name in ("n1", "n2")}

    def restored(path: Path, name: str, **flags: bool) -> Path:
        target = tmp_path / f"{name}-{len(list(tmp_path.iterdir()))}"
        new = ServerConfig(name=name, data_dir=target, initial_cluster=urls, initial_advertise_peer_urls=urls[name])
        restore(path, new, **flags)
        return target

    generations = [[restored(small, name) for name in urls]]
    for _ in range(2):
        data = generations[-1][0] / "state" / "data.mdb"
        generations.append([restored(data, name, skip_hash_check=True, without_log=True) for name in urls])

    ids = [{DataDir.identity_in(path).cluster_id for path in members} for members in generations]
    assert [len(of_members) for of_members in ids] == [1, 1, 1]
    assert len(set.union(*ids)) == 3
    machine = StateMachine.open(generations[-1][0] / "state")
    assert {machine.records.cluster_id} == ids[-1]
    machine.close()


def value_at(node: Api) -> bytes:
    """The value of `k` that a node has applied, which needs no quorum."""
    found = node.kv(rpc_pb2.RangeRequest(key=b"k", serializable=True))
    return found.kvs[0].value if not isinstance(found, Failed) and found.kvs else b""


def test_a_cluster_restored_with_its_old_flags_ignores_old_members(tmp_path: Path) -> None:
    """One member of the old cluster still runs. A member that starts without data joins the new cluster."""
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster, ExitStack() as opened:
        cluster.up()
        nodes = {name: opened.enter_context(closing(Api(cluster.endpoint(name)))) for name in cluster.names}
        nodes["n3"].put(b"k", b"saved")
        save = ("--endpoints", cluster.endpoint("n3"), "snapshot", "save", str(tmp_path / "saved.db"))
        assert raftkv(*save).returncode == 0
        nodes["n3"].put(b"k", b"later")
        wait_for(lambda: value_at(nodes["n3"]) == b"later")
        members = ",".join(f"{name}={cluster.peer_url(name)}" for name in cluster.names)
        cluster.kill("n1", "n2")
        for name in ("n1", "n2"):
            shutil.rmtree(cluster.data_path(name))
            done = raftkv(
                *("snapshot", "restore", str(tmp_path / "saved.db"), "--data-dir", str(cluster.data_path(name))),
                *("--name", name, "--initial-cluster", members, "--initial-cluster-token", cluster.state.token),
                *("--initial-advertise-peer-urls", cluster.peer_url(name)),
            )
            assert done.returncode == 0, done

        cluster.start(["n1", "n2"])

        wait_for(lambda: not isinstance(nodes["n1"].put(b"k", b"new"), Failed))
        assert value_at(nodes["n3"]) == b"later"
        for name in ("n3", "n1"):
            cluster.kill(name)
            shutil.rmtree(cluster.data_path(name))
            cluster.start([name])
            wait_for(partial(lambda node: value_at(node) == b"new", nodes[name]))


def test_a_killed_restore_leaves_no_data_directory(small: Path, tmp_path: Path) -> None:
    """It is killed when only renaming the finished state is left."""
    script = (
        "import os, sys\n"
        "from pathlib import Path\n"
        "from raftkv.config import ServerConfig\n"
        "from raftkv.offline.restoring import restore\n"
        "Path.rename = lambda self, target: os._exit(9)\n"
        "restore(Path(sys.argv[1]), ServerConfig(name='n1', data_dir=Path(sys.argv[2]), initial_cluster_token='t'))\n"
    )

    done = subprocess.run([sys.executable, "-c", script, str(small), str(tmp_path / "data")], check=False)

    assert done.returncode == 9
    assert [path.name for path in tmp_path.iterdir()] == [".data.restoring"]
    restore(small, config(tmp_path / "data"))


def test_the_export_in_a_snapshot_file_is_found(small: Path) -> None:
    export = read_export(small)

    assert export.is_sealed
    assert small.stat().st_size % 512 == 32
    assert export.data_bytes <= small.stat().st_size - 32 - 16


def test_the_data_directory_of_a_stopped_node_can_be_defragmented(small: Path, tmp_path: Path) -> None:
    where = config(tmp_path / "data")
    restore(small, where)
    machine = StateMachine.open(where.data_dir / "state")
    before = machine.hash_kv()
    machine.close()

    assert raftkv("defrag", "--data-dir", str(where.data_dir)).returncode == 0

    held = DataDir.open(where.data_dir, create=None)
    in_use = raftkv("defrag", "--data-dir", str(where.data_dir))
    held.close()
    assert (in_use.returncode, "is in use by process" in in_use.stderr) == (1, True)
    assert raftkv("defrag", "--data-dir", str(tmp_path / "nowhere")).returncode == 1
    assert not (tmp_path / "nowhere").exists()
    machine = StateMachine.open(where.data_dir / "state")
    assert machine.hash_kv() == before
    machine.close()
