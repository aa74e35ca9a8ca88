"""Decides whether a node is healthy enough to lead.

    a log write takes too long ─────┐
    nothing is applied ─────────────┤
    the event loop is often late ───┼─► HealthJudge ─► Health (severity, reasons) ─► the core, and the other nodes
    the process is mostly paused ───┤
    the disk is almost full ────────┘

A leader can fail without dying: its process sends heartbeats, but its disk hangs. Every node therefore checks its own
health, and reports it with each heartbeat response. A leader transfers leadership to a follower that is healthier
(`raftkv.raft.leader`). It stays if all nodes are equally unhealthy, as with a shared disk, or almost as slow as it
(`peer_loads`).

A node is unhealthy as soon as it has one of these problems, and healthy again only after `recovery_s` without any, so
that leadership does not move back and forth.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import IntEnum

LAGS_WINDOW_S = 10.0
LAGS_MIN = 3
"""The event loop is too slow if at least this many ticks within `LAGS_WINDOW_S` are late."""
STARVED_STRAIN_MAX = 2.0
"""Limit of `HealthEvaluator.strain` for a process that is mostly paused. A lack of processor time does not become worse
by lasting, so a leader stays if its followers lack it, too.
"""


class Severity(IntEnum):
    """How unhealthy a node is. Leadership moves away from a node if another node with a lower severity can lead."""

    WELL = 0
    SLOW = 1
    """The event loop is too slow, or the process gets too little processor time."""
    STUCK = 2
    """A log write takes too long, or the apply thread makes no progress."""
    FULL = 3
    """The disk has almost no space for the log. The next write to the log might stop the node."""


@dataclass(frozen=True, slots=True)
class Health:
    severity: Severity = Severity.WELL
    reasons: tuple[str, ...] = ()
    """Descriptions of the problems for operators, worst problem first, with figures."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Watchdogs:
    """The thresholds of the health checks. 0 turns a check off."""

    fsync_s: float = 0.3
    """Maximum duration of a log write. A healthy disk under full load takes about 10 ms, and at most 100 ms."""
    apply_s: float = 0.5
    """Maximum time without progress while entries wait to be applied."""
    loop_s: float = 0.25
    """Delay at which a tick counts as late."""
    disk_free_bytes: int = 64 * 1024 * 1024
    """Minimum free disk space for the data directory, which is enough for a few segments of the log."""
    recovery_s: float = 10.0
    """A node counts as healthy again when it had no problem for this number of seconds."""


@dataclass(kw_only=True, slots=True)
class HealthSample:
    """Measurements at one moment."""

    log_write_s: float = 0.0
    """If a write to the log is in progress, the time that it has taken so far."""
    apply_wait_s: float = 0.0
    """Time, in seconds, in which no entry was applied although entries were waiting."""
    loop_lag_s: float = 0.0
    """Delay of the last tick."""
    starved_s: float = 0.0
    """For how long the process has been paused most of the time."""
    disk_free_bytes: int | None = None
    """Free space on the disk; None if unknown."""
    space_check_s: float = 0.0
    """Duration so far of the check of the free space, which can hang like a write; 0 if none is in progress."""


class HealthEvaluator:
    """Decides from measurements whether a node is healthy."""

    def __init__(self, watchdogs: Watchdogs) -> None:
        self._watchdogs = watchdogs
        self._late_ticks: deque[float] = deque()
        self._health = Health()
        self._sick_at = 0.0
        self.strain = 0.0
        """The longest stall in the last sample, as a multiple of its watchdog's limit."""
        self._strains: deque[tuple[float, float]] = deque()
        """Time and strain of each sample within `recovery_s` that no later sample has exceeded."""

    @property
    def recent_strain(self) -> float:
        """The highest strain within `recovery_s`."""
        return self._strains[0][1] if self._strains else 0.0

    @property
    def health(self) -> Health:
        return self._health

    def observe(self, measurements: HealthSample, now_s: float) -> Health:
        """Return the node's health after this sample. Call it regularly and after every late tick, with the time of a monotonic clock."""
        self._measure_strain(measurements, now_s)
        found = self._symptoms(measurements, now_s)
        if found:
            self._sick_at = now_s
            worst = max(severity for severity, _ in found)
            if worst >= self._health.severity:
                self._health = Health(worst, tuple(text for _, text in sorted(found, reverse=True)))
        elif self._health.severity and now_s - self._sick_at >= self._watchdogs.recovery_s:
            self._health = Health()
        return self._health

    def _measure_strain(self, measurements: HealthSample, now_s: float) -> None:
        limits, strains = self._watchdogs, self._strains
        write_s = max(measurements.log_write_s, measurements.space_check_s)
        stuck = max(_multiple(write_s, limits.fsync_s), _multiple(measurements.apply_wait_s, limits.apply_s))
        stuck = max(stuck, min(_multiple(measurements.starved_s, LAGS_MIN * limits.loop_s), STARVED_STRAIN_MAX))
        late = _multiple(measurements.loop_lag_s, limits.loop_s)
        self.strain = max(stuck, late)
        # A single pause of the process, however long, does not make a node unfit to lead.
        strain = max(stuck, min(late, 1.0))
        while strains and strains[-1][1] <= strain:
            strains.pop()
        strains.append((now_s, strain))
        while strains[0][0] < now_s - limits.recovery_s:
            strains.popleft()

    def _symptoms(self, measurements: HealthSample, now_s: float) -> list[tuple[Severity, str]]:
        limits = self._watchdogs
        found: list[tuple[Severity, str]] = []
        free = measurements.disk_free_bytes
        if free is not None and free < limits.disk_free_bytes:
            found.append((Severity.FULL, f"{free >> 20} MiB are free on the disk"))
        write_s = max(measurements.log_write_s, measurements.space_check_s)
        if 0 < limits.fsync_s < write_s:
            found.append((Severity.STUCK, f"the disk has not responded for {write_s:.2f} s"))
        if 0 < limits.apply_s < measurements.apply_wait_s:
            found.append((Severity.STUCK, f"nothing was applied for {measurements.apply_wait_s:.2f} s"))
        if 0 < LAGS_MIN * limits.loop_s < measurements.starved_s:
            found.append((Severity.SLOW, "the process is paused or gets no processor for most of the time"))
        if self._is_late(measurements.loop_lag_s, now_s):
            found.append((Severity.SLOW, f"the event loop was stalled {len(self._late_ticks)} times"))
        return found

    def _is_late(self, lag_s: float, now_s: float) -> bool:
        late = self._late_ticks
        if 0 < self._watchdogs.loop_s < lag_s:
            late.append(now_s)
        while late and late[0] < now_s - LAGS_WINDOW_S:
            late.popleft()
        return len(late) >= LAGS_MIN


def _multiple(duration_s: float, limit_s: float) -> float:
    return duration_s / limit_s if limit_s else 0.0
