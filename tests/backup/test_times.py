"""Parsing the time to which a backup is restored."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from raftkv.backup.times import format_time, parse_moment
from raftkv.errors import ConfigError

MOMENT = datetime(2026, 5, 22, 9, 3, tzinfo=UTC).timestamp()
NOW = MOMENT + 5400


@pytest.mark.long
@pytest.mark.parametrize(
    "text",
    [
        "2026-05-22 9:03 UTC",
        "2026-05-22T09:03:00Z",
        "2026-05-22 11:03 +02:00",
        "2026-05-22 11:03 Europe/Berlin",
        "1h30m ago",
        "0.0625d ago",
        format_time(MOMENT),
    ],
)
def test_a_time_is_read_as_people_type_it(text: str) -> None:
    assert parse_moment(text, NOW) == MOMENT


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("2026-05-22 09:03", "no time zone"),
        ("2026-05-22 09:03 CST", "share abbreviations"),
        ("2025-10-26 02:30 Europe/Berlin", 'put back.*"2025-10-26 00:30:00.000 UTC" or "2025-10-26 01:30'),
        ("2026-03-29 02:30 Europe/Berlin", "does not exist"),
        ("2026-05-22 09:03 Europe/Nowhere", "knows no time zone"),
        ("2026-05-23 09:03 UTC", "in the future"),
        ("2026-13-01 09:03 UTC", "not a time"),
        ("yesterday", "not a time"),
    ],
)
def test_an_ambiguous_or_impossible_time_is_refused_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        parse_moment(text, NOW)
