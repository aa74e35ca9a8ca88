"""The periods of schedules, which run a job once per period, and the state that is stored about the last run."""

from __future__ import annotations

import sys
from datetime import datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import raftkv
from raftkv.client.scheduling.periods import Missed, Period, RunState, next_run, periods_of, seconds_of


@pytest.mark.long
@pytest.mark.parametrize(
    ("period", "seconds"),
    [("30s", 30), ("5m", 300), ("2h", 7200), ("1d", 86400), (90, 90), (timedelta(minutes=1), 60)],
)
def test_a_period_is_a_text_seconds_or_a_timedelta(period: Period, seconds: int) -> None:
    assert seconds_of(period) == seconds


@pytest.mark.long
@pytest.mark.parametrize("period", ["5 m", "0s", "", 0, -1, 1.5, True, None, timedelta(milliseconds=1500)])
def test_a_wrong_period_is_refused(period: Period) -> None:
    with pytest.raises(raftkv.ConfigError, match="must be whole seconds"):
        seconds_of(period)


@pytest.mark.long
@pytest.mark.parametrize(
    ("missed", "now", "at"),
    [
        ("last", 661, 900),  # Nothing is due.
        ("last", 905, 900),
        ("last", 1805, 1800),
        ("all", 1805, 900),
        ("none", 905, 900),  # Late because another process took over.
        ("none", 1805, 1800),
        ("none", 1900, 2100),
    ],
)
def test_missed_periods_are_made_up_for_as_requested(missed: Missed, now: float, at: int) -> None:
    assert next_run(600, now, periods_of(300), missed, grace_s=20) == at


def test_a_period_continues_after_its_length_was_changed() -> None:
    assert next_run(600, 661, periods_of(60), "last", grace_s=20) == 660
    assert next_run(660, 661, periods_of(300), "last", grace_s=20) == 900


def test_a_last_period_in_the_future_is_not_repeated() -> None:
    assert next_run(6000, 661, periods_of(300), "last", grace_s=20) == 6300


def test_the_state_of_a_schedule_is_readable_json() -> None:
    state = RunState(1_800_000_000, 2, True, 7)

    assert bytes(state) == b'{"at": "2027-01-15T08:00:00Z", "attempt": 2, "done": true, "token": 7}'
    assert RunState.parse(bytes(state)) == state


def test_a_foreign_value_is_no_state() -> None:
    with pytest.raises(ValueError, match="b'blue' is not the state of a schedule"):
        RunState.parse(b"blue")


def at(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp())


@pytest.mark.long
@pytest.mark.parametrize(
    ("expression", "start", "following"),
    [
        ("0 3 * * mon-fri", "2027-01-08T03:00+01", ["2027-01-11T03:00+01", "2027-01-12T03:00+01"]),
        ("0 0 1 * *", "2027-03-15T00:00+01", ["2027-04-01T00:00+02"]),
        # The clock skips from 02:00 to 03:00.
        ("30 2 * * *", "2027-03-27T02:30+01", ["2027-03-28T03:00+02", "2027-03-29T02:30+02"]),
        ("15,45 2,3 * * *", "2027-03-28T00:00+01", ["2027-03-28T03:00+02", "2027-03-28T03:15+02"]),
        ("30 * * * *", "2027-03-28T01:30+01", ["2027-03-28T03:30+02"]),
        # The clock returns from 03:00 to 02:00.
        ("30 2 * * *", "2027-10-30T02:30+02", ["2027-10-31T02:30+02", "2027-11-01T02:30+01"]),
        ("30 2 * * *", "2027-10-31T02:10+01", ["2027-11-01T02:30+01"]),
        ("30 * * * *", "2027-10-31T01:30+02", ["2027-10-31T02:30+02", "2027-10-31T02:30+01", "2027-10-31T03:30+01"]),
    ],
)
def test_a_cron_expression_follows_the_clock_of_its_time_zone(
    expression: str, start: str, following: list[str]
) -> None:
    periods = periods_of(expression, "Europe/Berlin")

    assert [periods.after(at(one)) for one in (start, *following[:-1])] == [at(one) for one in following]


@pytest.mark.long
@pytest.mark.parametrize(
    ("missed", "run"),
    [("last", "2027-10-31T02:30+02"), ("all", "2020-01-02T02:30+01"), ("none", "2027-11-01T02:30+01")],
)
def test_missed_times_of_day_are_made_up_for_as_requested(missed: Missed, run: str) -> None:
    periods = periods_of("30 2 * * *", ZoneInfo("Europe/Berlin"))

    assert next_run(at("2020-01-01T02:30+01"), at("2027-10-31T02:40+01"), periods, missed, grace_s=20) == at(run)


def test_a_cron_expression_without_a_time_zone_is_in_utc() -> None:
    assert periods_of("0 3 * * *").after(0) == 3 * 3600


@pytest.mark.long
@pytest.mark.parametrize(
    ("period", "timezone", "text"),
    [
        ("0 24 * * *", None, "bad hour; allowed: minute, hour"),
        ("0 0 30 2 *", None, "bad day-of-month"),
        ("0 0 */31 2 mon#3", None, "no day matches"),
        ("0 0 3 * * *", None, "cron expression with five fields"),
        ("0 3 * * *", "Berlin", "timezone is 'Berlin'; allowed"),
        ("0 3 * * *", "Europe", "timezone is 'Europe'; allowed"),
        ("0 3 * * *", "", "timezone is ''; allowed"),
        ("1d", "Europe/Berlin", "with a timezone, it must be a cron expression"),
    ],
)
def test_a_wrong_cron_expression_or_time_zone_is_refused(period: str, timezone: Any, text: str) -> None:
    with pytest.raises(raftkv.ConfigError, match=text):
        periods_of(period, timezone)


def test_without_cronsim_the_error_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "cronsim", None)

    with pytest.raises(raftkv.ConfigError, match=r"needs the package cronsim: .*pip install"):
        periods_of("0 3 * * *")
