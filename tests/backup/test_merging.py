"""Merging the small log segments of a backup archive into larger objects, called *packs*."""

from __future__ import annotations

import pytest

from raftkv.backup import retention, verifying
from raftkv.backup.archive import Archive, base_name, no_progress, pack_name, segment_name
from raftkv.backup.board import Board, Contact, Options
from raftkv.backup.errors import BackupError
from raftkv.backup.merging import Merger
from raftkv.pb.backup_pb2 import Base, Position, Segment, Stamp, Timeline
from tests.backup.world import Memory

pytestmark = pytest.mark.long

COUNT = 650


@pytest.fixture
def long_log():
    """An archive whose second base follows its last segment."""
    archive = Archive(Memory())
    timeline = archive.begin_timeline(Timeline(), 0)
    for number in range(1, COUNT + 1):
        ends = {"start": Position(index=number - 1), "end": Position(index=number), "stamps": [Stamp(index=number)]}
        archive.write(segment_name(1, number), Segment(timeline_id=timeline.id, **ends))
    for number, segment in (1, 1), (2, COUNT + 1):
        archive.write(base_name(1, number), Base(timeline_id=timeline.id, number=number, segment=segment))
    return archive


def merge(archive, keep_s=1.0):
    retention.store_first(archive, Options(keep_s=keep_s))
    span = archive.span(1)
    board = Board(span=span, base=span.bases[-1], contact=Contact(span.timeline.id, "", Stamp(), 0))
    Merger(archive, board, Options()).step()


def faults_of(archive):
    return [fault.text for fault in verifying.verify(archive, archive.spans(), no_progress)]


@pytest.mark.parametrize(("keep_s", "singles"), [(1, 50), (0, COUNT)], ids=["deleting", "keeping everything"])
def test_a_merged_log_has_the_same_segments_and_needs_few_requests(long_log, keep_s, singles):
    merge(long_log, keep_s)
    timeline, long_log.place.requests = long_log.timeline(1), 0

    found = [segment.end.index for segment in long_log.segments(timeline, range(1, COUNT + 1), no_progress, "")]

    assert (found, long_log.place.requests) == (list(range(1, COUNT + 1)), 4 + 50)
    assert (len(list(long_log.place.names("000001/log"))), faults_of(long_log)) == (singles, [])


def test_merging_works_where_deleting_is_forbidden(long_log, monkeypatch):
    def refuse(_name):
        raise BackupError("AccessDenied")

    monkeypatch.setattr(long_log.place, "delete", refuse)

    merge(long_log)

    assert (long_log.listed_packs(1), faults_of(long_log)) == ({0, 1, 2}, [])


def test_the_segments_of_a_damaged_pack_are_kept(long_log):
    long_log.place.put(pack_name(1, 1), b"rot")

    merge(long_log)

    assert faults_of(long_log) == []


def test_a_damaged_pack_is_named(long_log):
    merge(long_log)

    long_log.place.put(pack_name(1, 1), b"rot", replaces=True)

    assert faults_of(long_log) == [f"the object {pack_name(1, 1)} is damaged: its digest does not match"]
