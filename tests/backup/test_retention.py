"""A backup deletes old objects only by the retention period that is stored in its archive.

`raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines, bases and standby.
"""

from __future__ import annotations

from itertools import accumulate
from types import SimpleNamespace

import pytest

from raftkv.backup import retention
from raftkv.backup.archive import RETENTION, Archive, Span, base_name, copy_of, no_progress
from raftkv.backup.board import DAY_S, Board, Contact, Options
from raftkv.pb.backup_pb2 import Base, Position, Stamp, Status, Timeline
from tests.backup.make_archive import KEY
from tests.backup.world import raftkv


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now, time=lambda: 2e9 + clock.now)
    monkeypatch.setattr(retention, "time", clock)
    return clock


def kept_after(archive, clock, seconds, *days, is_refused=False):
    """Run one process for each --keep in `days`, and return the retention in days."""
    span = archive.span(1)
    board = Board(span=span, contact=None if is_refused else Contact(span.timeline.id, "", Stamp(), 0))
    keepers = [retention.RetentionKeeper(archive, board, Options(keep_s=one and one * DAY_S)) for one in days]
    for _ in range(0, seconds, 5):
        clock.now += 5
        for keeper in keepers:
            keeper.step()
    stored = retention.stored_in(archive)
    return stored and stored.keep_s / DAY_S


@pytest.mark.long
@pytest.mark.parametrize(
    ("seconds", "days", "expected"),
    [
        (60, [None], 30),
        (5, [90], 90),
        (5, [0], 0),
        (10, [7], 30),
        (60, [7, None], 7),
        (60, [30, 7], 30),
        (60, [9, 7], 9),
    ],
    ids=["no flag", "longer", "everything", "shorter at first", "shorter later", "second process", "both shorter"],
)
def test_only_an_undisputed_flag_shortens_the_retention(archive_copy, clock, seconds, days, expected):
    retention.store_first(archive_copy, Options(keep_s=30 * DAY_S))

    assert kept_after(archive_copy, clock, seconds, *days) == expected


def test_a_later_run_of_a_short_program_confirms_its_retention(archive_copy, clock):
    assert kept_after(archive_copy, clock, 5, 1) == 0
    clock.now += 60

    assert kept_after(archive_copy, clock, 5, 1) == 1


@pytest.mark.long
@pytest.mark.parametrize("again_s", [10, 30, 45, 60, 1000])
def test_brief_processes_beside_a_service_do_not_shorten_the_retention(archive_copy, clock, again_s):
    retention.store_first(archive_copy, Options(keep_s=90 * DAY_S))
    board = Board(span=archive_copy.span(1), contact=Contact(archive_copy.timeline(1).id, "", Stamp(), 0))
    service = retention.RetentionKeeper(archive_copy, board, Options())

    for clock.now in range(0, 120, 5):
        service.step()
        if clock.now in (0, again_s):
            retention.RetentionKeeper(archive_copy, board, Options(keep_s=DAY_S)).step()

    assert retention.in_words(retention.stored_in(archive_copy)) == "90d"


@pytest.mark.long
def test_a_refused_cluster_does_not_change_the_retention(archive_copy, clock):
    assert kept_after(archive_copy, clock, 60, 1, is_refused=True) is None


def test_the_retention_gets_the_new_key(archive_copy, clock):
    retention.store_first(archive_copy, Options())

    kept_after(Archive(archive_copy.place, [bytes(32), KEY]), clock, 5, None)

    assert retention.stored_in(Archive(archive_copy.place, [bytes(32)])).keep_s == 7 * DAY_S


@pytest.mark.long
@pytest.mark.parametrize(
    ("stored_s", "own_s", "first"), [(None, None, 1), (0, None, 1), (DAY_S, 0, 1), (DAY_S, None, 6)]
)
def test_only_a_stored_retention_deletes(archive_copy, clock, stored_s, own_s, first):
    base = copy_of(archive_copy.span(1).bases[0])
    for base.number in range(2, 8):
        base.stamp.end, base.boot, base.uptime_s = base.stamp.end + 10 * DAY_S, "host", base.uptime_s + 10 * DAY_S
        archive_copy.write(base_name(1, base.number), base)
    if stored_s is not None:
        retention.store_first(archive_copy, Options(keep_s=stored_s))

    retention.expire(archive_copy, archive_copy.spans(), (0, 0), Options(keep_s=own_s), no_progress)

    assert archive_copy.span(1).bases[0].number == first


def test_an_archive_without_a_retention_says_how_to_set_one(archive_copy, clock, tmp_path):
    kept_after(archive_copy, clock, 60, None)

    assert (
        "set one with raftkv backup run --keep"
        in raftkv("backup", "status", archive_copy, "--key-file", tmp_path / "key").out
    )
    assert not archive_copy.has(RETENTION)


@pytest.mark.long
@pytest.mark.parametrize(
    ("jumps", "has_reboots", "first"),
    [
        ({}, False, 13),
        ({}, True, 12),
        ({20: 400}, True, 12),
        ({17: 400, 19: 400}, False, 13),
        ({18: -999, 19: 999}, False, 12),
    ],
    ids=["steady", "reboots", "jump at a reboot", "two jumps", "back and forth"],
)
def test_a_jump_of_the_clock_does_not_shorten_the_retention(jumps, has_reboots, first):
    days = list(accumulate(1 + jumps.get(number, 0) for number in range(1, 21)))
    bases = tuple(
        Base(number=n, stamp=Stamp(end=1e9 + day * DAY_S), boot=str(n * has_reboots), uptime_s=n * DAY_S)
        for n, day in enumerate(days, 1)
    )
    span = Span(timeline=Timeline(number=1), bases=bases, end=Position(), stamp=bases[-1].stamp, status=Status())

    assert retention.first_needed([span], 7 * DAY_S, span.stamp.end)[1].number == first


def test_a_retention_below_the_interval_of_snapshots_is_refused(archive):
    assert "m means minutes" in raftkv("backup", "run", archive, "--keep", "6m").err
