"""Decides whether an archive or a standby may pass to another cluster. A live cluster keeps both, unless a person
confirms.

The standby is the continuously restored database, and its *note* describes it. The *spool* has the segments that await
their upload (`raftkv.backup.work_directory`). `raftkv.backup.archive` defines timelines, segments, stamps, `Span`, and
the *origin* that identifies a cluster across restores.
"""

from __future__ import annotations

import sys
import time
from functools import partial
from typing import Final

from raftkv.backup.archive import Archive, Progress, Span, in_parallel, origin_of
from raftkv.backup.errors import Damage
from raftkv.backup.plan import SILENT_MAX_S
from raftkv.backup.source import Gap, OtherHistory, Source, differ, position_in
from raftkv.backup.times import CLOCK_ERROR_MAX_S
from raftkv.backup.work_directory import WorkDirectory
from raftkv.errors import DeadlineExceeded, RequestError, Unavailable
from raftkv.net.caller import NoConnection
from raftkv.net.connect_reason import shows_server
from raftkv.pb.backup_pb2 import Standby, Timeline

POLL_INTERVAL_S: Final = 1.0
CONTACT_S: Final = 0.6
"""A backup process reads from a live cluster about three times within this time."""


def succeeds(later: Timeline, earlier: Timeline) -> bool:
    """Return whether a timeline is of the same cluster as an earlier one, or has taken over from it."""
    return origin_of(later) == origin_of(earlier) and (later.cluster_id == earlier.cluster_id or bool(later.parent))


def is_of_cluster(span: Span, source: Source) -> bool:
    """Return whether the cluster has the history of this timeline. Raises BackupError."""
    try:
        source.read(span.timeline, span.end, span.stamp.revision)
    except (Gap, OtherHistory) as error:
        return isinstance(error, Gap)
    return True


def contradicts_spool(archive: Archive, work: WorkDirectory, note: Standby, progress: Progress) -> bool:
    """Return whether an archive continues a standby with other entries than the standby's own cluster has sent."""
    spooled = (
        one for one in work.spooled() if one.timeline_id == note.timeline.id and one.end.index > note.stamp.index
    )
    numbers = range(note.segment, sys.maxsize)  # The first missing segment ends the comparison.
    stored = in_parallel(
        partial(archive.segment, note.timeline), numbers, lambda *_: progress("comparing the log", 0, 0)
    )
    ours = next(spooled, None)
    theirs = None if ours is None else next(stored, None)
    while ours is not None and theirs is not None and not isinstance(theirs, Damage):
        index = min(ours.end.index, theirs.end.index)
        overlaps = index >= max(ours.start.index, theirs.start.index)
        if overlaps and differ(position_in(ours, index), position_in(theirs, index)):
            return True
        if ours.end.index == index:
            ours = next(spooled, None)
        else:
            theirs = next(stored, None)
    return False


def last_seen_at(span: Span) -> float:
    """Return the last time at which the cluster of a timeline is known to have had a leader."""
    return max(span.stamp.begin, span.status.stored_at, span.status.contact_at)


def is_still_written(archive: Archive, span: Span, successor: Timeline, progress: Progress) -> bool:
    """Return whether a live cluster might write to a timeline. An idle one does so only once a minute.

    A restored cluster can be ready within that minute. For such a successor, this waits to see whether the old one is dead.
    """
    began = time.time()
    silent_s = max(0.0, began - max(last_seen_at(span), span.status.reported_at))
    if origin_of(successor) != origin_of(span.timeline):
        return silent_s < SILENT_MAX_S
    deadline = time.monotonic() + SILENT_MAX_S - silent_s
    while time.monotonic() < deadline:
        progress("waiting up to a minute to see whether another cluster writes to the archive", 0, 0)
        time.sleep(POLL_INTERVAL_S)
        now = archive.span(span.number)
        if now.segment_count > span.segment_count or last_seen_at(now) > max(began, last_seen_at(span)):
            return True
    return False


def sign_of_life(answer: object) -> str:
    """Describe how the result of a read from a member shows that its cluster might be alive; empty if it does not."""
    if not isinstance(answer, RequestError):
        return "has a leader"
    is_refused = isinstance(answer, NoConnection) and shows_server(answer.message)
    return f"answers ({answer.message})" if is_refused or not isinstance(answer, Unavailable | DeadlineExceeded) else ""


class ContactDetector:
    """Notices if the backup process of a work directory still reads from its cluster. That process has the right
    endpoints and certificates, which the operator's shell might lack.
    """

    def __init__(self, work: WorkDirectory) -> None:
        self._work = work
        self._contact_at = work.contact_at()
        is_recent = time.time() - self._contact_at < CLOCK_ERROR_MAX_S
        self._until = time.monotonic() + (CONTACT_S if is_recent else 0.0)

    def sign_of_life(self) -> str:
        """Describe that the process has read from the cluster since this watch was created; empty if it has not."""
        time.sleep(max(0.0, self._until - time.monotonic()))
        has_read = self._work.contact_at() != self._contact_at
        return f"has a leader, from which the backup process in {self._work.path} reads" if has_read else ""
