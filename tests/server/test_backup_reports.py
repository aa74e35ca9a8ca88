"""A member keeps the last report of each backup process, for `raftkv doctor` and the metrics."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raftkv.pb.backup_pb2 import Status
from raftkv.server import backup_reports
from raftkv.server.backup_reports import BackupReports
from tests.support import wait_for

NOW = 2e9


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=NOW, uptime=0.0, time=lambda: clock.now, monotonic=lambda: clock.uptime)
    monkeypatch.setattr(backup_reports, "time", clock)
    return clock


@pytest.fixture
def reports(tmp_path, clock):
    (tmp_path / "flight").mkdir()
    reports = BackupReports(tmp_path)
    reports.add(Status(archive="a", stored_at=NOW - 1, stored_revision=2))
    wait_for(lambda: stored(BackupReports(tmp_path)))
    return reports


def stored(reports):
    return {status.archive: status.stored_at - NOW for status in reports.current()}


def test_a_report_outlives_a_restart_until_it_is_forgotten(reports, tmp_path):
    restarted = BackupReports(tmp_path)
    assert stored(restarted) == {"a": -1}

    assert restarted.add(Status(archive="a", is_forgotten=True))

    wait_for(lambda: not stored(BackupReports(tmp_path)))


def test_a_time_in_the_future_counts_for_nothing(reports):
    reports.add(Status(archive="a", stored_at=NOW + 7200, stored_revision=3))

    assert stored(reports) == {"a": -1}


def test_a_clock_that_is_set_back_does_not_hide_a_dead_backup(reports, clock):
    clock.now += 7200
    reports.add(Status(archive="a", stored_at=clock.now, stored_revision=3))

    clock.now, clock.uptime = NOW + 600, 600

    assert stored(reports) == {"a": 0}


def test_damage_replaces_what_was_reported_before(reports):
    reports.add(Status(archive="a", is_damaged=True))
    reports.add(Status(archive="a"))

    assert [(status.stored_at, status.is_damaged) for status in reports.current()] == [(0, True)]


def test_a_mistyped_archive_is_not_reported_for_ever(reports, clock):
    reports.add(Status(archive="typo"))
    clock.now += 600

    assert list(stored(reports)) == ["a"]
