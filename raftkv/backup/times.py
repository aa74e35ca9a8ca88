"""Parses and prints the times of restores."""

from __future__ import annotations

import re
import time
from datetime import UTC, datetime, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from raftkv.durations import parse_time
from raftkv.errors import ConfigError

CLOCK_ERROR_MAX_S: Final = 5.0
"""Clocks that are both right can differ by this much."""
_TIME = re.compile(r"(\d{4}-\d\d-\d\d)[ T](\d\d?:\d\d(?::\d\d(?:\.\d+)?)?) ?(\S*)")
_ZONES = "UTC, an offset such as +02:00, a name such as Europe/Berlin, or local"


def parse_moment(text: str, now: float) -> float:
    """Return the seconds since 1970 of a time such as `2026-05-22 14:03 Europe/Berlin` or `10m ago`.

    Raises:
        ConfigError: the time is malformed, ambiguous, or later than `now`.
    """
    words = " ".join(text.split())
    try:
        if words.endswith(" ago"):
            moment = now - parse_time(words.removesuffix(" ago").replace(" ", ""))
        elif found := _TIME.fullmatch(words):
            clock = found[2] if found[2][2] == ":" else f"0{found[2]}"
            moment = _in_zone(datetime.fromisoformat(f"{found[1]}T{clock}"), found[3], text)
        else:
            raise ValueError(text)
    except ConfigError:
        raise
    except (ValueError, OverflowError):
        raise ConfigError(f'"{text}" is not a time; allowed: "2026-05-22 14:03 +02:00", or "1h30m ago"') from None
    if not 0 < moment <= now:
        raise ConfigError(f'"{text}" is {"in the future" if moment > now else "before 1970"}; it is {format_time(now)}')
    return moment


def _in_zone(naive: datetime, name: str, text: str) -> float:
    if not name:
        raise ConfigError(f'"{text}" is ambiguous, because it has no time zone; add {_ZONES}')
    zone = None if name == "local" else _zone(name, text)
    first, second = (naive.replace(tzinfo=zone, fold=fold).timestamp() for fold in (0, 1))
    if first > second:
        raise ConfigError(f'"{text}" does not exist, because the clocks were put forward at that time')
    if first < second:
        raise ConfigError(
            f'"{text}" is ambiguous, because the clocks were put back at that time; allowed: "{format_time(first)}" or '
            f'"{format_time(second)}"'
        )
    return first


def _zone(name: str, text: str) -> tzinfo | None:
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if name[0] in "+-":
        return datetime.fromisoformat(f"2000-01-01T00:00{name}").tzinfo
    if "/" not in name:
        raise ConfigError(f'"{text}" is ambiguous, because zones share abbreviations; allowed: {_ZONES}')
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise ConfigError(f"this host knows no time zone {name}; allowed: {_ZONES}") from None


def is_future(moment: float) -> bool:
    """Return whether a stored time is later than this host's clock allows. Such a time counts for nothing."""
    return moment > time.time() + CLOCK_ERROR_MAX_S


def format_time(moment: float) -> str:
    """Return a time in UTC, rounded down to milliseconds, in a form that `parse_moment` accepts."""
    if not moment:
        return "an unknown time"
    return f"{datetime.fromtimestamp(moment, UTC):%Y-%m-%d %H:%M:%S.%f}"[:-3] + " UTC"
