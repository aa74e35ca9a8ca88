"""A restore from a backup archive gives the requested revision or time, or fails.

`raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines, bases and standby.
docs/glossary.md explains *jump*.
"""

from __future__ import annotations

import time

import pytest

from raftkv.backup import plan, shipping
from raftkv.backup.archive import Archive, base_name, no_progress, segment_name
from raftkv.backup.board import Board, Options
from raftkv.backup.plan import UnknownState, plan_for
from raftkv.backup.replay import LATEST, Target
from raftkv.backup.work_directory import WorkDirectory
from raftkv.errors import DataDirError
from raftkv.offline.restoring import refuse_unfinished_restore
from raftkv.pb.backup_pb2 import Base, Position, Segment, Stamp, Timeline
from raftkv.pb.peer_pb2 import Entry
from tests.backup.world import Memory, raftkv

START = 1.7e9
HOUR = 3600


@pytest.fixture
def ship(tmp_path):
    """Adds segments with the stamps (seconds after START, revision) to a timeline, and returns its archive."""
    archive = Archive(Memory())
    first = Stamp(begin=START, end=START, index=1, revision=1)
    timeline = archive.begin_timeline(Timeline(start=Position(index=1), stamp=first), 0)
    archive.write(base_name(1, 1), Base(timeline_id=timeline.id, number=1, segment=1, stamp=first))
    shipper = shipping.Shipper(archive, None, WorkDirectory(tmp_path / "work"), Board(), Options())

    def ship(stamps):
        span = archive.span(1)
        for seconds, revision in stamps:
            stamp = Stamp(begin=START + seconds, end=START + seconds, index=revision, revision=revision)
            entries = [Entry(index=index + 1).SerializeToString() for index in range(span.end.index, revision)]
            ends = {"start": span.end, "end": Position(index=revision)}
            span = shipper.ship(
                span, Segment(timeline_id=timeline.id, stamps=[span.stamp, stamp], entries=entries, **ends)
            )
        return archive

    return ship


def revision_at(archive, seconds):
    return plan_for(archive, Target(time=START + seconds), no_progress).target.index


def busy(seconds, first_revision):
    return [(second, revision) for revision, second in enumerate(seconds, first_revision)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("stamps", "seconds", "revision"),
    [
        ([(1, 2), (2, 3)], 1.5, 2),
        ([(1, 2), (3 * HOUR, 2), (3 * HOUR + 1, 3)], HOUR, 2),
        ([(1, 2), (2 * HOUR, 3), (5, 4), (6, 5)], 5.5, 4),
        ([(1, 2), (2 * HOUR, 2), (5, 3), (6, 4)], 5.5, 3),
        ([(1, 2), (2, 3), (-2 * HOUR, 4), (6, 5)], 1.5, 2),
        ([(1, 2), (1e9, 2), (5, 3), (3 * HOUR, 3)], HOUR, 3),
        ([(1, 2), (2, 3), (1.8, 4), (3, 5)], 1.9, 2),
        ([*busy(range(1, 300), 2), (2 * HOUR, 301), *busy(range(301, 900), 302)], 800.5, 801),
    ],
    ids=[
        "busy",
        "idle pause",
        "ahead",
        "ahead while idle",
        "behind",
        "idle after a jump",
        "two members",
        "long after a jump",
    ],
)
def test_a_time_finds_its_state_despite_pauses_and_jumps(ship, stamps, seconds, revision):
    assert revision_at(ship(stamps), seconds) == revision


@pytest.mark.long
@pytest.mark.parametrize(
    ("stamps", "seconds", "text"),
    [
        ([(1, 2), (3 * HOUR, 4)], 2 * HOUR, "has paused.*revision 2 at .*revision 4 at"),
        ([(1, 2), (30, 4)], 20, "has paused.*revision 2 at .*revision 4 at"),
        ([(1, 2), (-HOUR, 3), (60, 3)], 30, "jumped.*revision 2 at .*revision 3 at"),
        ([(1, 2)], HOUR, "ends earlier.*revision 2 at"),
        ([(1, 2), (1e9, 2)], HOUR, "revision 2 at"),
        ([(1, 2), (2 * HOUR, 2), (5, 3)], HOUR, "jumped.*revision 2 at .*revision 3 at"),
        ([*busy(range(1, 300), 2), *busy(range(100, 900), 301)], 200.5, "jumped.*revision 201 at .*revision 401 at"),
    ],
    ids=[
        "long pause",
        "short pause",
        "while behind",
        "after the end",
        "before an end in the future",
        "only within a jump",
        "twice",
    ],
)
def test_a_time_whose_state_is_unknown_is_refused_with_the_revisions_around_it(ship, stamps, seconds, text):
    with pytest.raises(UnknownState, match=text):
        revision_at(ship(stamps), seconds)


def test_a_time_within_a_missing_segment_names_it(ship):
    archive = ship(busy(range(1, 5), 2))
    archive.place.delete(segment_name(1, 2))

    with pytest.raises(UnknownState, match=f"{segment_name(1, 2)} is missing"):
        revision_at(archive, 1.5)


@pytest.mark.long
@pytest.mark.parametrize("second", [199, 400, 401, 590])
def test_a_time_is_found_beside_a_lost_pack(ship, second):
    archive = ship(busy(range(1, 600), 2))
    for number in range(201, 401):
        archive.place.delete(segment_name(1, number))

    assert revision_at(archive, second + 0.5) == second + 1


def test_a_recent_time_of_an_idle_cluster_waits_for_the_next_segment(ship, monkeypatch):
    archive = ship([(1, 2)])
    monkeypatch.setattr(time, "time", lambda: START + 40)
    monkeypatch.setattr(plan.time, "sleep", lambda _: ship([(40, 2)]))

    assert revision_at(archive, 30) == 2


@pytest.mark.long
def test_an_idle_cluster_replaces_a_stamp_from_the_future(ship):
    assert ship([(1e9, 2), (5, 2)]).span(1).stamp.begin == START + 5


@pytest.mark.long
def test_a_restore_does_not_claim_the_writes_up_to_a_time_in_the_future(archive_copy, tmp_path):
    span = archive_copy.span(1)
    segment = archive_copy.segment(span.timeline, span.segment_count)
    segment.stamps[-1].begin = time.time() + HOUR
    archive_copy.write(segment_name(1, span.segment_count), segment, replaces=True)

    with plan_for(archive_copy, LATEST, no_progress).restored(tmp_path / "state", no_progress) as replay:
        assert 0 < replay.complete_at <= span.stamp.begin


@pytest.mark.long
@pytest.mark.parametrize("failure", ["archive", "key file", "revision", "time"])
def test_a_failed_restore_leaves_no_directory_that_starts_empty(archive_copy, tmp_path, failure):
    archive = tmp_path / "none" if failure == "archive" else archive_copy
    key = tmp_path / ("none" if failure == "key file" else "key")
    flags = {"revision": ["--revision", 99], "time": ["--time", "soon"]}.get(failure, [])

    assert raftkv("backup", "restore", archive, "--key-file", key, "--data-dir", tmp_path / "new", *flags).code
    with pytest.raises(DataDirError, match="has not finished"):
        refuse_unfinished_restore(tmp_path / "new")


@pytest.mark.long
def test_a_restore_says_that_the_other_members_join(archive_copy, tmp_path):
    result = raftkv("backup", "restore", archive_copy, "--key-file", tmp_path / "key", "--data-dir", tmp_path / "new")

    assert "on one host only" in result.out
