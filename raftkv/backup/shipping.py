"""Copies the cluster's log to the archive: one thread receives entries into the spool, and another one ships them.

Entries are treated as bytes, so shipping continues even if this version of raftkv cannot apply them.

The *spool* is a queue on the local disk, and *shipping* is the upload. `raftkv.backup.archive` defines timelines,
segments, packs, stamps and `Span`. `raftkv.backup.board` defines the state that the threads share. A *gap* is a loss of
entries that the cluster has compacted before they were read.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from raftkv.backup import retention
from raftkv.backup.archive import Archive, Span, copy_of, pack_name, pack_of, segment_name, timeline_name
from raftkv.backup.board import Board, Contact, Options, log
from raftkv.backup.errors import BackupError, Damage, Unreadable
from raftkv.backup.moments import IDLE_S, has_set_back
from raftkv.backup.source import Gap, OtherHistory, Source, differ, position_in
from raftkv.backup.times import CLOCK_ERROR_MAX_S, format_time, is_future
from raftkv.backup.work_directory import Spool, WorkDirectory
from raftkv.pb.backup_pb2 import Position, ReadResponse, Segment, Stamp, Status, Timeline

TASK: Final = "shipping"
READS_PER_INTERVAL: Final = 5
READ_PAUSE_MAX_S: Final = 0.2
SEGMENT_BYTES: Final = 8 << 20
"""A segment of this size is shipped before its interval has ended."""
BUSY_BYTES: Final = 512 << 10
"""After a response of this size, the next read follows at once, so that the log is not compacted first."""
POLL_INTERVAL_S: Final = 10.0
"""Interval between checks that the timeline is still the latest one of the archive."""
RETRY_S: Final = 1.0


class Outdated(Exception):
    """The archive has changed, so that the timeline must be opened again."""


class Shipper:
    """Keeps the latest timeline of the archive up to date. It owns `board.span`, `contact` and `gapped`."""

    def __init__(self, archive: Archive, source: Source, work: WorkDirectory, board: Board, options: Options) -> None:
        self._archive = archive
        self._source = source
        self._work = work
        self._board = board
        self._options = options
        self._spool = Spool(work, options.buffer_bytes)
        self._polled_at = -math.inf
        self._stored: Span | None = None
        """Ahead of `board.span` if another process has stored entries that this one has not received yet."""

    def run(self) -> None:
        """Ship segments until the process stops, or until the timeline cannot be continued.

        Raises:
            BackupError, RequestError: the archive or the cluster cannot be used now.
        """
        self._board.contact = None
        if not self._wait_for_archive():
            return
        with self._receiving(self.open()) as (receiver, thread):
            while True:
                is_last = not thread.is_alive()
                try:
                    if not self.step(receiver, wait_s=0 if is_last else READ_PAUSE_MAX_S) and is_last:
                        return
                    self._board.set_problem(TASK, "")
                except Outdated:
                    return
                except (Damage, OtherHistory):
                    raise
                except BackupError as error:  # The receiver continues meanwhile.
                    self._board.set_problem(TASK, str(error))
                    if self._board.stopping.wait(RETRY_S):
                        return

    def open(self) -> Span:
        """Find or begin the timeline that the cluster continues. Raises like `run`."""
        span = self._stored = self._board.span = self._open()
        text, works = "writing timeline %d of %s, after revision %d", {"task": TASK, "problem": ""}
        log.info(text, span.number, self._archive, span.stamp.revision, extra=works)
        self._board.set_problem(TASK, "")
        self._polled_at = time.monotonic()
        return span

    def receiver_after(self, span: Span) -> Receiver:
        self._spool = Spool(self._work, self._options.buffer_bytes)
        return Receiver(self._source, self._work, self._spool, self._board, span, self._options.interval_s)

    def step(self, receiver: Receiver, *, wait_s: float) -> bool:
        """Ship the next segment of the spool. Returns False if none arrives in time.

        Raises:
            Outdated, BackupError
        """
        archive, span = self._archive, self._stored
        assert span is not None, "the shipper is not open"
        if time.monotonic() - self._polled_at > POLL_INTERVAL_S:
            # After a long pause, the next name might be free only because another process has deleted the segment.
            is_overtaken = archive.has(pack_name(span.number, pack_of(span.segment_count + 1)))
            if is_overtaken or archive.timeline(span.number).id != span.timeline.id:
                raise Outdated
            if archive.has(timeline_name(span.number + 1)):
                receiver.is_wanted = False  # The spool is still shipped, because it might fill a gap.
            self._polled_at = time.monotonic()
        if (segment := self._spool.first(wait_s)) is None:
            return False
        confirmed = self._board.span
        for stored in self._spans_while_shipping(span, segment):
            if stored.end.index <= segment.end.index:
                confirmed = stored
        self._stored, self._board.span = stored, confirmed
        receiver.expect(stored.end.index)
        self._spool.mark_shipped()
        return True

    def _wait_for_archive(self) -> bool:
        """While the archive cannot be used, continue the spool of an earlier run. Returns False if the process stops."""
        with ExitStack() as receiving:
            is_receiving = False
            while True:
                try:
                    self._archive.place.prepare()
                    self._work.check_archive(self._archive)
                except BackupError as error:
                    if not is_receiving:
                        if (end := self._end_of_spool()) is None:
                            raise
                        is_receiving = bool(receiving.enter_context(self._receiving(end)))
                    self._board.set_problem(TASK, str(error))
                    if self._board.stopping.wait(RETRY_S):
                        return False
                else:
                    return True

    def _end_of_spool(self) -> Span | None:
        """Return where the spool ends; None unless it belongs to the timeline in the standby database's description."""
        note, last = self._work.note(), deque(self._work.spooled(), maxlen=1)
        if note is None or not last or last[0].timeline_id != note.timeline.id:
            return None
        return Span(timeline=note.timeline, end=last[0].end, stamp=last[0].stamps[-1], status=Status())

    def _open(self) -> Span:
        """Return the timeline that the cluster continues. A new one is begun in an empty archive, and after a gap."""
        numbers = self._archive.timeline_numbers()
        if not numbers:
            present = self._source.present()
            retention.store_first(self._archive, self._options)
            return self._begin(present, 0, "the first backup")
        try:
            span = self._archive.span(numbers[-1])
        except Unreadable:
            raise
        except Damage as error:
            raise BackupError(f"{error}; continue with raftkv backup new-timeline") from None
        self._check_conditions(span.timeline)
        for segment in self._work.spooled():
            if segment.timeline_id == span.timeline.id and segment.start.index <= span.end.index:
                try:
                    span = self.ship(span, segment)
                except OtherHistory:
                    break  # The cluster's response gives the better explanation.
        try:
            self._source.read(span.timeline, span.end, span.stamp.revision)
        except Gap as gap:
            present = self._source.present()
            self._source.read(span.timeline, present.start, span.stamp.revision)  # Another member might have responded.
            log.warning("times from %s until now cannot be restored: %s", format_time(span.stamp.begin), gap)
            first = self._board.gapped.start if span.number in self._board.gapped else span.number
            span = self._begin(present, span.number, str(gap))
            self._board.gapped = range(first, span.number + 1)
        return span

    def _begin(self, timeline: Timeline, after: int, reason: str) -> Span:
        timeline.reason = reason
        timeline = self._archive.begin_timeline(timeline, after)
        self._check_conditions(timeline)
        return self._archive.span(timeline.number)

    def _check_conditions(self, timeline: Timeline) -> None:
        """Create an existing object again. If the server accepts this, the object keeps its content. The first of the
        two attempts puts back an object that was lost.
        """
        if all(self._archive.write(timeline_name(timeline.number), timeline) for _ in range(2)):
            raise BackupError(f"{self._archive} overwrites objects; allowed: a server that supports If-None-Match")

    def ship(self, span: Span, received: Segment) -> Span:
        """Store what the archive lacks of a segment, and return the span after it."""
        return deque(self._spans_while_shipping(span, received), maxlen=1)[0]

    def _spans_while_shipping(self, span: Span, received: Segment) -> Iterator[Span]:
        """Yield the span, and each longer one. Raises OtherHistory after one that ends with another entry."""
        yield span
        while (segment := _rest_of(received, span)) is not None:
            number = span.segment_count + 1
            if not self._archive.write(segment_name(span.number, number), segment):
                # The object is from another process, or from an earlier attempt whose outcome was unknown.
                segment = self._archive.segment(span.timeline, number)
            span = span.after(segment, number)
            yield span

    @contextmanager
    def _receiving(self, span: Span) -> Iterator[tuple[Receiver, threading.Thread]]:
        receiver = self.receiver_after(span)
        thread = self._board.start("receiving", receiver.run)
        try:
            yield receiver, thread
        finally:
            receiver.is_wanted = False
            thread.join()


def _rest_of(received: Segment, span: Span) -> Segment | None:
    """Return the part of a segment that follows the end of a span; None if it has nothing new.

    Raises:
        OtherHistory: the segment does not continue the span.
    """
    known = span.end.index - received.start.index
    if known > len(received.entries):
        return None
    if known < 0 or differ(position_in(received, span.end.index), span.end):
        raise OtherHistory(f"the archive has another entry {span.end.index}: a second cluster writes to it")
    entries, last = received.entries[known:], received.stamps[-1]
    is_corrected = is_future(span.stamp.begin) and not is_future(last.begin)
    if not entries and last.begin <= span.stamp.begin and not is_corrected:
        return None
    return Segment(
        timeline_id=received.timeline_id,
        start=span.end,
        end=received.end,
        stamps=received.stamps,
        log_bytes=span.log_bytes + sum(map(len, entries)),
        set_back_in=span.segment_count + 1 if has_set_back(span.stamp, received) else span.set_back_in,
        entries=entries,
    )


class Receiver:
    """Collects the entries after a span in segments, and adds one to the spool after each interval."""

    def __init__(
        self, source: Source, work: WorkDirectory, spool: Spool, board: Board, span: Span, interval_s: float
    ) -> None:
        self.is_wanted = True
        self._source = source
        self._work = work
        self._spool = spool
        self._board = board
        self._timeline = span.timeline
        self._interval_s = interval_s
        self._cut_at = -math.inf
        self._was_steady = True
        self._index_min = 0
        self._begin_segment(span.end, span.stamp)

    def expect(self, index: int) -> None:
        """Report that the archive has this entry. Reads are linearizable, so each later one must reach it."""
        self._index_min = index

    def run(self) -> None:
        """Receive until the process stops, or until the cluster does not continue the timeline."""
        pause_s = min(READ_PAUSE_MAX_S, self._interval_s / READS_PER_INTERVAL)
        while self.is_wanted and not self._board.stopping.is_set():
            began = time.monotonic()
            try:
                is_busy = self.step(early_s=pause_s / 2)
            except (Gap, OtherHistory):
                return  # The shipper decides what follows, because another process might have shipped further.
            except BackupError as error:
                self._board.set_problem("receiving", str(error))
                is_busy = False
            else:
                self._board.set_problem("receiving", "")
            self._board.stopping.wait(0 if is_busy else began + pause_s - time.monotonic())
        try:
            self._cut()
        except BackupError as error:
            self._board.set_problem("receiving", str(error))

    def step(self, *, early_s: float) -> bool:
        """Read once, and cut a segment if that is due. Returns whether the next read should follow at once."""
        if self._spool.is_full or self._bytes >= 2 * SEGMENT_BYTES:
            self._cut()
            raise BackupError("the buffer for the archive is full, so the cluster's log is not read")
        segment, asked_at, is_ending = self._segment, time.time(), self._board.is_ending
        index_min = self._index_min
        try:
            found = self._source.read(self._timeline, segment.end, segment.stamps[-1].revision)
        except BackupError:
            self._cut()  # These might be the last entries of a cluster that is gone.
            raise
        self._add(found)
        if found.stamp.index < index_min:
            self._cut()
            raise OtherHistory(f"the cluster lacks the entry {index_min} of the archive")
        self._work.mark_contact()
        if is_ending and not self._board.last_index:
            self._board.last_index = found.stamp.index
        ahead_s = max(found.stamp.begin - time.time(), asked_at - found.stamp.end)
        text = f"the clocks of this host and of {self._source.endpoint} differ by more than {CLOCK_ERROR_MAX_S:g} s"
        self._board.set_problem("clock", text if ahead_s > CLOCK_ERROR_MAX_S else "")
        interval_s = 0.0 if is_ending else self._interval_s
        due_s = interval_s - early_s if segment.entries else max(IDLE_S, interval_s)
        if self._bytes >= SEGMENT_BYTES or time.monotonic() - self._cut_at >= due_s:
            self._cut()
        return found.end.index < found.stamp.index or sum(map(len, found.entries)) >= BUSY_BYTES

    def _add(self, found: ReadResponse) -> None:
        segment, stamps = self._segment, self._segment.stamps
        if found.entries:
            segment.entries.extend(found.entries)
            segment.end.CopyFrom(found.end)
            self._bytes += sum(map(len, found.entries))
        if found.stamp.index == segment.end.index:
            is_steady = abs(found.stamp.begin - stamps[-1].end) <= CLOCK_ERROR_MAX_S
            if len(stamps) > 1 and stamps[-2].index == found.stamp.index and is_steady and self._was_steady:
                # Of the stamps at one index, only the first, the last and those around a clock change are useful.
                del stamps[-1]
            stamps.append(found.stamp)
            self._was_steady = is_steady
        stamp = copy_of(found.stamp)
        self._board.contact = Contact(self._timeline.id, self._source.endpoint, stamp, found.cluster_version)

    def _cut(self) -> None:
        """Add the current segment to the spool, unless it has nothing new, and begin the next one."""
        segment = self._segment
        if segment.entries or len(segment.stamps) > 1:
            self._spool.add(segment)
            self._cut_at = time.monotonic()
            self._begin_segment(segment.end, segment.stamps[-1])

    def _begin_segment(self, start: Position, stamp: Stamp) -> None:
        self._segment = Segment(timeline_id=self._timeline.id, start=start, end=start, stamps=[stamp])
        self._bytes = 0
