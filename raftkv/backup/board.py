"""The settings of a backup process, and the state that its threads share.

`raftkv.backup.archive` defines timelines, segments, bases, stamps and `Span`. The *standby* is the local database that
is restored from the archive all the time, and a *take-over* turns it into a new cluster.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftkv.backup.archive import Span
from raftkv.errors import RaftkvError
from raftkv.pb.backup_pb2 import Base, Stamp, Status

log = logging.getLogger("raftkv.backup")

DAY_S: Final = 86_400.0
PROBLEM_CHARACTERS_MAX: Final = 600


@dataclass(frozen=True, kw_only=True)
class Options:
    """The flags of `raftkv backup run`. `keep_s` is 0 to delete nothing, and None for the archive's retention."""

    interval_s: float = 1.0
    keep_s: float | None = None
    base_every_s: float = DAY_S
    verify_every_s: float = DAY_S
    buffer_bytes: int = 1 << 30


class Contact(NamedTuple):
    """The last response of a member that continues the timeline with this ID."""

    timeline_id: int
    endpoint: str
    stamp: Stamp
    cluster_version: int


class Stopped(Exception):
    """Ends the work of a thread, because the process stops or a take-over needs the standby."""


@dataclass
class Board:
    """The state of a backup process. Each field is replaced as a whole, so that all threads can read it without a lock.

    Attributes:
        span: the timeline that is being written, up to the last segment that is stored, and whose end the cluster has
            confirmed. The standby follows it.
        gapped: the numbers of the last timelines of which this process knows that only gaps separate them. In
            a gap, the cluster has compacted entries before they were read.
        base: the newest base of a timeline.
        needs_base: set if the archive cannot be restored beyond some damage, until a new base is stored.
        needs_check: set if damage was found, until the next check of all objects.
        restored: the last stamp that the standby has reached, with the ID of its timeline.
        has_mismatch: whether a replay has differed from the cluster. Nothing is deleted then.
        problems: the current problem of each task.
        is_ending: set to store what the cluster has committed, and then to stop. A signal handler may set it.
        last_index: the end of the cluster's log at the first read after that; 0 until then.
        stopping: ends all threads. Nothing more is read from the cluster.
    """

    span: Span | None = None
    contact: Contact | None = None
    gapped: range = range(0)
    base: Base | None = None
    needs_base: bool = False
    needs_check: bool = False
    restored: tuple[int, Stamp] | None = None
    has_mismatch: bool = False
    verified_at: float = 0.0
    problems: dict[str, str] = field(default_factory=dict)
    is_ending: bool = False
    last_index: int = 0
    stopping: threading.Event = field(default_factory=threading.Event)
    bug: BaseException | None = None

    def confirmed(self) -> tuple[Span, Contact] | None:
        """Return the span and the contact, if the cluster has been found to continue this timeline."""
        span, contact = self.span, self.contact
        return (span, contact) if span and contact and contact.timeline_id == span.timeline.id else None

    def base_of(self, span: Span) -> Base | None:
        base = self.base
        return base if base is not None and base.timeline_id == span.timeline.id else None

    @property
    def has_last_writes(self) -> bool:
        """Whether the archive can restore everything that was committed when `is_ending` was set."""
        confirmed = self.confirmed()
        return bool(confirmed and self.base_of(confirmed[0]) and 0 < self.last_index <= confirmed[0].end.index)

    def overdue(self, options: Options, moment: float) -> str:
        """Return the work that was due at this time, and is not done yet; empty if there is none."""
        if (confirmed := self.confirmed()) is None or (base := self.base_of(confirmed[0])) is None:
            return ""
        span, contact = confirmed
        if self.needs_base or min(moment, contact.stamp.end) - base.stamp.end > options.base_every_s:
            return "a new snapshot"
        verified_at = self.verified_at or span.status.verified_at or span.timeline.stamp.end
        return "the check of all objects" if moment - verified_at > options.verify_every_s else ""

    def status(self, archive: str) -> Status:
        problems = sorted(set(self.problems.copy().values()) - {""})
        status = Status(archive=archive, reported_at=time.time(), problems=problems, verified_at=self.verified_at)
        if (confirmed := self.confirmed()) is None:
            return status
        span, contact = confirmed
        status.segment, status.contact_at = span.segment_count, contact.stamp.begin
        if (base := self.base_of(span)) is None:
            return status  # Segments without a base cannot be restored.
        status.base, status.is_damaged = base.number, self.needs_base
        if status.is_damaged:
            return status
        # While the cluster's log does not grow, an old stamp is as good as the newest one.
        stored = contact.stamp if contact.stamp.index <= span.end.index else span.stamp
        status.stored_at, status.stored_revision = stored.begin, stored.revision
        if (restored := self.restored) is not None and restored[0] == span.timeline.id:
            status.restored_at, status.restored_revision = restored[1].begin, restored[1].revision
        return status

    def set_problem(self, task: str, text: str) -> None:
        """Record and log the problem of a task; an empty text means that it works. The log record has both as fields."""
        text = text[:PROBLEM_CHARACTERS_MAX]
        fields = {"task": task, "problem": text}
        if text and text != self.problems.get(task):
            log.error("%s: %s", task, text, extra=fields)
        elif not text and self.problems.get(task):
            log.info("%s: works again", task, extra=fields)
        self.problems[task] = text

    def check_running(self, *_progress: object) -> None:
        """Raise Stopped if the process stops. This method can be used as a `Progress`."""
        if self.stopping.is_set():
            raise Stopped

    def start(self, task: str, work: Callable[[], None]) -> threading.Thread:
        """Run `work` on a thread. An exception other than Stopped is a bug, and stops the process."""

        def run() -> None:
            try:
                work()
            except Stopped:
                return
            except BaseException as error:
                self.bug = error
                self.stopping.set()

        thread = threading.Thread(target=run, name=task, daemon=True)
        thread.start()
        return thread

    def repeat(self, task: str, step: Callable[[], None], *, pause_s: float, retry_s: float) -> None:
        """Call `step` until the process stops. After each failure, the pause doubles, up to `retry_s`."""
        wait_s = 0.0
        while not self.stopping.wait(wait_s):
            try:
                step()
            except (RaftkvError, OSError) as error:
                self.set_problem(task, str(error))
                wait_s = min(retry_s, max(1.0, 2 * wait_s))
            else:
                if not self.stopping.is_set():  # Otherwise, the step might have given up.
                    self.set_problem(task, "")
                wait_s = pause_s
