"""The last reports of `raftkv backup run` to this member, for `raftkv doctor`, the web page and the metrics.

Each report is about one *archive*: the directory or S3 location of a backup. The reports are also saved beside the
flight record (the node's file of recent events), so that a restart does not end the alert about a dead backup.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from pathlib import Path
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.diagnosis.doctor.backups import AHEAD_MAX_S, RECENT_S
from raftkv.pb.backup_pb2 import Status, Statuses
from raftkv.storage.flight_file import DIRECTORY
from raftkv.system.disk import synced_draft

log = logging.getLogger("raftkv.server")

ARCHIVES_MAX: Final = 8
"""Number of archives whose status a member keeps. A further one replaces the oldest."""
SAVE_S: Final = 30.0
_TIMES: Final = ("reported_at", "stored_at", "restored_at")


class _Report(NamedTuple):
    status: Status
    offset_s: float
    """The time of day minus the monotonic clock, when the status arrived."""


class BackupReports:
    """The last report about each archive. Use this class only on the event loop."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / DIRECTORY / "backups"
        self._reports = {status.archive: _arrived(status) for status in self._load()}
        self._saved_at = -math.inf
        self._saved: list[tuple[str, bool]] = []
        self._content = b""
        self._is_queued = False
        self._writing = threading.Lock()

    def current(self) -> list[Status]:
        """Return the reports. An archive that has never worked counts only while its process runs, or if it is alone."""
        statuses = [_now(report) for report in self._reports.values()]
        counted = [one for one in statuses if _has_worked(one) or time.time() - one.reported_at < RECENT_S]
        return counted or statuses

    def add(self, status: Status) -> bool:
        """Store a report, and return whether its archive was known. `is_forgotten` removes an archive that is no longer
        used.
        """
        known = self._reports.pop(status.archive, None)
        if not status.is_forgotten:
            status.reported_at = time.time()
            self._reports[status.archive] = _arrived(status)
            if known is not None and not status.is_damaged:
                _merge(status, _now(known))
            if len(self._reports) > ARCHIVES_MAX:
                del self._reports[next(iter(self._reports))]
        self._save_if_due()
        return known is not None

    def _load(self) -> list[Status]:
        try:
            return list(Statuses.FromString(self._path.read_bytes()).statuses)
        except FileNotFoundError:
            return []
        except (OSError, DecodeError) as error:
            log.warning("cannot read the last reports about backups in %s: %s", self._path, error)
            return []

    def _save_if_due(self) -> None:
        statuses = [_now(report) for report in self._reports.values() if _has_worked(report.status)]
        summary = sorted((one.archive, one.is_damaged) for one in statuses)
        if summary == self._saved and time.monotonic() - self._saved_at < SAVE_S:
            return
        self._saved, self._saved_at = summary, time.monotonic()
        self._content = Statuses(statuses=statuses).SerializeToString()
        if not self._is_queued:  # While the disk hangs, one thread writes, and one waits.
            self._is_queued = True
            threading.Thread(target=self._write, name="backup-reports", daemon=True).start()

    def _write(self) -> None:
        draft = self._path.with_suffix(".tmp")
        with self._writing:
            self._is_queued = False
            try:
                draft.unlink(missing_ok=True)
                with synced_draft(draft, self._content, 0o600):
                    draft.replace(self._path)
            except OSError as error:
                log.warning("cannot save the reports about backups in %s: %s", self._path, error)


def _has_worked(status: Status) -> bool:
    return bool(status.stored_revision or status.is_damaged)


def _arrived(status: Status) -> _Report:
    """Remove the times that lie in the future, which would hide a backup that stops before they come."""
    for name in _TIMES:
        if getattr(status, name) > time.time() + AHEAD_MAX_S:
            setattr(status, name, 0.0)
    return _Report(status, time.time() - time.monotonic())


def _now(report: _Report) -> Status:
    """Return a copy of a status. If the clock was set back since it arrived, so are its times."""
    status = Status.FromString(report.status.SerializeToString())
    if (back_s := report.offset_s - (time.time() - time.monotonic())) > AHEAD_MAX_S:
        for name in _TIMES:
            setattr(status, name, max(0.0, getattr(status, name) - back_s))
    return status


def _merge(status: Status, earlier: Status) -> None:
    """A process that has just started, or a second one, might know less than an earlier report."""
    status.is_damaged = earlier.is_damaged and not status.stored_revision
    if (earlier.stored_at, earlier.stored_revision) > (status.stored_at, status.stored_revision):
        status.stored_at, status.stored_revision = earlier.stored_at, earlier.stored_revision
    if earlier.restored_at > status.restored_at:
        status.restored_at, status.restored_revision = earlier.restored_at, earlier.restored_revision
