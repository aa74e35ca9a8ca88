"""The checks that protect the last copy of a cluster's data, and the members from a failing backup.

No test needs a cluster. `raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines,
bases and standby. docs/glossary.md explains *founder*.
"""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

import pytest

from raftkv.backup import bases, retention, source, take_over, verifying
from raftkv.backup.archive import Archive, base_name, copy_of, expired_name, no_progress, part_name, timeline_name
from raftkv.backup.board import Board, Contact, Options
from raftkv.backup.errors import BackupError
from raftkv.backup.places import Directory
from raftkv.backup.replay import LATEST, restored
from raftkv.backup.shipping import Shipper
from raftkv.backup.standby import Standby, StandbyKeeper, note_on
from raftkv.backup.work_directory import Spool, WorkDirectory
from raftkv.errors import Unavailable
from raftkv.net.caller import Caller
from raftkv.pb.backup_pb2 import Position, ReadResponse, Segment, Stamp, Timeline
from tests.backup.make_archive import KEY
from tests.backup.world import Result, caller_at, raftkv, restored_keys


@pytest.fixture
def other(tmp_path: Path) -> Archive:
    archive = Archive(Directory(tmp_path / "other"), [KEY])
    archive.place.prepare()
    return archive


@pytest.fixture
def work(archive_copy: Archive, tmp_path: Path) -> WorkDirectory:
    """A work directory with a standby of `archive_copy`."""
    work = WorkDirectory(tmp_path / "work")
    with restored(archive_copy, archive_copy.span(1), LATEST, work.path / "next", no_progress) as replay:
        note = note_on(replay, 1)
    Standby(work).replace(note)
    return work


def taken_over(archive: Archive, work: WorkDirectory, *flags: str) -> Result:
    places = ("--work-dir", work.path, "--data-dir", work.path.with_name("new"))
    fixed = ("--key-file", work.path.with_name("key"), "--force", "--yes", "--prepare-only", "-w", "json")
    return raftkv("backup", "take-over", archive, *places, *fixed, *flags)


@pytest.mark.long
@pytest.mark.parametrize("is_empty", [True, False], ids=["empty", "of another cluster"])
def test_the_process_refuses_an_archive_that_the_standby_is_not_from(
    other: Archive, work: WorkDirectory, tmp_path: Path, is_empty: bool
) -> None:
    if not is_empty:
        other.begin_timeline(Timeline(cluster_id=7), 0)

    with caller_at([f"unix://{tmp_path}/none"]) as caller, pytest.raises(BackupError, match="might be the last copy"):
        Shipper(other, source.Source(caller), work, Board(), Options()).run()


@pytest.mark.long
@pytest.mark.parametrize("is_related", [True, False])
def test_an_expired_timeline_counts_only_in_an_archive_with_the_same_origin(
    archive_copy: Archive, other: Archive, is_related: bool
) -> None:
    first = archive_copy.timeline(1)
    other.begin_timeline(first if is_related else Timeline(cluster_id=first.cluster_id, founder=7), 1)
    other.write(expired_name(2, 1), b"")

    assert other.has_had(first) == is_related


@pytest.mark.long
def test_a_late_first_base_that_is_old_causes_no_deletion_that_looks_like_damage(archive_copy: Archive) -> None:
    span = archive_copy.span(1)
    late = copy_of(span.bases[0])
    late.segment = span.segment_count + 2
    late.boot, newer = "host", copy_of(late)
    newer.boot, newer.uptime_s, newer.stamp.end = "host", 2, late.stamp.end + 2
    retention.store_first(archive_copy, Options(keep_s=1))

    retention.expire(archive_copy, [replace(span, bases=(late, newer))], (0, 0), Options(), no_progress)

    assert verifying.verify(archive_copy, archive_copy.spans(), no_progress) == []


@pytest.mark.long
def test_a_take_over_with_the_wrong_archive_keeps_the_standby(archive_copy: Archive, work: WorkDirectory) -> None:
    note = work.note()
    note.timeline.id += 1
    work.write_note(note)

    result = taken_over(archive_copy, work)

    assert (result.code, work.note()) == (1, note)
    assert "--without-archive" in result.err


@pytest.mark.long
def test_a_standby_keeps_its_data_after_the_archive_was_given_to_another_cluster(archive_copy, work, tmp_path):
    note, base = work.note(), archive_copy.span(1).bases[0]
    part, staging = (
        archive_copy.content(part_name(1, base, 0)),
        archive_copy.begin_timeline(Timeline(cluster_id=7, founder=7), 1),
    )
    base.timeline_id, base.segment = staging.id, 1
    archive_copy.write(part_name(2, base, 0), part)
    archive_copy.write(base_name(2, 1), base)
    keeper = StandbyKeeper(archive_copy, work, board := Board(base=base))

    with caller_at([f"unix://{tmp_path}/none"]) as caller, pytest.raises(BackupError, match="cannot read the cluster"):
        Shipper(archive_copy, source.Source(caller), work, board, Options()).open()
    keeper.step()
    keeper.close()

    assert "was given to another one" in taken_over(archive_copy, work).err
    assert work.note() == note


@pytest.mark.long
def test_a_take_over_does_not_go_back_to_an_earlier_timeline(archive_copy: Archive, work: WorkDirectory) -> None:
    note = work.note()
    note.timeline.CopyFrom(archive_copy.begin_timeline(note.timeline, 1))
    work.write_note(note)

    assert "the standby has timeline 2" in taken_over(archive_copy, work).err
    assert work.note() == note


@pytest.mark.long
def test_a_take_over_checks_an_old_standby_and_replaces_it_only_from_the_archive(
    archive_copy: Archive, work: WorkDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(take_over, "TRUSTED_S", 0.0)
    data = work.standby / "data.mdb"
    with data.open("r+b") as file:
        start = file.read(1 << 20)
        file.seek(0)
        file.write(start.replace(b"many/07", b"many/0x"))

    assert (taken_over(archive_copy, work, "--without-archive").code, data.exists()) == (1, True)
    assert json.loads(taken_over(archive_copy, work).out)["restored_revision"] == 25


@pytest.mark.long
@pytest.mark.parametrize("fate", ["missing", "damaged", "retired key"])
def test_a_restore_does_not_need_the_object_of_the_timeline(archive_copy: Archive, tmp_path: Path, fate: str) -> None:
    name, timeline = timeline_name(1), copy_of(archive_copy.timeline(1))
    archive_copy.place.delete(name)
    if fate == "damaged":
        archive_copy.place.put(name, b"rot")
    elif fate == "retired key":
        Archive(archive_copy.place, [bytes(32)]).write(name, timeline)

    assert restored_keys(archive_copy, tmp_path / "state").header.revision == 25
    assert bool(archive_copy.span(1).damage) == (fate != "retired key")


@pytest.mark.parametrize(("is_writable", "downloads"), [(True, 1), (False, 0)])
def test_a_failing_base_is_not_downloaded_again_at_once(
    other: Archive, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_writable: bool, downloads: int
) -> None:
    def connect() -> NoReturn:
        calls.append(None)
        raise BackupError("no snapshot")

    calls: list[None] = []
    monkeypatch.setattr(bases, "RETRY_MIN_S", 3600.0)
    timeline = other.begin_timeline(Timeline(), 0)
    board = Board(span=other.span(1), contact=Contact(timeline.id, "", Stamp(), 0))
    keeper = bases.BaseKeeper(other, connect, tmp_path / "upload.db", board, Options())
    if not is_writable:
        (tmp_path / "other/.drafts").rmdir()

    for _ in range(3):
        with pytest.raises(BackupError):
            keeper.step()

    assert len(calls) == downloads


@pytest.mark.long
def test_the_spool_is_not_compressed(tmp_path):
    work = WorkDirectory(tmp_path)

    Spool(work, 1 << 20).add(Segment(entries=[bytes(10_000)]))

    assert next((tmp_path / "spool").iterdir()).stat().st_size > 10_000


def test_a_gap_is_accepted_only_after_a_silent_member_was_asked_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask(_caller: Caller, endpoint: str, *_request: object) -> ReadResponse:
        if endpoint.endswith("silent"):
            raise Unavailable("no response")
        return ReadResponse(founder=1, is_compacted=True)

    monkeypatch.setattr(Caller, "ask", ask)
    monkeypatch.setattr(Caller, "reachable", lambda caller, _refusals: caller.in_turn())
    kinds = []
    with caller_at([f"unix://{tmp_path}/compacted", f"unix://{tmp_path}/silent"]) as caller:
        members = source.Source(caller)
        for _ in range(3):
            with pytest.raises(BackupError) as raised:
                members.read(Timeline(founder=1), Position(), 0)
            kinds.append(raised.type)

    assert kinds == [BackupError, BackupError, source.Gap]
