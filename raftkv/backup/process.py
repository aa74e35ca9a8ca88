"""The process of `raftkv backup run`. Each of its tasks has a thread, and continues by itself after a failure.

The docstring of `raftkv.backup` describes the tasks, and defines shipping, bases, the spool and the standby. The
threads share their state in a `Board`.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from raftkv.backup import shipping
from raftkv.backup.archive import Archive, status_name
from raftkv.backup.bases import BaseKeeper
from raftkv.backup.board import Board, Options
from raftkv.backup.errors import BackupError
from raftkv.backup.health import Inspector
from raftkv.backup.merging import Merger
from raftkv.backup.retention import RetentionKeeper
from raftkv.backup.source import Source
from raftkv.backup.standby import StandbyKeeper
from raftkv.backup.verifying import Verifier
from raftkv.backup.work_directory import WorkDirectory
from raftkv.errors import RaftkvError, RequestError
from raftkv.net.caller import Caller
from raftkv.pb import paths
from raftkv.pb.backup_pb2 import Status
from raftkv.state.mvcc.lmdb_library import check_host

PAUSE_S: Final = 0.1
REPORT_S: Final = 2.0
REPORT_TIMEOUT_S: Final = 1.0
STATUS_S: Final = 60.0
"""Interval between two writes of the status object, unless something important has changed."""
END_S: Final = 10.0
"""Time for storing the last writes, and for work that is overdue, at an orderly end."""
END_FAILING_S: Final = 5.0
"""The same for a process that cannot read the cluster's log or open the archive."""
STOP_S: Final = 10.0
"""Time for the threads to stop after that. Entries that were not shipped stay in the spool for the next start."""


def run(archive: Archive, connect: Callable[[], Caller], work_path: Path, options: Options, board: Board) -> None:
    """Back up a cluster until `board.is_ending` or `board.stopping` is set. `connect` returns a new gRPC client.

    Raises:
        BackupError: another process uses the work directory.
        ConfigError: the work directory has other files.
    """
    check_host()
    work = WorkDirectory(work_path)
    with work.locked("run") as is_locked, connect() as reader, connect() as reporter:
        if not is_locked:
            raise BackupError(f"another backup process uses {work_path}; give each process its own --work-dir")
        shipper = shipping.Shipper(archive, source := Source(reader, keeps_reading=True), work, board, options)
        bases = BaseKeeper(archive, connect, work.path / "upload.db", board, options)
        status = StatusWriter(archive, board)

        def keep_standby() -> None:
            keeper = StandbyKeeper(archive, work, board)
            board.repeat("standby", keeper.step, pause_s=PAUSE_S, retry_s=10.0)
            keeper.close()

        def ship() -> None:
            board.repeat(shipping.TASK, shipper.run, pause_s=PAUSE_S, retry_s=2.0)
            with suppress(BackupError):  # The status object only repeats what was logged and sent to the members.
                status.step(is_forced=True)
            source.release()

        def report() -> None:
            def step() -> None:
                _report(reporter, board.status(str(archive)))

            board.repeat("reporting", step, pause_s=REPORT_S, retry_s=REPORT_S)
            if board.is_ending:  # The problems of a process end with it. What the archive lacks is still reported.
                last = board.status(str(archive))
                last.ClearField("problems")
                with suppress(RaftkvError):  # The steps have logged it.
                    _report(reporter, last)

        tasks: dict[str, tuple[Callable[[], None], float, float]] = {
            "bases": (bases.step, PAUSE_S, 60.0),
            "verifying": (Verifier(archive, board, options).step, 5 * PAUSE_S, 600.0),
            "inspecting": (Inspector(archive, board).step, PAUSE_S, 60.0),
            "merging": (Merger(archive, board, options).step, 5 * PAUSE_S, 60.0),
            "retention": (RetentionKeeper(archive, board, options).step, PAUSE_S, 60.0),
            "status": (status.step, PAUSE_S, STATUS_S),
        }
        threads = [
            board.start(shipping.TASK, ship),
            board.start("standby", keep_standby),
            board.start("reporting", report),
        ]
        threads += [
            board.start(task, partial(board.repeat, task, step, pause_s=pause_s, retry_s=retry_s))
            for task, (step, pause_s, retry_s) in tasks.items()
        ]
        try:
            _wait_for_end(board, options)
        finally:
            board.stopping.set()
            deadline = time.monotonic() + STOP_S
            for thread in threads:
                thread.join(max(0.0, deadline - time.monotonic()))
    if board.bug is not None:
        raise board.bug
    if board.is_ending and not board.has_last_writes:
        why = next(filter(None, map(board.problems.get, (shipping.TASK, "receiving", "bases"))), "it took too long")
        board.set_problem("stopping", f"the last writes might be missing from {archive}: {why}")


def _wait_for_end(board: Board, options: Options) -> None:
    """Wait until the process is asked to end, and then until the last writes are stored, or the time is up. Work that is
    overdue is finished, too, because the process of a short program has no other time for it.
    """
    while not board.is_ending:
        if board.stopping.wait(PAUSE_S):
            return
    began, asked_at = time.monotonic(), time.time()
    while not board.has_last_writes or board.overdue(options, asked_at):
        is_failing = board.problems.get("receiving" if board.contact else shipping.TASK)
        if time.monotonic() - began > (END_FAILING_S if is_failing else END_S) or board.stopping.wait(PAUSE_S):
            break
    if board.has_last_writes and (work := board.overdue(options, asked_at)):
        board.set_problem("ending", f"{work} is overdue, because the backup process has not run long enough for it")


def _report(caller: Caller, status: Status) -> None:
    """Send the status to every member, so that it outlives any one of them."""
    for endpoint in caller.reachable():
        with suppress(RequestError):  # A member that is down needs no report, and the receiver reports other errors.
            caller.ask(endpoint, paths.BACKUP_REPORT, status, REPORT_TIMEOUT_S)


class StatusWriter:
    """Writes the status to the archive, for `raftkv backup status`, and so that a missing last object is noticed."""

    def __init__(self, archive: Archive, board: Board) -> None:
        self._archive = archive
        self._board = board
        self._written_at = -math.inf
        self._summary: object = None
        self._lock = threading.Lock()
        """Keeps a slow write from replacing the last status, which another thread writes when the process stops."""

    def step(self, *, is_forced: bool = False) -> None:
        with self._lock:
            self._write(is_forced)

    def _write(self, is_forced: bool) -> None:
        span = self._board.span
        status = self._board.status(str(self._archive))
        if span is None or span is not self._board.span or not status.base:
            return
        summary = (span.number, status.base, bool(status.restored_at), status.verified_at, len(status.problems))
        if is_forced or summary != self._summary or time.monotonic() - self._written_at > STATUS_S:
            if not status.restored_at and not status.is_damaged:
                status.restored_at, status.restored_revision = span.status.restored_at, span.status.restored_revision
            self._archive.write(status_name(span.number), status, replaces=True)
            self._written_at, self._summary = time.monotonic(), summary
