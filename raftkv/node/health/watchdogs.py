"""Measures whether the disk, the log's thread, the apply thread and the event loop work normally."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

from raftkv.node.health.health import Health, HealthJudge, HealthSample, Severity, Watchdogs
from raftkv.raft import Raft

LOOK_S = 1.0
"""Interval between checks of the free disk space."""


def free_bytes(path: Path) -> int:
    """Return how many bytes this process can still write to the file system that contains `path`. Raises OSError."""
    found = os.statvfs(path)
    return found.f_bavail * found.f_frsize


class DiskSpace:
    """Checks the free disk space on its own thread, because even this check can hang if the disk is broken.

    Args:
        path: any file or directory on the disk.
        look: returns the free space in bytes, or raises OSError.
    """

    def __init__(self, path: Path, *, look: Callable[[Path], int] = free_bytes) -> None:
        self._path = path
        self._look = look
        self._look_since: float | None = None
        self._is_closed = threading.Event()
        self.free_bytes: int | None = None
        """Free disk space at the last check, in bytes; None if unknown."""
        self._thread = threading.Thread(target=self._run, name="raftkv-space", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        """Stop the thread that checks the free disk space. The call does not wait until the thread has ended."""
        self._is_closed.set()

    def look_since(self) -> float | None:
        """If the free disk space is being checked, the start time of this check; otherwise None."""
        return self._look_since

    def _run(self) -> None:
        while not self._is_closed.is_set():
            self._look_since = time.monotonic()
            try:
                self.free_bytes = self._look(self._path)
            except OSError:
                self.free_bytes = None  # If the disk has failed, the log writer reports the error.
            self._look_since = None
            self._is_closed.wait(LOOK_S)


class HealthMonitor:
    """Measures this node's health at every tick.

    Args:
        clock: returns the time of a monotonic clock, in seconds. `log_write_since` and `space` must use the same clock.
        log_write_since: returns the start time of the log write in progress (`WalWriter.in_flight_since`).
        space: checks the free disk space, or None if the space is not checked.
    """

    def __init__(
        self,
        watchdogs: Watchdogs,
        *,
        clock: Callable[[], float],
        log_write_since: Callable[[], float | None],
        space: DiskSpace | None = None,
    ) -> None:
        self.judge = HealthJudge(watchdogs)
        self._clock = clock
        self._log_write_since = log_write_since
        self._space = space
        self._applied_index = 0
        self._applied_at = clock()

    @property
    def health(self) -> Health:
        """The result of the last health check of this node."""
        return self.judge.health

    @property
    def is_watching(self) -> bool:
        """Whether the health must be checked at every tick: during a log write, and while the node is unhealthy."""
        return self._log_write_since() is not None or self.health.severity is not Severity.WELL

    def look(self, raft: Raft, *, apply_queued_index: int, loop_lag_s: float) -> Health:
        """Measure and return this node's health.

        Args:
            raft: the Raft core, whose applied index is checked.
            apply_queued_index: index of the last entry that was passed to the state machine.
            loop_lag_s: how late the current tick is, in seconds.
        """
        now = self._clock()
        applied = raft.applied_index
        if applied >= apply_queued_index or applied != self._applied_index:
            self._applied_index, self._applied_at = applied, now
        space = self._space
        signs = HealthSample(
            log_write_s=_age(self._log_write_since(), now),
            apply_wait_s=now - self._applied_at,
            loop_lag_s=loop_lag_s,
            disk_free_bytes=space.free_bytes if space else None,
            space_look_s=_age(space.look_since(), now) if space else 0.0,
        )
        return self.judge.observe(signs, now)


def _age(since: float | None, now: float) -> float:
    return 0.0 if since is None else max(0.0, now - since)
