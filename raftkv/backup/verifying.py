"""Reads and checks every object of an archive, and deletes the objects that have expired."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from raftkv.backup.archive import (
    Archive,
    Progress,
    Span,
    base_name,
    expired_name,
    in_parallel,
    part_name,
    segment_name,
    timeline_name,
)
from raftkv.backup.board import Board, Options, log
from raftkv.backup.errors import BackupError, Damage
from raftkv.pb.backup_pb2 import Base


@dataclass(frozen=True, order=True)
class Fault:
    """A damaged or missing object, with the numbers of its timeline and of the last base that might need it."""

    timeline: int
    base: int
    text: str


def verify(archive: Archive, spans: Sequence[Span | Damage], progress: Progress) -> list[Fault]:
    """Read all objects of the spans, which must be all timelines of the archive. Raises BackupError."""
    faults: dict[str, Fault] = {}
    for number, span in enumerate(spans, archive.first_kept()[0]):
        if isinstance(span, Damage):
            faults[str(span)] = Fault(number, 0, str(span))
            continue
        for base, text in _faults_of(archive, span, progress):
            faults.setdefault(text, Fault(span.number, base, text))
    return sorted(faults.values())


def _faults_of(archive: Archive, span: Span, progress: Progress) -> Iterator[tuple[int, str]]:
    parts = [(base, part_name(span.number, base, number)) for base in span.bases for number in range(base.parts)]
    sizes = in_parallel(lambda part: len(archive.content(part[1])), parts, progress, "checking the bases")
    for (base, _), size in zip(parts, sizes, strict=True):
        if isinstance(size, Damage):
            yield base.number, str(size)
    has_expired = span.bases and span.bases[0].number > 1
    numbers = range(max(1, span.bases[0].segment - 1) if has_expired else 1, span.segment_count + 1)
    end = None
    for number, segment in zip(
        numbers,
        in_parallel(partial(archive.segment, span.timeline), numbers, progress, "checking the log"),
        strict=True,
    ):
        if isinstance(segment, Damage):
            yield _base_before(span, number), str(segment)
        elif end is not None and segment.start.index > end:
            yield _base_before(span, number), f"entries are missing before {segment_name(span.number, number)}"
        end = None if isinstance(segment, Damage) else segment.end.index
    for text in span.damage:
        found = re.search(r"/bases/(\d+)", text)
        yield int(found[1]) if found else 0, text


def _base_before(span: Span, segment: int) -> int:
    return max((base.number for base in span.bases if base.segment <= segment), default=0)


def expire(
    archive: Archive, spans: Sequence[Span | Damage], faults: Sequence[Fault], before: float, progress: Progress
) -> None:
    """Delete what no restore to a time after `before` needs: everything that precedes the last base before that time.
    Nothing is deleted if this base or anything later has a fault.
    """
    readable = [span for span in spans if isinstance(span, Span)]
    candidates = [(span, base) for span in readable for base in span.bases if base.stamp.end <= before]
    if not candidates:
        return
    span, base = candidates[-1]
    first = (span.number, base.number)
    # An earlier timeline can have later writes, if its cluster kept running after a take-over.
    is_needed = any(earlier.number < span.number and earlier.stamp.end > before for earlier in readable)
    if is_needed or any((fault.timeline, fault.base) >= first for fault in faults):
        return
    if first > archive.first_kept():
        archive.write(expired_name(*first), b"")
        log.info("deleting everything before base %d of timeline %d", base.number, span.number)
    list(in_parallel(archive.place.delete, list(_expired_names(archive, span, base)), progress, "deleting"))


def _expired_names(archive: Archive, span: Span, base: Base) -> Iterator[str]:
    """Yield the objects before a base, including those that an interrupted deletion or upload has left."""
    for number in range(1, span.number):
        yield from archive.place.names(f"{number:06d}")
    # The segment before the base stays, because it might be the end of the timeline. The verification expects the
    # whole log of a timeline that still has its first base.
    limits = {
        "timelines": timeline_name(span.number),
        f"{span.number:06d}/bases": base_name(span.number, base.number),
        f"{span.number:06d}/parts": f"{span.number:06d}/parts/{base.number:08d}",
        f"{span.number:06d}/log": segment_name(span.number, base.segment - 1 if base.number > 1 else 1),
        "expired": expired_name(span.number, base.number),
    }
    for folder, limit in limits.items():
        for name in archive.place.names(folder):
            if name >= limit:
                break
            yield name


class Verifier:
    """Verifies the archive at intervals, and then deletes what has expired. It owns `board.verified_at`."""

    def __init__(self, archive: Archive, board: Board, options: Options) -> None:
        self._archive = archive
        self._board = board
        self._options = options

    def step(self) -> None:
        board, options = self._board, self._options
        if (confirmed := board.confirmed()) is None or board.restored is None:
            return
        span, contact = confirmed
        if not span.status.problems:  # After a restart, an earlier verification counts only if it has found nothing.
            board.verified_at = max(board.verified_at, span.status.verified_at)
        began = time.time()
        if 0 <= began - board.verified_at < options.verify_every_s or board.restored[0] != span.timeline.id:
            return
        kept = self._archive.first_kept()
        spans = self._archive.spans()
        faults = verify(self._archive, spans, board.check_running)
        if faults and self._archive.first_kept() != kept:
            return  # Another process has deleted objects meanwhile.
        board.verified_at = began
        others = f", and {len(faults) - 1} more objects: see raftkv backup verify" if len(faults) > 1 else ""
        board.set_problem("damage", faults[-1].text + others if faults else "")
        if (base := board.base_of(span)) and any(
            (one.timeline, one.base) >= (span.number, base.number) for one in faults
        ):
            board.needs_base = True
        if options.keep_s and not board.has_mismatch:
            before = min(began, contact.stamp.begin) - options.keep_s  # One of the two clocks might be wrong.
            try:
                expire(self._archive, spans, faults, before, board.check_running)
            except BackupError as error:  # Do not read the whole archive again before the next interval.
                board.set_problem("deleting", f"cannot delete old objects: {error}; with --keep 0, none are deleted")
            else:
                board.set_problem("deleting", "")
