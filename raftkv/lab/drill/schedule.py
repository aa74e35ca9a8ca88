"""Computes when the next failure drill is due: an interval after the last one, but only within a weekly time window.

Examples of windows are `Sat,Sun 02:00-04:00` and, for every night, `22:00-01:00`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime, time, timedelta
from typing import Final

DAYS: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_WINDOW: Final = re.compile(r"(?:([A-Za-z]{3}(?:,[A-Za-z]{3})*) +)?(\d\d):(\d\d)-(\d\d):(\d\d)")
EXPECTED: Final = "02:00-04:00, or Sat,Sun 02:00-04:00"


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """A weekly time window in this host's time zone. `days` are the days on which it starts; Monday is 0."""

    days: frozenset[int]
    begin: time
    length: timedelta

    def next_moment(self, at: float) -> float:
        """Return the earliest time in the window that is not before `at`, in seconds since 1970."""
        # A window that began yesterday might still be open.
        first = datetime.fromtimestamp(at).date() - timedelta(days=1)
        for day in (first + timedelta(days=number) for number in range(9)):
            begin = datetime.combine(day, self.begin).timestamp()
            if day.weekday() in self.days and at < begin + self.length.total_seconds():
                return max(at, begin)
        raise AssertionError(f"a week without any of {sorted(self.days)}")


def parse_window(text: str) -> Window:
    """Parse a time window. Raises ValueError."""
    found = _WINDOW.fullmatch(text.strip())
    if found is None:
        raise ValueError(text)
    names = [name.capitalize() for name in (found[1] or ",".join(DAYS)).split(",")]
    begin, end = time(int(found[2]), int(found[3])), time(int(found[4]), int(found[5]))
    minutes = (end.hour - begin.hour) * 60 + end.minute - begin.minute
    if minutes == 0 or not set(names) <= set(DAYS):
        raise ValueError(text)
    return Window(days=frozenset(map(DAYS.index, names)), begin=begin, length=timedelta(minutes=minutes % (24 * 60)))


def due_at(last_at: float | None, now: float, *, every_s: float, window: Window | None) -> float:
    """Return when the next drill is due, but not before `now`. `last_at` is None if there was no drill yet."""
    wanted = now if last_at is None else max(now, last_at + every_s)
    return wanted if window is None else window.next_moment(wanted)
