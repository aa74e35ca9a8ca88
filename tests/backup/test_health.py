"""`raftkv backup status` and `verify` report a backup as healthy only if it can be restored.

A *proof* is a test restore that has succeeded. `raftkv.backup` explains the parts of a continuous backup, such as its
archive, timelines, bases and standby. `backing_up` runs a backup on a thread, and yields its `board`, the state that
its threads share. `at` runs a command at the member of a `caller`.
"""

from __future__ import annotations

import shutil
from urllib.request import urlopen

import pytest

from raftkv.backup import health
from raftkv.backup.archive import no_progress, part_name, segment_name
from raftkv.backup.board import Board, Contact
from raftkv.pb import paths
from raftkv.pb.backup_pb2 import Status
from tests.backup.world import at, backing_up, put, raftkv, restored_keys, wait_restored
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture(params=["read", "listed"])
def _size(request, monkeypatch):
    if request.param == "listed":
        monkeypatch.setattr(health, "READ_OBJECTS_MAX", 0)


def backup(command, archive, tmp_path):
    return raftkv("backup", command, archive, "--key-file", tmp_path / "key")


@pytest.mark.usefixtures("_size")
def test_status_finds_that_the_parts_of_the_base_are_gone(archive_copy, tmp_path):
    shutil.rmtree(tmp_path / "own/000001/parts")

    assert "nothing can be restored" in backup("status", archive_copy, tmp_path).err


@pytest.mark.usefixtures("_size")
def test_a_missing_segment_ends_what_counts_as_stored(archive_copy):
    before = archive_copy.segment(archive_copy.timeline(1), 3).stamps[-1].revision
    archive_copy.place.delete(segment_name(1, 4))

    found = health.examine(archive_copy, no_progress)

    assert (found.restorable[0].last_revision, found.problems) == (
        before,
        [f"the object {segment_name(1, 4)} is missing"],
    )


def test_verify_fails_without_any_data(archive_copy, tmp_path):
    shutil.rmtree(tmp_path / "own/000001")

    assert backup("verify", archive_copy, tmp_path)[:2] == (1, "the latest timeline has no base yet\n")


@pytest.mark.parametrize("fate", ["altered before the start", "removed later"])
def test_a_process_withdraws_its_proof_if_the_base_is_broken(archive_copy, monkeypatch, fate):
    monkeypatch.setattr(health, "POLL_INTERVAL_S", 0.0)
    span = archive_copy.span(1)
    contact, restored = Contact(span.timeline.id, "", span.stamp, 0), (span.timeline.id, span.stamp)
    board = Board(span=span, base=span.bases[0], contact=contact, restored=restored)
    inspector, name = health.Inspector(archive_copy, board), part_name(1, span.bases[0], 0)
    if fate == "removed later":
        inspector.step()
        archive_copy.place.delete(name)
    else:
        archive_copy.place.put(name, b"rot", replaces=True)

    inspector.step()

    status = board.status("")
    assert (status.is_damaged, status.stored_at, status.restored_at) == (True, 0, 0)
    assert name in status.problems[0]


def test_a_process_that_starts_replaces_a_base_that_is_gone(caller, archive, tmp_path):
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board, revision := put(caller, "kept"))
        wait_for(lambda: archive.span(1).status.verified_at)
    shutil.rmtree(tmp_path / "archive/000001/parts")
    gone = archive.span(1).base_count

    with backing_up(archive, caller.endpoints, tmp_path / "work"):
        wait_for(lambda: archive.span(1).base_count > gone)

    assert restored_keys(archive, tmp_path / "state").header.revision == revision


def test_each_archive_has_its_metrics_until_it_is_forgotten(caller):
    def metrics():
        with urlopen(f"http://{caller.endpoints[0].removeprefix('http://')}/metrics", timeout=WAIT_S) as response:
            return response.read().decode()

    caller.call(paths.BACKUP_REPORT, Status(archive="s3://old", stored_at=7, stored_revision=2))
    assert 'raftkv_backup_stored_timestamp_seconds{archive="s3://old"} 7' in metrics()

    assert [at(caller, "backup", "forget", "s3://old/").code for _ in range(2)] == [0, 1]
    assert "s3://old" not in metrics()
