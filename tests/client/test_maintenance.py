"""Alarms, defragmentation and snapshots with the sync and async clients, on a real node and a real etcd."""

from __future__ import annotations

import hashlib
import io
import os
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

import raftkv
from raftkv.client.maintenance import save_snapshot
from raftkv.client.snapshot_file import SnapshotFile, written_whole
from raftkv.client.transport.access import Access
from raftkv.client.transport.channel import Channel
from raftkv.client.transport.login import Login
from raftkv.errors import UNKNOWN_LOGIN, Code
from raftkv.lab.cluster import LocalCluster
from raftkv.net.grpc_status import CallEnded, End
from raftkv.net.listeners.listener import Listener
from raftkv.pb import paths, rpc_pb2
from raftkv.state.machine.restoring import snapshot_status
from tests.interrupting import interruptions
from tests.server.grpc_api import Api
from tests.support import WAIT_S, free_port


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        yield cluster.endpoint("n1")


@pytest.fixture
def alarmed(endpoint: str) -> Iterator[str]:
    """A server with two alarms."""
    api = Api(endpoint)
    for member, kind in ((5, rpc_pb2.NOSPACE), (6, rpc_pb2.CORRUPT)):
        request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member, alarm=kind)
        api.call("etcdserverpb.Maintenance", "Alarm", request)
    yield endpoint
    with raftkv.connect(endpoint) as kv:
        kv.maintenance.disarm()
    api.close()


NOSPACE = raftkv.Alarm(member=5, kind="NOSPACE")
CORRUPT = raftkv.Alarm(member=6, kind="CORRUPT")


@pytest.mark.long
def test_the_client_lists_and_clears_alarms(alarmed: str) -> None:
    with raftkv.connect(alarmed) as kv:
        assert set(kv.maintenance.alarms()) == {NOSPACE, CORRUPT}
        with pytest.raises(raftkv.DataLoss, match="corrupt cluster") as caught:
            kv.put("k", "v")
        assert caught.value.outcome is raftkv.Outcome.NOT_APPLIED

        assert kv.maintenance.disarm(CORRUPT) == (CORRUPT,)
        assert kv.maintenance.disarm(CORRUPT) == ()
        with pytest.raises(raftkv.ResourceExhausted, match="database space exceeded"):
            kv.put("k", "v")

        assert kv.maintenance.disarm() == (NOSPACE,)
        assert kv.put("k", "v").revision > 1


@pytest.mark.long
async def test_the_async_client_supports_alarms_and_snapshots(alarmed: str, tmp_path: Path) -> None:
    async with raftkv.aio.connect(alarmed) as kv:
        assert set(await kv.maintenance.alarms()) == {NOSPACE, CORRUPT}
        assert set(await kv.maintenance.disarm()) == {NOSPACE, CORRUPT}
        assert await kv.maintenance.alarms() == ()
        await kv.maintenance.defragment(alarmed)
        await kv.put("saved", "here")
        size = await kv.snapshot(tmp_path / "saved.db")
        assert snapshot_status(tmp_path / "saved.db").summary.revision == (await kv.status()).revision
    assert size == (tmp_path / "saved.db").stat().st_size


@pytest.mark.long
def test_a_snapshot_can_be_saved_to_a_path_or_an_open_file(endpoint: str, tmp_path: Path) -> None:
    buffer = io.BytesIO()
    with raftkv.connect(endpoint) as kv:
        kv.put("saved", "here")
        kv.maintenance.defragment(endpoint)
        sizes = [kv.snapshot(target, endpoint=endpoint) for target in (tmp_path / "saved.db", buffer)]

    # The replicated clock may advance between the two snapshots.
    saved = [(tmp_path / "saved.db").read_bytes(), buffer.getvalue()]
    assert [len(one) for one in saved] == sizes
    assert all(b"saved" in one and b"here" in one for one in saved)
    assert [file.name for file in tmp_path.iterdir()] == ["saved.db"]


@pytest.mark.long
async def test_a_snapshot_comes_from_the_next_endpoint_if_one_refuses(endpoint: str, tmp_path: Path) -> None:
    refusing = f"127.0.0.1:{free_port()}"
    port = Listener([f"http://{refusing}"], flag="--test", rpcs={}, message_bytes_max=1 << 20)
    port.bind()
    await port.open()

    async with raftkv.aio.connect([refusing, endpoint]) as kv:
        size = await kv.snapshot(tmp_path / "saved.db")
        with pytest.raises(raftkv.Unimplemented):
            await kv.snapshot(tmp_path / "refused.db", endpoint=refusing)

    assert [(file.name, file.stat().st_size) for file in tmp_path.iterdir()] == [("saved.db", size)]
    await port.close(0.0)


@pytest.mark.long
def test_other_calls_are_answered_while_a_snapshot_is_synced(
    endpoint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    syncing, answered = threading.Event(), threading.Event()
    was_answered: list[bool] = []

    def sync(_: int) -> None:
        syncing.set()
        was_answered.append(answered.wait(WAIT_S))

    monkeypatch.setattr(os, "fsync", sync)
    with raftkv.connect(endpoint, timeout=WAIT_S) as kv:
        saving = threading.Thread(target=kv.snapshot, args=(tmp_path / "saved.db",))
        saving.start()
        assert syncing.wait(WAIT_S)
        kv.get("saved")
        answered.set()
        saving.join()

    assert was_answered == [True]
    assert [file.name for file in tmp_path.iterdir()] == ["saved.db"]


@pytest.mark.long
def test_a_failed_snapshot_leaves_no_file(endpoint: str, tmp_path: Path) -> None:
    with raftkv.connect(f"127.0.0.1:{free_port()}") as kv, pytest.raises(raftkv.Unavailable, match="cannot connect"):
        kv.snapshot(tmp_path / "saved.db")
    with raftkv.connect(endpoint) as kv, pytest.raises(FileNotFoundError):
        kv.snapshot(tmp_path / "nowhere" / "saved.db")

    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("timeout", [0, -1])
async def test_the_timeout_of_a_snapshot_must_be_positive(timeout: float) -> None:
    with raftkv.connect("127.0.0.1:1") as kv, pytest.raises(raftkv.ConfigError, match="timeout is"):
        kv.snapshot(io.BytesIO(), timeout=timeout)
    async with raftkv.aio.connect("127.0.0.1:1") as akv:
        with pytest.raises(raftkv.ConfigError, match="timeout is"):
            await akv.snapshot(io.BytesIO(), timeout=timeout)


def test_an_incomplete_snapshot_is_never_renamed_to_its_final_name(tmp_path: Path) -> None:
    def save(blob: bytes) -> None:
        with written_whole(tmp_path / "saved.db") as file:
            whole = SnapshotFile(file)
            whole.write(blob)
            whole.finish()

    for blob in (b"", b"x" * 100, bytes(512 + 32)):
        with pytest.raises(raftkv.DataLoss):
            save(blob)
        assert not list(tmp_path.iterdir())


@pytest.mark.long
def test_an_interruption_at_any_line_leaves_no_part_of_a_snapshot(tmp_path: Path) -> None:
    def save() -> None:
        with written_whole(tmp_path / "saved.db") as file:
            file.write(b"whole")

    save()

    for place in interruptions(save):
        assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"saved.db": b"whole"}, place


def test_simultaneous_snapshots_to_one_path_are_each_complete(tmp_path: Path) -> None:
    path = tmp_path / "saved.db"

    with written_whole(path) as first:
        first.write(b"first")
        with written_whole(path) as second:
            second.write(b"second")
        assert path.read_bytes() == b"second"
        first.write(b" to the end")

    assert path.read_bytes() == b"first to the end"
    assert list(tmp_path.iterdir()) == [path]


def test_a_snapshot_removes_the_temporary_files_of_killed_runs(tmp_path: Path) -> None:
    others = {"saved[1].db.mine.part", "other.db.k2j_8x0q.part"}
    for name in (*others, "saved[1].db.k2j_8x0q.part"):
        (tmp_path / name).write_bytes(b"half")

    with written_whole(tmp_path / "saved[1].db") as file:
        file.write(b"whole")

    assert {path.name for path in tmp_path.iterdir()} == {*others, "saved[1].db"}


def test_a_snapshot_does_not_replace_a_pipe(tmp_path: Path) -> None:
    """`raftkv snapshot save /dev/stdout` replaced the device by a file if root ran the command."""
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)

    with pytest.raises(OSError, match="not a regular file"), written_whole(pipe):
        pass

    assert pipe.is_fifo()
    assert list(tmp_path.iterdir()) == [pipe]


class SnapshotChannel:
    """A connection to a server that has an empty snapshot, and accepts only the token `new`."""

    is_open = has_room = True

    async def ask(self, path: str, *_: Any, **__: Any) -> bytes:
        assert path == paths.AUTHENTICATE
        return rpc_pb2.AuthenticateResponse(token="new").SerializeToString()

    def begin(self, path: str, *, metadata: Sequence[tuple[str, str]]) -> SnapshotCall:
        assert path == paths.SNAPSHOT
        return SnapshotCall(is_allowed=("token", "new") in metadata)

    async def close(self) -> None: ...


class SnapshotCall:
    """The RPC `Snapshot` on this connection."""

    def __init__(self, *, is_allowed: bool) -> None:
        self._is_allowed = is_allowed
        self._messages = [rpc_pb2.SnapshotResponse(blob=hashlib.sha256().digest()).SerializeToString()]

    def send_message(self, _request: bytes) -> None: ...

    def finish(self) -> None: ...

    async def read(self) -> bytes | None:
        if not self._is_allowed:
            raise CallEnded(End(Code.UNAUTHENTICATED, UNKNOWN_LOGIN))
        return self._messages.pop() if self._messages else None


@pytest.mark.long
async def test_a_snapshot_replaces_an_expired_login(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tokens expire after five minutes without a request. A daily backup failed on its second day."""

    async def connect(*_: object) -> SnapshotChannel:
        return SnapshotChannel()

    monkeypatch.setattr(Channel, "connect", connect)
    file, login = io.BytesIO(), Login("ann", "secret", token="old")

    size = await save_snapshot(Access(("10.0.0.1:2379",), login=login), file, WAIT_S)

    assert (size, login.token) == (len(file.getvalue()), "new")
