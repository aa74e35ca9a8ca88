"""Records which function each schedule runs, and how often, and lists the schedules of a store.

    raftkv-schedules/NAME   the `Registration` of the process that leads the schedule NAME

A schedule without an explicit name is `schedules/FUNCTION`. The first function that registers
this name keeps it. Any other function with the same name gets `schedules/MODULE.FUNCTION`. A function that was
only moved, or is imported under another module name, is not another function.
"""

from __future__ import annotations

import inspect
import json
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final
from zlib import crc32

from raftkv.client import calls
from raftkv.client.coordination import lease_calls
from raftkv.client.coordination.lock_listing import count_members
from raftkv.client.scheduling.attempts import log
from raftkv.client.scheduling.periods import Missed, RunState, next_run, periods_of
from raftkv.client.sending import Requester, Sender
from raftkv.client.values import KeyValue
from raftkv.errors import ConfigError, PermissionDenied
from raftkv.net.namespace import possible_namespaces
from raftkv.pb.job_keys import SCHEDULE_PREFIXES, schedule_areas, schedule_of

PREFIX: Final = SCHEDULE_PREFIXES[0].decode()
DEFAULT_PREFIX: Final = SCHEDULE_PREFIXES[1].decode()
"""Prefix of the schedules that were created without `name`."""


@dataclass(frozen=True, kw_only=True)
class Registration:
    """The arguments with which a process has called `every`.

    Attributes:
        function: module and qualified name of the job.
        source: checksum of the job's source code; 0 if it is unknown.
        period: a length such as "5m", or a cron expression.
        timezone: time zone of a cron expression; empty for a length.
        missed: see `Missed`.
        ttl: TTL of the process's lease, in seconds.
        process: host name and process ID.
        lease: ID of the process's lease, which shows whether it still runs.
    """

    function: str
    source: int = 0
    period: str
    timezone: str = ""
    missed: Missed = "last"
    ttl: int = 0
    process: str = ""
    lease: int = 0

    def __bytes__(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def parse(cls, item: KeyValue | None) -> Registration | None:
        """Parse a stored record, and ignore the fields of later releases. Returns None for any other value."""
        if item is None:
            return None
        try:
            found = item.json()
            return cls(**{field.name: found[field.name] for field in fields(cls) if field.name in found})
        except (ValueError, TypeError):
            return None

    @property
    def times(self) -> str:
        """The period or the cron expression with its time zone. `RunState` stores this text, so it must not change."""
        return f"at {self.period!r} in {self.timezone}" if self.timezone else f"every {self.period}"

    def is_same_function(self, own: Registration, qualname: str) -> bool:
        """Return whether both have the same function, perhaps in a module of another name. `qualname` is the qualified
        name of the function of `own`.
        """
        shorter, longer = sorted((f".{self.function}", f".{own.function}"), key=len)
        has_same_source = self.source != 0 and self.source == own.source
        return longer.endswith(shorter) or (has_same_source and self.function.endswith(f".{qualname}"))

    def difference(self, own: Registration) -> str:
        """Describe what the registered process does differently from this one; empty if they agree."""
        if (self.function, self.times) != (own.function, own.times):
            return f"runs {self.function} {self.times}, not {own.function} {own.times}"
        if self.source and own.source and self.source != own.source:
            return f"runs another version of {self.function}"
        return ""


@dataclass(frozen=True, kw_only=True)
class StoredSchedule:
    """A schedule as the store has it.

    Attributes:
        name: name of the schedule.
        function: module and qualified name of the job; empty if the schedule has no `Registration`.
        period: a length such as "5m", or a cron expression; empty like `function`.
        timezone: time zone of a cron expression; otherwise empty.
        processes: number of processes that lead the schedule or wait to lead it. With 0, nothing runs.
        last_run: beginning of the last period in which the job was called; None if it was never called.
        attempt: number of the last attempt in that period.
        is_done: whether that run has ended or was given up.
        next_run: beginning of the next period to run, which is in the past if it is overdue. None if the period is
            unknown, or if it is a cron expression and this host lacks the extra `cron` or the time zone.
        last_success: beginning of the last period whose run has succeeded; None if none has.
        overdue_s: seconds since a run should have succeeded (`RunState.due`), or 0; None like `next_run`.
    """

    name: str
    function: str
    period: str
    timezone: str
    processes: int
    last_run: datetime | None
    attempt: int
    is_done: bool
    next_run: datetime | None
    last_success: datetime | None = None
    overdue_s: int | None = None


def function_of(job: Callable[..., Any]) -> str:
    """Return the module and the qualified name of a job. A script has the name under which it would be imported."""
    module = getattr(job, "__module__", None) or ""
    if module in ("__main__", "__mp_main__"):
        script = sys.modules.get(module)
        spec, file = getattr(script, "__spec__", None), getattr(script, "__file__", None)
        module = spec.name if spec else Path(file or "__main__").stem
    return f"{module}.{qualname_of(job)}".lstrip(".")


def qualname_of(job: Callable[..., Any]) -> str:
    return str(getattr(job, "__qualname__", type(job).__qualname__))


def source_of(job: Callable[..., Any]) -> int:
    """Return a checksum of a job's source code; 0 if it has none, like a built-in function."""
    try:
        return crc32(inspect.getsource(job).encode())
    except (OSError, TypeError, SyntaxError):
        return 0


def default_name(job: Callable[..., Any]) -> str:
    """Return the name that a job's schedule gets unless another function has it.

    Raises:
        ConfigError: the job has no name.
    """
    name = getattr(job, "__name__", "")
    if not name.isidentifier():
        raise ConfigError(f"{job!r} has no name: pass name=, the same one in all processes")
    return DEFAULT_PREFIX + name


async def claim_name(sender: Sender, short: str, own: Registration, qualname: str) -> str:
    """Return the name of a function's schedule: `short` unless another function has registered that name."""
    qualified = DEFAULT_PREFIX + own.function
    if await sender.send(calls.exists(PREFIX + qualified), None):
        return qualified
    while (item := await sender.send(calls.get(PREFIX + short), None)) is None:
        await sender.send(calls.create(PREFIX + short, bytes(own), lease=0), None)
    first = Registration.parse(item)
    if first is None or first.is_same_function(own, qualname):
        return short
    log.warning(
        "the schedule %r belongs to %s, so %s gets the new schedule %r; if the function was only moved, pass name=%r",
        *(short, first.function, own.function, qualified, short),
    )
    return qualified


async def register(sender: Sender, name: str, own: Registration) -> None:
    """Register this process for a schedule that has no record yet. If another one is registered and runs, warn of a
    difference. Only a leader replaces a record, after it has compared the times.
    """
    while (item := await sender.send(calls.get(PREFIX + name), None)) is None:
        if await sender.send(calls.create(PREFIX + name, bytes(own), lease=0), None):
            return
    other = Registration.parse(item)
    if other and other.difference(own) and await sender.send(lease_calls.granted_ttl(other.lease), None) > 0:
        log.warning(
            "process %s %s; this process takes over the schedule %r only after that one has ended",
            *(other.process, other.difference(own), name),
        )


async def stored_schedules(sender: Requester, namespaces: Iterable[bytes] = ()) -> list[StoredSchedule]:
    """Return the sender's schedules and those of `namespaces`, by name. A schedule without a `Registration` is
    found only if its name begins with `schedules/`.
    """
    names: set[bytes | None] = set()
    for namespace, prefix in schedule_areas(namespaces):
        page = await sender.send(calls.range_page(calls.range_request(prefix=prefix)), None)
        names.update(schedule_of(namespace, item.key, item.lease) for item in page.items)
    return [found for name in sorted(filter(None, names)) if (found := await stored_schedule(sender, name))]


async def stored_schedule(sender: Requester, name: bytes) -> StoredSchedule | None:
    """Describe one schedule; None if it was deleted, or if its key belongs to something else."""
    item = await sender.send(calls.get(name), None) if name else None
    try:
        state = RunState.parse(b"" if item is None else item.value)
    except ValueError:
        return None
    registration = Registration.parse(await _newest_record(sender, name))
    processes = await count_members(sender, name)
    return _described(name.decode(errors="backslashreplace"), state, registration, processes)


async def _newest_record(sender: Requester, name: bytes) -> KeyValue | None:
    """A schedule has several records if its program has moved into a namespace."""
    records: list[KeyValue | None] = []
    for namespace in possible_namespaces(name):
        key = namespace + PREFIX.encode() + name.removeprefix(namespace)
        with suppress(PermissionDenied):
            records.append(await sender.send(calls.get(key), None))
    return max(filter(None, records), key=lambda record: record.mod_revision, default=None)


def _described(name: str, state: RunState, registration: Registration | None, processes: int) -> StoredSchedule:
    known = registration or Registration(function="", period="")
    following = overdue_s = None
    with suppress(ConfigError):  # See `StoredSchedule.next_run`.
        periods = periods_of(known.period, known.timezone or None)
        at = next_run(state.settled_until, time.time(), periods, known.missed, 2 * known.ttl)
        following = datetime.fromtimestamp(at, UTC)
        overdue_s = max(0, int(time.time()) - state.due(periods, has_process=processes > 0))
    return StoredSchedule(
        name=name,
        function=known.function,
        period=known.period,
        timezone=known.timezone,
        processes=processes,
        last_run=datetime.fromtimestamp(state.at, UTC) if state.token else None,
        attempt=state.attempt,
        is_done=state.is_done,
        next_run=following,
        last_success=datetime.fromtimestamp(state.last_success, UTC) if state.last_success else None,
        overdue_s=overdue_s,
    )
