"""The audit log: changes, logins and refused requests, without secrets.

A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.errors import ConfigError
from raftkv.node.health.serving import Serving
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.server import audit
from raftkv.server.audit import AuditLog
from raftkv.server.calls.context import Context
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services.batches import StoreService
from raftkv.state.auth import ANONYMOUS, Caller
from tests.server.process import Servers
from tests.server.watching import watching
from tests.state.auth.signing_in import READ_WRITE, ServerWithUsers, put_op
from tests.support import wait_for

SECRET = "Zw1eback"


def lines_of(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def with_bob(servers: Servers, path: Path) -> ServerWithUsers:
    """A node with authentication and this audit log; bob has permissions for his own keys."""
    side = ServerWithUsers(servers.start("--audit-log", str(path)).ready().endpoint)
    side.add_role("bob", (b"bob/", b"bob0", READ_WRITE))
    side.add_user("bob", "bob")
    side.enable_auth()
    return side


@pytest.mark.long
def test_the_audit_log_has_writes_refusals_and_logins_but_no_secrets(servers: Servers, tmp_path: Path) -> None:
    """GHSA-vjg6-93fv-qv64: the log did not name the user who was refused."""
    path = tmp_path / "audit"
    side = with_bob(servers, path)
    side.sign_in("bob", SECRET)
    side.sign_in("bob")
    side.api.put(b"bob/1", SECRET.encode(), metadata=side.shown("bob"))
    side.api.get(b"bob/1", metadata=side.shown("bob"))
    side.api.get(b"eve/1", metadata=side.shown("bob"))
    side.api.kv(rpc_pb2.TxnRequest(success=[put_op(b"bob/2"), put_op(b"eve/2")]), metadata=side.shown("bob"))
    side.api.put(b"x", b"")
    with watching(side.api, side.shown("bob")) as stream:
        stream.create(b"eve/", b"eve0")
        stream.next()
    side.call("etcdserverpb.Maintenance", "Snapshot", "bob")
    side.close()
    wait_for(lambda: path.read_text().count("Snapshot") == 1)

    noted = lines_of(path)

    assert all(line["address"].startswith("127.0.0.1:") and line["time"].endswith("Z") for line in noted)
    told = [(line["user"], line["method"], line.get("key") or line.get("keys"), line["result"]) for line in noted]
    at = next(number for number, line in enumerate(noted) if "authentication failed" in line["result"])
    denied = "etcdserver: permission denied"
    assert told[at + 1 :] == [
        ("", "Auth/Authenticate", None, "OK"),
        ("bob", "KV/Put", "bob/1", "OK"),
        ("bob", "KV/Range", "eve/1", denied),
        ("bob", "KV/Txn", ["bob/2", "eve/2"], denied),
        ("", "KV/Put", "x", "etcdserver: user name is empty"),
        ("bob", "Watch/Watch", "eve/", f"rpc error: code = PermissionDenied desc = {denied}"),
        ("bob", "Maintenance/Snapshot", None, denied),
    ]
    assert SECRET not in path.read_text()
    assert "s-password" not in path.read_text()


@pytest.mark.long
def test_the_audit_log_distinguishes_the_caller_from_the_changed_user(servers: Servers, tmp_path: Path) -> None:
    path = tmp_path / "audit"
    side = with_bob(servers, path)
    side.sign_in("bob")
    side.call("etcdserverpb.Auth", "UserGrantRole", "bob", user="root", role="bob")
    side.call("etcdserverpb.Auth", "UserDelete", "bob", name="root")
    side.close()
    wait_for(lambda: "UserDelete" in path.read_text())

    noted = [line for line in lines_of(path) if line["method"].startswith("Auth/")]

    denied = "etcdserver: permission denied"
    assert [(line["user"], line["name"], line.get("role"), line["result"]) for line in noted[-2:]] == [
        ("bob", "root", "bob", denied),
        ("bob", "root", None, denied),
    ]
    (granted,) = (line for line in noted if line["method"] == "Auth/RoleGrantPermission")
    assert {name: granted[name] for name in ("name", "right", "key", "range_end")} == {
        "name": "bob",
        "right": "READWRITE",
        "key": "bob/",
        "range_end": "bob0",
    }


def test_the_audit_log_has_every_command_of_a_batch(tmp_path: Path) -> None:
    noting = AuditLog(str(tmp_path / "audit"))
    commands = [
        store_pb2.Command(put=rpc_pb2.PutRequest(key=b"a\xff", value=b"v")),
        store_pb2.Command(range=rpc_pb2.RangeRequest(key=b"read")),
        store_pb2.Command(delete_range=rpc_pb2.DeleteRangeRequest(key=b"b", range_end=b"c")),
    ]

    noting.note_commands(commands, [rpc_pb2.PutResponse(), b"", ConfigError("x")], Context(ANONYMOUS, 1.0))
    noting.close(10.0)

    assert [(line["method"], line["key"]) for line in lines_of(tmp_path / "audit")] == [
        ("KV/Put", "a\\xff"),
        ("KV/DeleteRange", "b"),
    ]


def test_a_full_audit_file_replaces_the_previous_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "BYTES_MAX", 1000)
    path = tmp_path / "audit"
    noting = AuditLog(str(path))
    for number in range(100):
        request = rpc_pb2.PutRequest(key=b"%d" % number)
        noting.note(paths.PUT, request, None, Context(Caller("bob", 1), 1.0))
    noting.close(10.0)

    files = [path, Path(f"{path}.1")]
    assert all(file.stat().st_size < 1200 and file.stat().st_mode & 0o077 == 0 for file in files)
    assert lines_of(path)[-1]["key"] == "99"


def test_a_failed_rotation_of_the_audit_log_is_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(audit, "BYTES_MAX", 5_000)
    path = tmp_path / "audit"
    (tmp_path / "audit.1" / "in the way").mkdir(parents=True)
    noting = AuditLog(str(path))
    for number in range(50):
        request = rpc_pb2.PutRequest(key=b"%d" % number)
        noting.note(paths.PUT, request, None, Context(Caller("bob", 1), 1.0))
    noting.close(10.0)

    assert [line["key"] for line in lines_of(path)] == [str(number) for number in range(50)]
    assert len(caplog.records) == 1
    assert "in the same file" in caplog.text


def test_audit_records_dropped_by_a_slow_disk_are_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    noting = AuditLog(str(tmp_path / "audit"))
    monkeypatch.setattr(audit, "WAITING_MAX", 0)
    for _ in range(3):
        noting.note(paths.PUT, None, None, Context(ANONYMOUS, 1.0))
    monkeypatch.setattr(audit, "WAITING_MAX", 10)
    noting.note(paths.PUT, None, None, Context(ANONYMOUS, 1.0))
    noting.close(10.0)

    (line,) = lines_of(tmp_path / "audit")
    assert line["left_out"] == 3


def test_a_node_does_not_start_with_an_unwritable_audit_log(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="--audit-log"):
        AuditLog(str(tmp_path / "none" / "audit"))


async def test_the_audit_log_has_writes_whose_client_has_disconnected(tmp_path: Path) -> None:
    """They might be applied nevertheless."""
    noting = AuditLog(str(tmp_path / "audit"))
    busy_node: Any = SimpleNamespace(serving=Serving(timeout_s=1), submit=lambda *_, **__: asyncio.Event().wait())
    limits = WriteChecks(request_bytes_max=1 << 20, txn_ops_max=128)
    store = StoreService(busy_node, limits, LongReadLimit(), noting)
    command = store_pb2.Command(put=rpc_pb2.PutRequest(key=b"a", value=b"v"))
    batch = store_pb2.BatchRequest(commands=[command]).SerializeToString()

    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await store.batch(batch, Context(ANONYMOUS, 10.0))
    noting.close(10.0)

    (line,) = lines_of(tmp_path / "audit")
    assert (line["method"], line["key"], line["result"]) == ("KV/Put", "a", "CancelledError")


def test_the_audit_log_can_be_a_pipe(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """In a container, this is /dev/stdout."""
    path = tmp_path / "pipe"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDWR)
    noting = AuditLog(str(path))

    noting.note(paths.PUT, rpc_pb2.PutRequest(key=b"a"), None, Context(ANONYMOUS, 1.0))
    noting.close(10.0)

    assert json.loads(os.read(reader, 4096))["key"] == "a"
    os.close(reader)
    assert not caplog.records
