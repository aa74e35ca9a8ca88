"""Reads and checks every object of an archive, which must precede each deletion.

`raftkv.backup.archive` defines timelines, segments, bases (snapshots) and `Span`. `Board` is the state that the threads
of the backup process share.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from raftkv.backup import retention
from raftkv.backup.archive import Archive, Progress, Span, in_parallel, part_name, segment_name
from raftkv.backup.board import Board, Options
from raftkv.backup.errors import BackupError, Damage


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
    try:
        retention.stored_in(archive)
    except Damage as error:
        faults[str(error)] = Fault(0, 0, str(error))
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
        archive.segments(span.timeline, numbers, progress, "checking the log"),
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
        span, began = confirmed[0], time.time()
        # After a restart, an earlier verification counts only if it has found nothing.
        if not board.verified_at and not span.status.problems and span.status.verified_at <= began:
            board.verified_at = span.status.verified_at
        is_due = board.needs_check or not 0 <= began - board.verified_at < options.verify_every_s
        if not is_due or board.restored[0] != span.timeline.id:
            return
        kept = self._archive.first_kept()
        spans = self._archive.spans()
        faults = verify(self._archive, spans, board.check_running)
        if faults and self._archive.first_kept() != kept:
            return  # Another process has deleted objects meanwhile.
        others = f", and {len(faults) - 1} more objects: see raftkv backup verify" if len(faults) > 1 else ""
        board.set_problem("damage", faults[-1].text + others if faults else "")
        if (base := board.base_of(span)) and any(
            (one.timeline, one.base) >= (span.number, base.number) for one in faults
        ):
            board.needs_base = True
        if not board.has_mismatch:
            damaged = max(((one.timeline, one.base) for one in faults), default=(0, 0))
            try:
                retention.expire(self._archive, spans, damaged, options, board.check_running)
            except BackupError as error:  # Do not read the whole archive again before the next interval.
                board.set_problem("deleting", f"cannot delete old objects: {error}; with --keep 0, none are deleted")
            else:
                board.set_problem("deleting", "")
        board.verified_at, board.needs_check = began, False
