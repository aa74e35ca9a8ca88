"""The periods of a schedule, and the state that is stored in its key. Pure.

Periods begin at the same UTC times on every host, for example at 12:00, 12:05 and 12:10 for a period of "5m". With a
cron expression, they begin at times of day in a time zone.
"""

from __future__ import annotations

import json
import math
from bisect import bisect_right
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Final, Literal
from zoneinfo import ZoneInfo

from raftkv.durations import Duration, in_seconds
from raftkv.errors import ConfigError

Period = Duration
"""The length of a period, as a text such as "5m", a number of seconds, or a `timedelta`; or a cron expression."""

Missed = Literal["last", "all", "none"]
"""Says for which missed periods the job still runs later: the last one, all or none."""

UNITS_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
CRON_FIELDS: Final = 5
_OPTIONAL_TIMES: Final = ("changed", "succeeded", "failing")


@dataclass(frozen=True, slots=True)
class RunState:
    """The last run of a schedule.

    Attributes:
        at: time at which the period of the run begins, in seconds since 1970.
        attempt: number of the attempt, from 1; 0 for the period in which the schedule was created, and after an orderly
            stop during the first attempt.
        is_done: whether the run has finished; if False, an attempt has begun, but its end was not recorded.
        token: fencing token of the leader that has written this state.
        times: the period or cron expression of that leader, with its time zone. Empty in older records.
        changed_at: time at which `times` changed; 0 if it has not changed since the run began.
        succeeded_at: period of the last success before this run; 0 if there was none, or this run has succeeded.
        failing_since: period of the first run that was given up since the last success, or 0. Older records have
            neither field, so their last run counts as a success.
    """

    at: int
    attempt: int
    is_done: bool
    token: int
    times: str = ""
    changed_at: int = 0
    succeeded_at: int = 0
    failing_since: int = 0

    @property
    def settled_until(self) -> int:
        """Only periods that begin after this time can still run."""
        return max(self.at, self.changed_at)

    @property
    def last_success(self) -> int:
        """The period of the last run that has succeeded; 0 if there was none."""
        return self.at if self.is_done and self.token and not self.failing_since else self.succeeded_at

    def due(self, periods: Interval | Cron, *, has_process: bool) -> int:
        """Return the time from which a success is overdue. A run in progress has until the next period begins."""
        if self.failing_since:
            return self.failing_since
        return periods.after(self.settled_until) if self.is_done or has_process else self.at

    def followed_by(self, at: int, token: int, times: str) -> RunState:
        """Return the state in which the first attempt of a later period has begun."""
        return RunState(at, 1, False, token, times, succeeded_at=self.last_success, failing_since=self.failing_since)

    def led_with(self, times: str, now: float, *, registered: str) -> RunState:
        """Return the state with which a new leader continues. If its `times` differ, they apply from `now` on.
        `registered` has the times of the previous leader according to `registry.py`; empty if they are unknown.
        """
        is_changed = (self.times or registered or times) != times
        return replace(self, times=times, changed_at=int(now) if is_changed else self.changed_at)

    def __bytes__(self) -> bytes:
        values = {"at": time_text(self.at), "attempt": self.attempt, "done": self.is_done, "token": self.token}
        if self.times:
            values["times"] = self.times
        optional = zip(_OPTIONAL_TIMES, (self.changed_at, self.succeeded_at, self.failing_since), strict=True)
        values |= {name: time_text(at) for name, at in optional if at}
        return json.dumps(values).encode()

    @classmethod
    def parse(cls, value: bytes) -> RunState:
        """Parse the value of a schedule's key.

        Raises:
            ValueError: the value is not the state of a schedule.
        """
        try:
            found = json.loads(value)
            run = _time_of(found["at"]), int(found["attempt"]), bool(found["done"]), int(found["token"])
            optional = (_time_of(found[name]) if name in found else 0 for name in _OPTIONAL_TIMES)
            return cls(*run, str(found.get("times", "")), *optional)
        except (ValueError, LookupError, TypeError):
            raise ValueError(f"{value[:60]!r} is not the state of a schedule") from None


class Interval:
    """Periods of a fixed length, which begin at its multiples in UTC."""

    timezone = ""

    def __init__(self, seconds: int) -> None:
        self._seconds = seconds
        unit = [unit for unit, unit_s in UNITS_S.items() if seconds % unit_s == 0][-1]
        self.text = f"{seconds // UNITS_S[unit]}{unit}"

    def after(self, at: int) -> int:
        """Return the beginning of the first period that begins later than `at`, in seconds since 1970."""
        return (at // self._seconds + 1) * self._seconds


class Cron:
    """Periods that begin at the times of a cron expression. Changes of the clock are handled as in Debian's cron:

    - A fixed time of day runs once a day: right after the change if it is skipped, and in the first pass if it repeats.
    - An expression whose minute or hour begins with `*` runs whenever the clock shows a matching time.

    Raises:
        ConfigError: the expression or the time zone is invalid, or the extra `cron` is missing.
    """

    def __init__(self, expression: str, timezone: str | ZoneInfo) -> None:
        try:
            from cronsim import CronSim, CronSimError
        except ModuleNotFoundError:
            from raftkv.system.extras import how_to_install

            raise ConfigError(f"a cron expression needs the package cronsim: {how_to_install('cron')}") from None
        self._times = CronSim
        self.text = " ".join(expression.split())
        self.timezone = str(timezone)
        try:
            self._zone = UTC if self.timezone == "UTC" else ZoneInfo(self.timezone)
        except (LookupError, ValueError, OSError):
            raise ConfigError(
                f'timezone is {timezone!r}; allowed: a name such as "Europe/Berlin". A host without time zones needs '
                "the package tzdata"
            ) from None
        try:
            self.after(0)
        except (CronSimError, StopIteration) as error:
            raise ConfigError(
                f"period is {expression!r}: {str(error).lower() or 'no day matches'}; allowed: minute, hour, day of the "
                'month, month and day of the week, such as "30 3 * * mon-fri"'
            ) from None

    def after(self, at: int) -> int:
        """See `Interval.after`."""
        times = self._times(self.text, datetime.fromtimestamp(at, self._zone))
        # In the second pass of a repeated hour, cronsim can return a time of the first pass.
        while (following := int(next(times).timestamp())) <= at:
            pass
        return following


def periods_of(period: Period, timezone: str | ZoneInfo | None = None) -> Interval | Cron:
    """Return the periods that the arguments of `every` describe.

    Raises:
        ConfigError: an argument is invalid.
    """
    if isinstance(period, str) and len(period.split()) == CRON_FIELDS:
        return Cron(period, "UTC" if timezone is None else timezone)
    interval = Interval(seconds_of(period))
    if timezone is not None:
        raise ConfigError(f'period is {period!r}; with a timezone, it must be a cron expression such as "0 3 * * *"')
    return interval


def seconds_of(period: Period) -> int:
    """Return the length of a period in seconds.

    Raises:
        ConfigError: the period is not a whole number of seconds greater than 0.
    """
    seconds = in_seconds(period)
    if isinstance(period, bool) or not 1 <= seconds < math.inf or seconds % 1:
        raise ConfigError(
            f'period is {period!r}; it must be whole seconds, a text such as "30s", "5m", "2h" or "1d", or a cron '
            'expression with five fields such as "0 3 * * *"'
        )
    return int(seconds)


def next_run(last: int, now: float, periods: Interval | Cron, missed: Missed, grace_s: float) -> int:
    """Return the time at which the next period to run begins, which might be in the past.

    Args:
        last: see `RunState.settled_until`.
        now: current time in seconds since 1970.
        periods: the times at which periods begin.
        missed: see `Missed`.
        grace_s: time that another process needs to take over. A period counts as missed if its job has not begun
            within this time.
    """
    at = periods.after(last)
    if missed != "all" and at <= now:
        # A binary search finds the latest period that has begun, however many were missed.
        at += bisect_right(range(at, int(now) + 1), now, key=periods.after)
    return periods.after(at) if missed == "none" and now - at > grace_s else at


def _time_of(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp())


def time_text(at: int) -> str:
    """Convert a time to UTC text such as `2026-12-24T02:35:00Z`."""
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
