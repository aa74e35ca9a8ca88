"""Times the writes, logs and counts those that take long to apply, and names the user if the write itself was the cause.

A write is *costly* if the CPU time for applying it exceeds the limit. Any other slow write has waited for a
processor or the disk, which is not its user's fault. Other work between the steps of a write does not count. Commands
on the event loop (`small_work`) and puts without options are not timed, because they take a few milliseconds at most.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from raftkv.pb import store_pb2
from raftkv.pb.txns import Txn
from raftkv.state.auth import Caller
from raftkv.state.mvcc.steps import Steps
from raftkv.wording import duration

log = logging.getLogger("raftkv.state")

T = TypeVar("T")

LINES_MAX: Final = 20
PERIOD_S: Final = 60.0
"""In each period, each of the two causes gets at most `LINES_MAX` lines."""
RANGES_SHOWN: Final = 3
BYTES_SHOWN: Final = 80
"""Of each key and user name."""


class Cause:
    """The slow writes with one cause.

    Attributes:
        count: their number since the start. Any thread can read it.
    """

    def __init__(self, level: int) -> None:
        self.count = 0
        self._level = level
        self._period_ends_at = -math.inf
        self._lines_left = self._unlogged_count = 0

    def add(self, now: float, describe: Callable[[], str]) -> None:
        self.count += 1
        if now >= self._period_ends_at:
            self._period_ends_at, self._lines_left = now + PERIOD_S, LINES_MAX
        if not self._lines_left:
            self._unlogged_count += 1
            return
        unlogged = f" ({self._unlogged_count} earlier ones were not logged)" if self._unlogged_count else ""
        self._lines_left, self._unlogged_count = self._lines_left - 1, 0
        log.log(self._level, "%s%s", describe(), unlogged)


class SlowWrites:
    """Times the commands that are applied inside `timed`.

    Attributes:
        limit_s: a write that takes longer is slow.
        is_timing: whether a step of `timed` is running. Only then may `begin` and `end` be called.
    """

    def __init__(self, clock: Callable[[], float], cpu_clock: Callable[[], float]) -> None:
        self.limit_s = math.inf
        self.is_timing = False
        self.costly = Cause(logging.WARNING)
        self.delayed = Cause(logging.INFO)
        self._clock = clock
        self._cpu_clock = cpu_clock
        self._began_at = self._cpu_began_s = 0.0
        self._took_s = self._cpu_s = 0.0
        """The times of the current command before `_began_at`."""

    def timed(self, steps: Steps[T]) -> Steps[T]:
        """Run steps, and leave out the time between them."""
        while True:
            self._start_clocks()
            self.is_timing = True
            try:
                next(steps)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                self.is_timing = False
            self._add_times()
            yield

    def begin(self) -> None:
        self._start_clocks()
        self._took_s = self._cpu_s = 0.0

    def end(self, command: store_pb2.Command, caller: Caller) -> float:
        """Return the CPU time of the command."""
        self._add_times()
        if self._took_s > self.limit_s:
            self._report(command, caller)
        return self._cpu_s

    def _report(self, command: store_pb2.Command, caller: Caller) -> None:
        now = self._clock()
        kind, took = command.WhichOneof("operation"), duration(self._took_s)
        if self._cpu_s > self.limit_s:
            self.costly.add(now, lambda: f"slow write: {kind}{_subject(command)}{_by(caller)} took {took} to apply")
        else:
            why = f"but only {duration(self._cpu_s)} of CPU time: the host was busy, or its disk slow"
            self.delayed.add(now, lambda: f"slow write: {kind} took {took} to apply, {why}")

    def _start_clocks(self) -> None:
        self._began_at = self._clock()
        self._cpu_began_s = self._cpu_clock()

    def _add_times(self) -> None:
        self._took_s += self._clock() - self._began_at
        self._cpu_s += self._cpu_clock() - self._cpu_began_s


def _by(caller: Caller) -> str:
    return f" by user {_shown(caller.user.encode())}" if caller.user else ""


def _subject(command: store_pb2.Command) -> str:
    """Return the keys or the lease of a command, but never a value."""
    match kind := command.WhichOneof("operation"):
        case "txn":
            txn = Txn(command.txn)
            keys = [(key, b"") for key in txn.read_keys + txn.put_keys + txn.deleted_keys]
            return _ranges(txn.read_ranges + txn.deleted_ranges or keys)
        case "delete_range" | "range":
            request = getattr(command, kind)
            return _ranges([(request.key, request.range_end)])
        case "put" | "increment":
            return _ranges([(getattr(command, kind).key, b"")])
        case "lock" | "claim":
            return _ranges([(getattr(command, kind).prefix, b"")])
        case "lease_revoke" | "lease_renew":
            return f" of lease {getattr(command, kind).ID:x}"
        case _:
            return ""


def _ranges(ranges: Sequence[tuple[bytes, bytes]]) -> str:
    distinct = list(dict.fromkeys(ranges))
    shown = [f"[{_shown(key)}, {_shown(end)})" if end else _shown(key) for key, end in distinct[:RANGES_SHOWN]]
    more = f" and {len(distinct) - len(shown)} more" if len(distinct) > len(shown) else ""
    return f" on {', '.join(shown)}{more}" if shown else ""


def _shown(text: bytes) -> str:
    """Quote and escape a user's text, so that it stays in its line."""
    return repr(text[:BYTES_SHOWN].decode(errors="replace")) + "..." * (len(text) > BYTES_SHOWN)
