"""Snapshot files that a real etcd writes become clusters that answer as this etcd did.

A restore *jumps*: it bumps the revision.
"""

from __future__ import annotations

import os
import random
import subprocess
from contextlib import closing

import pytest

import raftkv
from raftkv.pb import rpc_pb2
from tests.compat.releases import programs_of
from tests.history.hosts import Hosts
from tests.server.etcd_process import etcd_in
from tests.server.grpc_api import Api, Failed
from tests.server.process import servers_in

pytestmark = pytest.mark.long

KEYS = [b"key/%d" % number for number in range(30)] + [b"\xff\x00", b"long/" * 200]
PASSWORD = "ä" * 36
"""72 bytes, after which bcrypt ignores the rest."""


@pytest.fixture(params=["installed", pytest.param("3.5.1", marks=pytest.mark.before_release)])
def etcd(request, tmp_path, monkeypatch):
    if request.param != "installed":
        monkeypatch.setenv("PATH", f"{programs_of(request.param)}{os.pathsep}{os.environ['PATH']}")
    with etcd_in(tmp_path / "etcd") as endpoint, closing(Api(endpoint)) as api:
        yield api


@pytest.fixture
def hosts(tmp_path):
    with servers_in(tmp_path) as servers:
        yield Hosts(servers)


def etcdctl(endpoint, *arguments):
    command = ["etcdctl", "--endpoints", endpoint, "--command-timeout=30s", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, env=os.environ | {"ETCDCTL_API": "3"}, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def restore(hosts, file, number, *members, flags=()):
    flags += ("--name", f"n{number}", "--initial-advertise-peer-urls", hosts.peer_urls[number])
    cluster = ("--initial-cluster", hosts.members(*members or (number,)))
    hosts.cli("snapshot", "restore", file, "--data-dir", hosts.disk(number), *flags, *cluster)


def lease_call(api, name, **fields):
    return api.call("etcdserverpb.Lease", name, getattr(rpc_pb2, f"{name}Request")(**fields))


def write_at_random(etcd, rng):
    """Puts, deletions, transactions and leases, with two compactions."""
    leases = [0]

    def put(key):
        value = rng.randbytes(rng.choice([0, 10, 300, 9000]))
        return rpc_pb2.PutRequest(key=key, value=value, lease=rng.choice(leases))

    for step in range(250):
        key, choice = rng.choice(KEYS), rng.random()
        if step in (50, 120):
            done = etcd.kv(rpc_pb2.CompactionRequest(revision=etcd.get(key).header.revision - 5, physical=step == 50))
        elif choice < 0.06:
            done = lease_call(etcd, "LeaseGrant", TTL=rng.randrange(600, 700))
            leases.append(done.ID)
        elif choice < 0.09 and len(leases) > 2:
            done = lease_call(etcd, "LeaseRevoke", ID=leases.pop(1))
        elif choice < 0.2:
            done = etcd.kv(rpc_pb2.DeleteRangeRequest(key=key, range_end=rng.choice([b"", key + b"~"])))
        elif choice < 0.35:
            puts = [rpc_pb2.RequestOp(request_put=put(one)) for one in rng.sample(KEYS, 3)]
            done = etcd.kv(rpc_pb2.TxnRequest(success=puts))
        else:
            done = etcd.kv(put(key))
        assert not isinstance(done, Failed), done


def all_revisions(api):
    """The whole store at each revision, or the error for a compacted or future one."""
    last = api.get(b"-").header.revision
    found = [api.kv(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", revision=one)) for one in range(1, last + 2)]
    return [one if isinstance(one, Failed) else list(one.kvs) for one in found]


def all_leases(api):
    found = [lease_call(api, "LeaseTimeToLive", ID=one.ID, keys=True) for one in lease_call(api, "LeaseLeases").leases]
    return {one.ID: (one.grantedTTL, sorted(one.keys)) for one in found}


def events(endpoint, first, last):
    found = []
    with raftkv.connect(endpoint) as kv, kv.watch(prefix="", revision=first, previous=True) as watch:
        while not found or found[-1].revision < last:
            found.append(next(watch))
    return found


def test_a_cluster_from_a_snapshot_of_etcd_has_its_history_and_its_leases(etcd, hosts):
    write_at_random(etcd, random.Random(1))
    last = etcd.put(b"last", b"").header.revision
    file = hosts.directory / "etcd.db"
    etcdctl(etcd.endpoint, "snapshot", "save", file)

    for number in (1, 2, 3):
        restore(hosts, file, number, 1, 2, 3, flags=("--keep-revision", "--keep-leases"))
    hosts.up((1, 2, 3), *hosts.three)

    with closing(Api(hosts.nodes[2].endpoint)) as ours:
        expected = all_revisions(etcd)
        assert all_revisions(ours) == expected
        assert all_leases(ours) == all_leases(etcd) != {}
        compacted = next(one for one, keys in enumerate(expected, 1) if not isinstance(keys, Failed))
        assert events(ours.endpoint, compacted + 1, last) == events(etcd.endpoint, compacted + 1, last)
        status = hosts.json("snapshot", "status", file)
        assert (status["revision"], status["totalKey"]) == (last, len(expected[last - 1]))
        assert status["hash"] == hosts.json("endpoint", "hashkv")[0]["HashKV"]["hash"]

        for api in (etcd, ours):
            lease_call(api, "LeaseRevoke", ID=min(all_leases(api)))
            api.put(KEYS[0], b"later")
            api.kv(rpc_pb2.CompactionRequest(revision=last, physical=True))
        assert all_revisions(ours) == all_revisions(etcd)


def test_a_plain_restore_of_etcds_snapshot_jumps_and_lets_a_watch_continue(etcd, hosts):
    saved = etcd.put(b"k", b"saved").header.revision
    etcdctl(etcd.endpoint, "snapshot", "save", hosts.directory / "etcd.db")
    lost = [etcd.put(b"k", b"lost").header.revision for _ in range(2)]

    restore(hosts, hosts.directory / "etcd.db", 1, 1)
    hosts.up(1)

    with raftkv.connect(hosts.client_urls[1], timeout=30) as kv:
        assert (kv.get("k").mod_revision, kv.put("k", "new").revision > lost[-1]) == (saved, True)
        watch = kv.watch("k", revision=saved)
        assert [event.text for _ in range(2) for event in watch.next(timeout=30)] == ["saved", "new"]
        for revision in lost:
            with pytest.raises(raftkv.errors.Compacted):
                kv.watch("k", revision=revision).next(timeout=30)


def test_users_of_etcd_log_in_with_their_passwords_also_at_a_member_that_joins(etcd, hosts):
    for command in (
        ("user", "add", "root:secret"),
        ("user", "grant-role", "root", "root"),
        ("user", "add", f"reader:{PASSWORD}"),
        ("role", "add", "config"),
        ("role", "grant-permission", "config", "read", "config/", "--prefix"),
        ("user", "grant-role", "reader", "config"),
        ("put", "config/mode", "blue"),
        ("auth", "enable"),
        ("--user", "root:secret", "snapshot", "save", hosts.directory / "etcd.db"),
    ):
        etcdctl(etcd.endpoint, *command)

    restore(hosts, hosts.directory / "etcd.db", 1)
    hosts.up(1)
    joining = hosts.servers.run(
        *("--name", "n2", "--listen-client-urls", hosts.client_urls[2], "--listen-peer-urls", hosts.peer_urls[2]),
        *("--join", hosts.client_urls[1]),
        environment={"RAFTKV_USER": "root", "RAFTKV_PASSWORD": "secret"},
    )
    joining.ready()

    for endpoint in (etcd.endpoint, hosts.client_urls[2]):
        with raftkv.connect(endpoint, user="reader", password=PASSWORD + "ignored") as kv:
            assert kv.require("config/mode", timeout=30).text == "blue"
            with pytest.raises(raftkv.PermissionDenied):
                kv.put("config/mode", "red")
    assert "authentication failed" in hosts.cli("--user", "root:wrong", "get", "a", code=1)
    assert "user name is empty" in hosts.cli("get", "a", code=1)


def test_a_damaged_snapshot_of_etcd_gets_one_line_and_leaves_nothing(etcd, hosts):
    file = hosts.directory / "etcd.db"
    etcdctl(etcd.endpoint, "snapshot", "save", file)
    data, before = file.read_bytes(), sorted(hosts.directory.iterdir())

    for damaged, flags in ((data[:-1], ()), (data[:99] + b"!" + data[100:], ()), (data[:9000], ("--skip-hash-check",))):
        file.write_bytes(damaged)
        (line,) = hosts.cli("snapshot", "restore", file, "--data-dir", hosts.disk(1), *flags, code=1).splitlines()

        assert "truncated" in line or "damaged" in line
        assert sorted(hosts.directory.iterdir()) == before


def test_the_database_file_of_a_stopped_etcd_has_a_status_and_is_restored_with_a_flag(hosts):
    with etcd_in(hosts.directory / "etcd") as endpoint:
        etcdctl(endpoint, "put", "k", "v")
        etcdctl(endpoint, "defrag")  # It commits the database.
    (file,) = (hosts.directory / "etcd").glob("**/member/snap/db")
    restoring = ("snapshot", "restore", file, "--data-dir", hosts.disk(1))

    status = hosts.json("snapshot", "status", file)

    assert (status["revision"], status["totalKey"]) == (2, 1)
    assert hosts.cli(*restoring, code=1).endswith("has no hash, and needs this flag\n")
    hosts.cli(*restoring, "--skip-hash-check")
    os.truncate(file, status["totalSize"] - 4096)
    assert "is truncated: it ends 4096 bytes early" in hosts.cli("snapshot", "status", file, code=1)
