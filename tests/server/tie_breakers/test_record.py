"""The rules that the tie-breaker record needs, in every place that can contain it.

The tie-breaker is a small *record* outside the cluster that lets half of the voters continue. The fixture `alone` is a
cluster of one node.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

import raftkv
from raftkv.errors import Outcome, Unavailable
from raftkv.net.listeners.listener import Listener
from raftkv.net.listeners.rpc import MethodCounts, Rpc
from raftkv.node.tie_breaker import TieBreakerRecord
from raftkv.pb.services import methods
from raftkv.server.tie_breakers import Record, RecordStore, Stored
from raftkv.server.tie_breakers.etcd import EtcdKey
from raftkv.server.tie_breakers.s3 import S3Object
from raftkv.server.tie_breakers.shared_directory import KEPT, SharedDirectory
from tests.needs import needs
from tests.server.process import ServerProcess
from tests.server.tie_breakers.s3_server import FakeS3
from tests.support import free_port

SEALED = TieBreakerRecord(3)
WON = TieBreakerRecord(4, frozenset({0xA}))
LOST = TieBreakerRecord(4, frozenset({0xB}))

Open = Callable[[int], Record]
"""Opens the record with this random ID. Each call stands for another member."""


@pytest.fixture(params=["directory", "s3", "raftkv", pytest.param("etcd", marks=needs("etcd"))])
def open_record(request: pytest.FixtureRequest, tmp_path: Path) -> Open:
    def place(name: str) -> RecordStore:
        match request.param:
            case "directory":
                return SharedDirectory(tmp_path, name)
            case "s3":
                request.getfixturevalue("s3")
                return S3Object("bucket", f"ties/{name}")
            case "raftkv":
                alone: ServerProcess = request.getfixturevalue("alone")
                return EtcdKey([alone.endpoint], f"{tmp_path}/{name}")
            case _:
                return EtcdKey([request.getfixturevalue("etcd_endpoint")], f"{tmp_path}/{name}")

    return lambda record_id: Record(place(f"7-{record_id}"), cluster_id=7, record_id=record_id)


@pytest.mark.long
async def test_a_created_record_is_read_by_every_member(open_record: Open) -> None:
    mine, other = open_record(1), open_record(1)

    await mine.create(SEALED)

    assert await mine.read() == await other.read() == SEALED


@pytest.mark.long
async def test_a_missing_record_is_unreachable_and_not_empty(open_record: Open) -> None:
    with pytest.raises(Unavailable, match="does not exist"):
        await open_record(1).read()


@pytest.mark.long
async def test_a_record_is_never_created_twice(open_record: Open) -> None:
    await open_record(1).create(SEALED)

    with pytest.raises(Unavailable, match="exists already"):
        await open_record(1).create(TieBreakerRecord(1))

    assert await open_record(1).read() == SEALED


@pytest.mark.long
async def test_of_two_halves_that_swap_the_same_content_one_wins(open_record: Open) -> None:
    one, other = open_record(1), open_record(1)
    await one.create(SEALED)
    assert await other.read() == SEALED

    results = await asyncio.gather(one.swap(SEALED, WON), other.swap(SEALED, LOST))

    assert sorted(results) == [False, True]
    assert await one.read() == await other.read() == (WON if results[0] else LOST)


@pytest.mark.long
async def test_a_swap_works_after_another_member_has_written_in_between(open_record: Open) -> None:
    one, other = open_record(1), open_record(1)
    await one.create(SEALED)
    assert await other.swap(SEALED, WON)

    assert not await one.swap(SEALED, LOST)
    assert await one.swap(WON, TieBreakerRecord(5))


@pytest.mark.long
async def test_records_with_other_ids_are_independent(open_record: Open) -> None:
    await open_record(1).create(SEALED)
    await open_record(2).create(WON)

    assert await open_record(1).read() == SEALED


@pytest.mark.long
async def test_the_records_of_a_cluster_are_found_without_their_random_ids(open_record: Open) -> None:
    """A member without data does not know the random ID."""
    assert not await open_record(0).has_cluster()

    await open_record(1).create(SEALED)

    assert await open_record(0).has_cluster()


async def test_records_of_other_clusters_are_not_those_of_a_cluster(tmp_path: Path) -> None:
    await Record(SharedDirectory(tmp_path, "70-1"), cluster_id=0x70, record_id=1).create(SEALED)

    assert not await Record(SharedDirectory(tmp_path, "7-0"), cluster_id=7, record_id=0).has_cluster()


@pytest.mark.long
async def test_a_server_that_ignores_conditions_is_refused(s3: FakeS3) -> None:
    """Some servers accept `If-Match` and overwrite nevertheless. Then both halves would win."""
    s3.ignores_conditions = True
    record = Record(S3Object("bucket", "tie"), cluster_id=7, record_id=1)

    with pytest.raises(Unavailable, match="does not support compare-and-set"):
        await record.create(SEALED)


async def test_a_late_writer_cannot_reuse_a_number_that_was_removed(tmp_path: Path) -> None:
    """A suspended process may continue with a version that was replaced long ago, and whose successor is gone."""
    late, other = SharedDirectory(tmp_path, "tie"), SharedDirectory(tmp_path, "tie")
    old = other.write(b"0", None)
    version = old
    for number in range(KEPT + 3):
        version = other.write(b"%d" % number, version)

    assert late.write(b"late", old) is None
    assert other.read() == Stored(b"%d" % (KEPT + 2), str(version))


async def test_nothing_is_created_where_a_file_server_is_not_mounted(tmp_path: Path) -> None:
    record = Record(SharedDirectory(tmp_path / "not-mounted", "tie"), cluster_id=7, record_id=1)

    with pytest.raises(Unavailable, match="not-mounted: No such file or directory"):
        await record.create(SEALED)
    with pytest.raises(Unavailable, match="not-mounted: No such file or directory"):
        await record.read()


@pytest.mark.long
async def test_a_place_that_hangs_does_not_block_the_event_loop_or_the_end() -> None:
    class Hanging:
        def __init__(self) -> None:
            self.released = threading.Event()

        def read(self) -> Stored | None:
            self.released.wait()
            return None

        def write(self, data: bytes, version: str | None) -> str | None:
            raise AssertionError("nothing is written")

        def has_record_with_prefix(self, prefix: str) -> bool:
            return False

        def with_own_connection(self):
            return self

        def close(self) -> None:
            """Nothing is open."""

    place = Hanging()
    record = Record(place, cluster_id=7, record_id=1)

    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.05):
            await record.read()
    await record.close()

    place.released.set()


async def test_an_unreachable_cluster_is_reported_with_its_address(tmp_path: Path) -> None:
    record = Record(EtcdKey(["127.0.0.1:1"], "tie"), cluster_id=7, record_id=1)

    with pytest.raises(Unavailable, match=r"127\.0\.0\.1:1: .*refused") as refused:
        await record.swap(SEALED, WON)

    assert refused.value.outcome is Outcome.NOT_APPLIED


async def test_a_record_of_another_cluster_is_not_used(tmp_path: Path) -> None:
    await Record(SharedDirectory(tmp_path, "tie"), cluster_id=7, record_id=1).create(SEALED)

    with pytest.raises(Unavailable, match="belongs to another cluster"):
        await Record(SharedDirectory(tmp_path, "tie"), cluster_id=8, record_id=1).read()


@pytest.mark.parametrize(
    "content",
    [b"\xff", b"[" * 100_000, b'{"cluster": "7", "id": "1", "term": 1e999, "half": []}'],
    ids=["no text", "nested too deeply", "an infinite term"],
)
async def test_a_record_with_other_content_is_unreachable(tmp_path: Path, content: bytes) -> None:
    """Any other error would stop the node, and with it all members, because they read the same record."""
    SharedDirectory(tmp_path, "tie").write(content, None)

    with pytest.raises(Unavailable, match="not a valid tie-breaker record"):
        await Record(SharedDirectory(tmp_path, "tie"), cluster_id=7, record_id=1).read()


@pytest.mark.long
async def test_a_damaged_login_file_makes_the_record_unreachable(alone: ServerProcess, tmp_path: Path) -> None:
    login = tmp_path / "login"
    login.write_bytes(b"root:\xff\n")
    record = Record(EtcdKey([alone.endpoint], "tie", login_file=login), cluster_id=7, record_id=1)

    with pytest.raises(Unavailable, match="login: is not UTF-8 text"):
        await record.read()


async def test_a_malformed_answer_makes_the_record_unreachable() -> None:
    async def garbage(_request: bytes, _call: object) -> bytes:
        return b"\xff"

    method = methods()["etcdserverpb.KV"]["Range"]
    address = f"127.0.0.1:{free_port()}"
    rpcs = {method.path: Rpc(method=method, counts=MethodCounts(), unary=garbage)}
    listener = Listener([f"http://{address}"], flag="--test", rpcs=rpcs, message_bytes_max=1000)
    listener.bind()
    await listener.open()

    with pytest.raises(Unavailable, match="malformed"):
        await Record(EtcdKey([address], "tie"), cluster_id=7, record_id=1).read()
    await listener.close(0.0)


@pytest.mark.long
async def test_a_cluster_is_refused_as_its_own_tie_breaker(alone: ServerProcess) -> None:
    with raftkv.connect(alone.endpoint) as kv:
        cluster_id = kv.status().cluster_id
    record = Record(EtcdKey([alone.endpoint], "tie", own_cluster_id=cluster_id), cluster_id=cluster_id, record_id=1)

    with pytest.raises(Unavailable, match="the cluster itself"):
        await record.create(TieBreakerRecord(1))
    await record.close()
