"""`raftkv snapshot`, `alarm` and `defrag` compared with etcdctl on a real etcd: equal output, exit codes and texts.

`quiet_etcd` is an etcd in which no lease expires.
"""

from __future__ import annotations

import gzip
import hashlib
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from raftkv.cli.etcdctl import snapshot
from raftkv.cli.printers import SavedSnapshot, Style, render
from raftkv.errors import DeadlineExceeded, Unavailable
from raftkv.net.caller import Caller, NoConnection
from raftkv.pb import rpc_pb2
from raftkv.pb.rpc_pb2 import SnapshotResponse
from tests.cli.conftest import Command, Etcd, etcdctl
from tests.support import wait_for


def raise_alarms(server: Etcd, *alarms: tuple[int, rpc_pb2.AlarmType]) -> None:
    with grpc.insecure_channel(server.endpoint) as channel:
        call = channel.unary_unary(
            "/etcdserverpb.Maintenance/Alarm",
            request_serializer=rpc_pb2.AlarmRequest.SerializeToString,
            response_deserializer=rpc_pb2.AlarmResponse.FromString,
        )
        for member, kind in alarms:
            call(rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member, alarm=kind), timeout=10)


def test_alarm_and_defrag_print_the_same_as_with_etcdctl(quiet_etcd: Etcd, raftkv: Command) -> None:
    script = (
        ["alarm", "list"],
        ["alarm", "list", "-w", "json"],
        ["alarm", "list", "-w", "table"],
        ["alarm", "list", "-w", "protobuf"],
        ["alarm", "list", "x"],
        ["alarm", "disarm", "x"],
        ["alarm", "disarm"],
        ["alarm", "disarm"],
        ["alarm", "disarm", "-w", "json"],
        ["alarm", "list", "-w", "json"],
        ["defrag"],
        ["defrag", "x"],
        ["defrag", "--cluster"],
        ["defrag", "-w", "json"],
    )
    outcomes = []
    for call in (etcdctl, raftkv):
        raise_alarms(quiet_etcd, (5, rpc_pb2.NOSPACE))  # etcd lists several alarms in any order.
        outcomes.append([call("--endpoints", quiet_etcd.endpoint, *words) for words in script])
    for words, theirs, ours in zip(script, *outcomes, strict=True):
        out = re.sub(rb"\. took .*", b"", ours.out)  # Later versions than this etcdctl also print how long it took.
        assert (ours.code, out, ours.err) == (theirs.code, theirs.out, theirs.err), words


def test_endpoint_health_fails_while_there_is_an_alarm(etcd: Etcd, raftkv: Command) -> None:
    raise_alarms(etcd, (5, rpc_pb2.NOSPACE), (6, rpc_pb2.NOSPACE))

    done = raftkv("--endpoints", etcd.endpoint, "endpoint", "health")

    assert done.code == 1
    assert b"is unhealthy: failed to commit proposal: Active Alarm(s): NOSPACE\n" in done.err
    raftkv("--endpoints", etcd.endpoint, "alarm", "disarm")


def test_alarm_list_prints_every_alarm_as_etcdctl(etcd: Etcd, raftkv: Command) -> None:
    raise_alarms(etcd, (5, rpc_pb2.NOSPACE), (6, rpc_pb2.CORRUPT))

    theirs, ours = (call("--endpoints", etcd.endpoint, "alarm", "list") for call in (etcdctl, raftkv))

    assert sorted(ours.out.splitlines()) == sorted(theirs.out.splitlines())
    assert len(raftkv("--endpoints", etcd.endpoint, "alarm", "disarm").out.splitlines()) == 2


def test_defrag_continues_after_an_endpoint_that_failed(etcd: Etcd, dead_endpoint: str, raftkv: Command) -> None:
    flags = ["--endpoints", f"{dead_endpoint},{etcd.endpoint}", "--dial-timeout=500ms"]

    with ThreadPoolExecutor(1) as beside:
        waiting = beside.submit(etcdctl, *flags, "--command-timeout=3s", "defrag")  # It waits for the whole timeout.
        ours = raftkv(*flags, "defrag")
        theirs = waiting.result()

    assert (ours.code, ours.out.partition(b". took ")[0] + b"\n") == (theirs.code, theirs.out) == (1, theirs.out)
    assert f"Failed to defragment etcd member[{dead_endpoint}]. took ".encode() in ours.err


def test_refused_snapshots_print_the_same_as_with_etcdctl(etcd: Etcd, raftkv: Command, tmp_path: Path) -> None:
    saved, used = str(tmp_path / "saved.db"), str(tmp_path / "used")
    Path(used, "member").mkdir(parents=True)
    assert raftkv("--endpoints", etcd.endpoint, "snapshot", "save", saved).code == 0
    for words in (
        ["snapshot", "save"],
        ["snapshot", "save", "a", "b"],
        ["snapshot", "save", str(tmp_path / "none" / "x")],
        ["snapshot", "status"],
        ["snapshot", "status", str(tmp_path / "none")],
        ["snapshot", "restore"],
        ["snapshot", "restore", str(tmp_path / "none"), "--data-dir", str(tmp_path / "new")],
    ):
        theirs = etcdctl("--endpoints", etcd.endpoint, *words)
        ours = raftkv("--endpoints", etcd.endpoint, *words)
        assert (ours.code, ours.out) == (theirs.code, theirs.out), words
        assert ours.err.splitlines()[-1] == theirs.err.splitlines()[-1], words
    restore = ["snapshot", "restore", saved, "--data-dir", used]
    theirs, ours = etcdctl(*restore), raftkv(*restore)
    assert ours.code == theirs.code == 1
    assert ours.err.startswith(f'Error: data-dir "{used}" exists'.encode()), "the place is looked at before the file"
    assert ours.err.endswith(b" and holds member; allowed: a new directory, or an empty one\n")
    bump = raftkv("snapshot", "restore", saved, "--bump-revision", "5", "--keep-revision")
    assert (bump.code, bump.err) == (
        128,
        b"Error: --keep-revision is given with --bump-revision or --mark-compacted; allowed: one of them\n",
    )
    assert raftkv("snapshot", "restore", saved, "--data-dir", str(tmp_path / "of etcd")).code == 0
    assert not (tmp_path / "new").exists()


@pytest.mark.long
def test_snapshot_save_uses_the_first_endpoint_that_works(
    etcd: Etcd, raftkv: Command, dead_endpoint: str, tmp_path: Path
) -> None:
    """etcdctl refuses several endpoints."""
    path = str(tmp_path / "saved.db")

    saved = raftkv("--endpoints", f"{dead_endpoint},{etcd.endpoint}", "snapshot", "save", path)
    failed = raftkv("--endpoints", f"{dead_endpoint},{dead_endpoint}", "snapshot", "save", str(tmp_path / "none.db"))

    assert (saved.code, saved.out) == (0, f"Snapshot saved at {path}\n".encode())
    refusal = f"{dead_endpoint}: connection refused"
    assert failed.err == f"Error: no server has delivered a snapshot: {refusal}; {refusal}\n".encode()
    assert [file.name for file in tmp_path.iterdir()] == ["saved.db"]


def test_snapshot_save_writes_only_the_snapshot_to_stdout(etcd, raftkv, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    saved = raftkv("--endpoints", etcd.endpoint, "snapshot", "save", "-")

    assert (saved.code, list(tmp_path.iterdir())) == (0, [])
    assert hashlib.sha256(saved.out[:-32]).digest() == saved.out[-32:]


def test_snapshot_save_appends_no_second_snapshot_to_a_broken_one_on_stdout(etcd, raftkv, monkeypatch):
    def broken(_, **__):
        yield SnapshotResponse(blob=b"half")
        raise Unavailable("connection lost")

    monkeypatch.setattr("raftkv.cli.etcdctl.snapshot._pieces", broken)

    saved = raftkv("--endpoints", f"{etcd.endpoint},{etcd.endpoint}", "snapshot", "save", "-")

    assert (saved.code, saved.out) == (1, b"half")
    assert b"incomplete" in saved.err


def test_snapshot_save_waits_for_a_server_until_the_dial_timeout(etcd, raftkv, tmp_path, monkeypatch):
    refusals = [NoConnection("connection refused")] * 2

    def starting(settings, **options):
        if refusals:
            raise refusals.pop()
        yield from pieces(settings, **options)

    pieces = snapshot._pieces
    monkeypatch.setattr(snapshot, "_pieces", starting)

    saved = raftkv("--endpoints", etcd.endpoint, "--dial-timeout", "60s", "snapshot", "save", str(tmp_path / "saved"))

    assert (saved.code, refusals) == (0, [])


def test_snapshot_commands_name_unusual_files_as_such(raftkv, dead_endpoint, tmp_path):
    (tmp_path / "backup.gz").write_bytes(gzip.compress(bytes(100)))

    assert b"is compressed with gzip" in raftkv("snapshot", "status", str(tmp_path / "backup.gz")).err
    assert b"not a regular file" in raftkv("snapshot", "status", "/dev/null").err
    for command in ("status", "restore"):
        assert b"cannot be read from stdin" in raftkv("snapshot", command, "-").err
    assert b"or - for stdout" in raftkv("--endpoints", dead_endpoint, "snapshot", "save", "/dev/null").err


def test_etcdctl_accepts_a_snapshot_of_etcd_saved_by_raftkv(etcd: Etcd, raftkv: Command, tmp_path: Path) -> None:
    path = str(tmp_path / "saved.db")

    ours = raftkv("--endpoints", etcd.endpoint, "snapshot", "save", path)

    assert (ours.code, ours.out) == (0, f"Snapshot saved at {path}\n".encode())
    assert etcdctl("snapshot", "restore", path, "--data-dir", str(tmp_path / "restored")).code == 0


TABLE = """\
+------+----------+------------+------------+---------+
| HASH | REVISION | TOTAL KEYS | TOTAL SIZE | VERSION |
+------+----------+------------+------------+---------+
| 3039 |        7 |          2 |      25 kB |   3.7.0 |
+------+----------+------------+------------+---------+
"""


@pytest.mark.parametrize(
    ("write_out", "expected"),
    [
        ("simple", "3039, 7, 2, 25 kB, 3.7.0\n"),
        ("json", '{"hash":12345,"revision":7,"totalKey":2,"totalSize":24576,"version":"3.7.0"}\n'),
        ("table", TABLE),
        ("fields", '"Hash" : 12345\n"Revision" : 7\n"Keys" : 2\n"Size" : 24576\n"Version" : 3.7.0\n'),
    ],
)
def test_snapshot_status_prints_the_fields_of_etcdutl(write_out: str, expected: str) -> None:
    """Source: etcdutl/etcdutl/printer*.go of etcd 3.7."""
    saved = SavedSnapshot(hash=12345, revision=7, keys=2, size=24576, version="3.7.0")

    assert render(write_out, "snapshot_status", Style())(saved).decode() == expected


@pytest.mark.long
def test_an_interrupted_snapshot_save_leaves_no_file(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = "{}:{}".format(*silent.getsockname())
        command = [sys.executable, "-m", "raftkv", "--endpoints", endpoint, "snapshot", "save", str(tmp_path / "saved")]
        with subprocess.Popen(command, stderr=subprocess.PIPE) as saving:
            wait_for(lambda: list(tmp_path.iterdir()))
            saving.terminate()
            saving.communicate(timeout=30)

    assert list(tmp_path.iterdir()) == []


def test_defrag_blocks_no_second_member_while_the_first_might_be_busy(
    monkeypatch: pytest.MonkeyPatch, raftkv: Command
) -> None:
    asked: list[str] = []

    def defragment(caller: Caller, *_: object) -> None:
        asked.extend(caller.endpoints)
        raise DeadlineExceeded("context deadline exceeded")

    monkeypatch.setattr(Caller, "call", defragment)

    done = raftkv("--endpoints", "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3", "defrag")

    assert (done.code, asked) == (1, ["127.0.0.1:1"])
    assert b"might not have finished: 127.0.0.1:2, 127.0.0.1:3; " in done.err
