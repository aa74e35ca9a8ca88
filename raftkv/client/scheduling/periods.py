"""The periods of a schedule, and the state that is stored in its key. Pure.

Periods begin at the same UTC times on every host, for example at 12:00, 12:05 and 12:10 for a period of "5m".
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final, Literal

from raftkv.errors import ConfigError

Period = str | int | timedelta
"""The length of a period, as a text such as "5m", a number of seconds, or a `timedelta`."""

Missed = Literal["last", "all", "none"]
"""Says for which missed periods the job still runs later: the last one, all or none."""

UNITS_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}


@dataclass(frozen=True, slots=True)
class RunState:
    """The last run of a schedule.

    Attributes:
        at: time at which the period of the run begins, in seconds since 1970.
        attempt: number of the attempt, from 1; 0 for the period in which the schedule was created, and after an orderly
            stop during the first attempt.
        is_done: whether the run has finished; if False, an attempt has begun, but its end was not recorded.
        token: fencing token of the leader that has written this state.
    """

    at: int
    attempt: int
    is_done: bool
    token: int

    def __bytes__(self) -> bytes:
        at = time_text(self.at)
        return json.dumps({"at": at, "attempt": self.attempt, "done": self.is_done, "token": self.token}).encode()

    @classmethod
    def parse(cls, value: bytes) -> RunState:
        """Parse the value of a schedule's key.

        Raises:
            ValueError: the value is not the state of a schedule.
        """
        try:
            found = json.loads(value)
            at = datetime.fromisoformat(found["at"])
            return cls(int(at.timestamp()), int(found["attempt"]), bool(found["done"]), int(found["token"]))
        except (ValueError, LookupError, TypeError):
            raise ValueError(f"{value[:60]!r} is not the state of a schedule") from None


def seconds_of(period: Period) -> int:
    """Return the length of a period in seconds.

    Raises:
        ConfigError: the period is not a whole number of seconds greater than 0.
    """
    seconds: object = period
    if isinstance(period, str) and (found := re.fullmatch(r"(\d+)([smhd])", period)):
        seconds = int(found[1]) * UNITS_S[found[2]]
    elif isinstance(period, timedelta):
        seconds = period.total_seconds()
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or seconds < 1 or seconds != int(seconds):
        raise ConfigError(
            f'period is {period!r}; it must be whole seconds, or a text such as "30s", "5m", "2h" or "1d"'
        )
    return int(seconds)


def next_run(last: int, now: float, period: int, missed: Missed, grace_s: float) -> int:
    """Return the time at which the next period to run begins, which might be in the past.

    Args:
        last: time at which the last finished period began.
        now: current time in seconds since 1970.
        period: length of a period in seconds.
        missed: see `Missed`.
        grace_s: time that another process needs to take over. A period counts as missed if its job has not begun
            within this time.
    """
    following = (last // period + 1) * period
    latest = int(now) // period * period
    at = following if missed == "all" else max(following, latest)
    return at + period if missed == "none" and now - at > grace_s else at


def time_text(at: int) -> str:
    """Convert a time to UTC text such as `2026-12-24T02:35:00Z`."""
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
