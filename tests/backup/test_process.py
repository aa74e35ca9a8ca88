"""The backup process with a real member.

`raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines, bases and standby.
`backing_up` runs a backup on a thread, and yields its `board`, the state that its threads share. `at` runs a command
at the member of a `caller`.
"""

from __future__ import annotations

import shutil
import threading
import time
from pathlib import Path

import pytest

from raftkv.backup import bases, shipping, verifying
from raftkv.backup.archive import Archive, base_name, no_progress, segment_name
from raftkv.backup.errors import BackupError
from raftkv.backup.places import Directory
from raftkv.backup.replay import Target
from raftkv.backup.source import Gap, Source
from raftkv.errors import CorruptionError
from raftkv.lab.cluster import LocalCluster
from raftkv.net.caller import Caller
from raftkv.pb import paths
from raftkv.pb.backup_pb2 import Position, ReadResponse, Timeline
from raftkv.state.machine.restoring import snapshot_status
from tests.backup.world import (
    EVERYTHING,
    at,
    backing_up,
    caller_at,
    put,
    raftkv,
    restored_keys,
    wait_problem,
    wait_restored,
)
from tests.needs import needs
from tests.server.tie_breakers.test_minio import minio  # noqa: F401 - a fixture
from tests.support import wait_for

pytestmark = pytest.mark.long


class Unreliable(Directory):
    """A directory whose writes of segments can hang, or fail after they have happened."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.is_working = threading.Event()
        self.is_working.set()
        self.failures = 0

    def put(self, name: str, data: bytes, *, replaces: bool = False) -> bool:
        self.is_working.wait()
        is_stored = super().put(name, data, replaces=replaces)
        if self.failures and "/log/" in name:
            self.failures -= 1
            raise BackupError("the response was lost")
        return is_stored


def faults_of(archive: Archive) -> list[str]:
    return [fault.text for fault in verifying.verify(archive, archive.spans(), no_progress)]


def test_a_time_restores_the_writes_before_it_and_none_after_it(
    caller: Caller, archive: Archive, tmp_path: Path
) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board)
        revision, written_at = put(caller, "before"), time.time()
        wait_for(lambda: board.status("").stored_at > written_at)
        moment = time.time()
        wait_restored(board, put(caller, "after"))

    assert restored_keys(archive, tmp_path / "state", Target(time=moment)).header.revision == revision


def test_the_backup_continues_after_a_hang_and_an_unknown_outcome(caller: Caller, tmp_path: Path) -> None:
    place = Unreliable(tmp_path / "archive")
    with backing_up(Archive(place), caller.endpoints, tmp_path / "work") as board:
        wait_restored(board)
        place.is_working.clear()
        place.failures = 1
        revision = max(put(caller, f"hang/{number}") for number in range(20))
        wait_for(lambda: board.contact.stamp.revision == revision)
        stored_meanwhile = board.status("").stored_revision
        place.is_working.set()
        wait_restored(board, revision)

    assert stored_meanwhile < revision
    assert restored_keys(Archive(place), tmp_path / "state").kvs == caller.call(paths.RANGE, EVERYTHING).kvs
    assert len(Archive(place).spans()) == 1


def test_two_processes_share_one_timeline(caller: Caller, archive: Archive, tmp_path: Path) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "one") as one:
        wait_restored(one)
        with backing_up(archive, caller.endpoints, tmp_path / "two") as two:
            for number in range(5):
                wait_restored(two, put(caller, f"shared/{number}"))
        wait_restored(one, put(caller, "shared/last"))

    assert restored_keys(archive, tmp_path / "state").kvs == caller.call(paths.RANGE, EVERYTHING).kvs
    assert (len(archive.spans()), faults_of(archive)) == (1, [])


def test_the_spool_is_shipped_after_another_process_has_begun_a_timeline(
    caller: Caller, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shipping, "POLL_INTERVAL_S", 0.0)
    archive = Archive(place := Unreliable(tmp_path / "archive"))
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board)
        place.is_working.clear()
        for number in range(3):
            revision = put(caller, f"spooled/{number}")
            wait_for(lambda: board.contact.stamp.revision == revision)  # noqa: B023 - called in this iteration
        assert at(caller, "backup", "new-timeline", archive).code == 0
        place.is_working.set()
        wait_for(lambda: board.span.number == 2)

    assert archive.span(1).stamp.revision == revision


def test_a_gap_in_the_members_log_begins_a_new_timeline(caller: Caller, archive: Archive, tmp_path: Path) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board, before := put(caller, "gap"))
    while not caller.call(paths.BACKUP_READ, after=board.span.end.index).is_compacted:
        put(caller, "gap", "x" * (1 << 20))
    caller.call(paths.COMPACT, revision=put(caller, "gap", "small"), physical=True)

    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board, after := put(caller, "gap"))

    assert "no longer had the entry" in archive.span(2).timeline.reason
    assert restored_keys(archive, tmp_path / "state").header.revision == after
    assert restored_keys(archive, tmp_path / "state", Target(revision=before)).header.revision == before
    with pytest.raises(BackupError, match="does not contain this state; allowed: timeline 1"):
        restored_keys(archive, tmp_path / "state", Target(revision=before + 2))


def test_a_gap_during_the_upload_of_the_first_base_neither_discards_it_nor_delays_the_next(
    caller: Caller, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def put_and_cause_a_gap(name: str, data: bytes, *, replaces: bool = False) -> bool:
        if name.startswith("000001/parts/") and not has_gap.is_set():
            has_gap.set()
            put(caller, "only in the base")
            wait_for(lambda: archive.timeline_numbers()[-1] == 2)
        return store(name, data, replaces=replaces)

    def read_up_to_the_gap(self: Source, timeline: Timeline, after: Position, revision: int) -> ReadResponse:
        found = read(self, timeline, after, revision)
        if has_gap.is_set() and timeline.number == 1 and found.entries:
            raise Gap("compacted")
        return found

    archive, has_gap, read = Archive(Directory(tmp_path / "archive")), threading.Event(), Source.read
    store = archive.place.put
    monkeypatch.setattr(archive.place, "put", put_and_cause_a_gap)
    monkeypatch.setattr(Source, "read", read_up_to_the_gap)
    monkeypatch.setattr(bases, "RETRY_MIN_S", 3600.0)

    with backing_up(archive, caller.endpoints, tmp_path / "work"):
        wait_for(lambda: (tmp_path / "archive" / base_name(2, 1)).exists())

    now = caller.call(paths.RANGE, EVERYTHING)
    assert restored_keys(archive, tmp_path / "state", timeline=1).kvs == now.kvs
    assert archive.span(1).last_revision == now.header.revision
    assert faults_of(archive) == []


def test_new_bases_match_the_replay_and_old_objects_expire(caller: Caller, archive: Archive, tmp_path: Path) -> None:
    options = {"base_every_s": 0.2, "verify_every_s": 0.1, "keep_s": 0.1}
    lease = caller.call(paths.LEASE_GRANT, TTL=600).ID
    with backing_up(archive, caller.endpoints, tmp_path / "work", **options) as board:
        wait_restored(board, put(caller, "expiring", lease=lease))
        wait_for(lambda: put(caller, "expiring", lease=lease) and archive.place.get(segment_name(1, 1)) is None)
        wait_restored(board, revision := put(caller, "expiring"))
    caller.call(paths.LEASE_REVOKE, ID=lease)

    assert not board.has_mismatch
    assert archive.first_kept() > (1, 1)
    assert (restored_keys(archive, tmp_path / "state").header.revision, faults_of(archive)) == (revision, [])


def test_damage_is_reported_and_a_new_base_makes_the_latest_state_restorable(
    caller: Caller, archive: Archive, tmp_path: Path
) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work", verify_every_s=0.1) as board:
        wait_restored(board)
        wait_restored(board, put(caller, "damaged"))
        name = segment_name(1, board.span.segment_count)
        wait_restored(board, revision := put(caller, "later"))

        archive.place.delete(name)

        wait_problem(board, f"{name} is missing")
        wait_for(lambda: board.base.number > 1)
    assert restored_keys(archive, tmp_path / "state").header.revision == revision


def test_a_cluster_that_was_created_again_becomes_the_latest_backup_only_on_request(
    archive: Archive, tmp_path: Path
) -> None:
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster, caller_at([cluster.endpoint("n1")]) as caller:
        cluster.up()
        with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
            wait_restored(board, put(caller, "precious"))
            cluster.kill("n1")
            shutil.rmtree(cluster.data_path("n1"))
            cluster.start()
            wait_problem(board, "it was created again")
            wait_problem(board, "run raftkv backup restore")
            refused = restored_keys(archive, tmp_path / "state")

            assert at(caller, "backup", "new-timeline", archive, "--yes").code == 0

            wait_restored(board)
    assert [kv.key for kv in refused.kvs] == [b"precious"]
    assert not restored_keys(archive, tmp_path / "state").kvs
    assert restored_keys(archive, tmp_path / "state", timeline=1).kvs == refused.kvs


def test_a_second_cluster_is_refused_while_the_first_one_continues(
    caller: Caller, archive: Archive, tmp_path: Path
) -> None:
    with (
        LocalCluster.temporary(nodes=1, proxy=False) as empty,
        backing_up(archive, caller.endpoints, tmp_path / "one") as first,
    ):
        empty.up()
        wait_restored(first)
        with backing_up(archive, [empty.endpoint("n1")], tmp_path / "two") as second:
            wait_problem(second, "is not backed up, because it has the ID")
            wait_restored(first, put(caller, "first cluster"))

    assert restored_keys(archive, tmp_path / "state").kvs == caller.call(paths.RANGE, EVERYTHING).kvs
    assert (len(archive.spans()), faults_of(archive)) == (1, [])


def test_with_authentication_the_backup_needs_only_its_role(archive: Archive, tmp_path: Path) -> None:
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster:
        cluster.up()
        with caller_at([cluster.endpoint("n1")], ("root", "secret")) as root:
            for user, role in (("root", "root"), ("saver", "raftkv-backup")):
                root.call(paths.USER_ADD, name=user, password="secret")
                root.call(paths.ROLE_ADD, name=role)
            root.call(paths.USER_GRANT_ROLE, user="root", role="root")
            root.call(paths.AUTH_ENABLE)
            with backing_up(archive, root.endpoints, tmp_path / "work", ("saver", "secret")) as board:
                wait_problem(board, "permission denied")
                root.call(paths.USER_GRANT_ROLE, user="saver", role="raftkv-backup")
                wait_restored(board)
                root.call(paths.USER_CHANGE_PASSWORD, name="saver", password="secret")  # This ends its login.
                wait_restored(board, revision := put(root, "guarded"))
                wait_for(lambda: any(one.restored_revision == revision for one in root.call(paths.NODE_REPORT).backups))

    restored = raftkv("backup", "restore", archive, "--data-dir", tmp_path / "new").out
    assert f"restored revision {revision} " in restored
    assert "users and passwords are those of that time" in restored


@needs("minio")
@pytest.mark.usefixtures("minio")
def test_an_encrypted_archive_in_minio_is_restored_and_verified(caller: Caller, tmp_path: Path) -> None:
    (tmp_path / "key").write_text("ab" * 32)
    archive = Archive.at("s3://ties/a b/ü", str(tmp_path / "key"))
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board)
        wait_restored(board, put(caller, "secret"))

    assert restored_keys(archive, tmp_path / "state").kvs == caller.call(paths.RANGE, EVERYTHING).kvs
    assert "is encrypted" in raftkv("backup", "status", archive).err
    archive.place.delete(segment_name(1, 1))
    archive.place.delete(last := segment_name(1, board.span.segment_count))
    assert f"the object {last} is missing" in faults_of(archive)
    archive.close()


def test_one_read_returns_several_large_entries(caller):
    source = Source(caller)
    timeline = source.present()
    for _ in range(3):
        revision = put(caller, "large", "x" * (1 << 20))
    caller.call(paths.DELETE_RANGE, key=b"large")

    assert len(source.read(timeline, timeline.start, revision).entries) >= 3


def test_a_damaged_snapshot_names_its_member_and_the_next_one_is_asked(caller, archive, tmp_path, monkeypatch, caplog):
    def check(path):
        if len(asked) == 1:
            raise CorruptionError(f"{path} is damaged")
        return snapshot_status(path)

    def note_endpoint(self, endpoint, path):
        asked.append(endpoint)
        return stream(self, endpoint, path)

    asked, stream, address = [], Caller.stream, caller.endpoints[0].removeprefix("http://")
    monkeypatch.setattr(bases, "RETRY_FACTOR", 0)
    monkeypatch.setattr(bases, "snapshot_status", check)
    monkeypatch.setattr(Caller, "stream", note_endpoint)

    with backing_up(archive, [address, f"http://{address}"], tmp_path / "work") as board:
        wait_restored(board)

    assert asked == [address, f"http://{address}"]
    assert f"cannot get a snapshot from {address}: its snapshot is damaged" in caplog.text
