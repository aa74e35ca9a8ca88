"""Judges whether an archive can be restored, by looking for the objects that a restore of its latest state would read.

`raftkv backup status` and `verify` ask this module directly. The doctor, the page and the alerts get its verdict through
the `Inspector` of the backup process.
"""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from raftkv.backup.archive import Archive, Progress, Span, in_parallel, part_name, segment_name
from raftkv.backup.board import Board
from raftkv.backup.errors import Damage
from raftkv.pb.backup_pb2 import Base

READ_OBJECTS_MAX: Final = 200
READ_BYTES_MAX: Final = 32 << 20
"""`examine` reads the objects of a restore up to these limits. Beyond them, it only lists their names."""
LOOK_S: Final = 30.0
"""Time between two inspections, for each request that one needs to list the log."""
NAMES_PER_REQUEST: Final = 1000


@dataclass(frozen=True)
class Health:
    """What an archive can restore.

    Attributes:
        spans: all timelines, as the archive describes them.
        restorable: the timelines that have a whole base, without their broken bases, and up to the first missing segment.
        problems: not empty if the latest state cannot be restored.
    """

    spans: Sequence[Span | Damage]
    restorable: Sequence[Span]
    problems: Sequence[str]


def examine(archive: Archive, progress: Progress) -> Health:
    """Return what an archive can restore. Raises BackupError."""
    while True:
        kept, spans = archive.first_kept(), archive.spans()
        found = [_reachable(archive, span, progress) if isinstance(span, Span) else span for span in spans]
        if archive.first_kept() == kept:  # Otherwise, a process has deleted objects meanwhile.
            break
    problems = [text for span in found for text in (span.damage if isinstance(span, Span) else [str(span)])]
    restorable = [span for span in found if isinstance(span, Span) and span.bases]
    if isinstance(last := found[-1], Span) and not last.bases and not last.damage:
        problems.append("the latest timeline has no base yet")
    return Health(spans, restorable, problems)


def _reachable(archive: Archive, span: Span, progress: Progress) -> Span:
    """Return the part of a span that a restore can reach."""
    if not span.bases:
        return span
    newest = span.bases[-1]
    reads = (
        newest.parts + span.segment_count - newest.segment < READ_OBJECTS_MAX
        and newest.size_bytes + span.log_bytes - newest.log_bytes < READ_BYTES_MAX
    )
    lacks = [_lacking_part(archive, span, base, progress, reads=reads and base is newest) for base in span.bases]
    bases = tuple(base for base, lack in zip(span.bases, lacks, strict=True) if not lack)
    span = replace(span, bases=bases, damage=(*filter(None, lacks), *span.damage))
    if not bases or (hole := _first_hole(archive, span, bases[-1], progress, reads=reads and not lacks[-1])) is None:
        return span
    number, text = hole
    stamp = bases[-1].stamp
    for segment in archive.segments(span.timeline, range(max(number - 1, bases[-1].segment), number), progress, ""):
        if not isinstance(segment, Damage) and segment.stamps[-1].index >= stamp.index:
            stamp = segment.stamps[-1]
    return replace(span, stamp=stamp, damage=(text, *span.damage))


def _lacking_part(archive: Archive, span: Span, base: Base, progress: Progress, *, reads: bool) -> str:
    """Describe the first part of a base that is missing or, with `reads`, damaged; empty if there is none."""
    names = [part_name(span.number, base, number) for number in range(base.parts)]
    listed = set(archive.place.names(part_name(span.number, base, 0).rpartition("/")[0]))
    suspects = names if reads else [name for name in names if name not in listed]
    sizes = in_parallel(lambda name: len(archive.content(name)), suspects, progress, "checking a base")
    return next((str(size) for size in sizes if isinstance(size, Damage)), "")


def _first_hole(archive: Archive, span: Span, base: Base, progress: Progress, *, reads: bool) -> tuple[int, str] | None:
    """Return the first segment after a base that is missing or, with `reads`, damaged: its number, and what is wrong."""
    numbers = range(base.segment, span.segment_count + 1)
    if not reads:
        first = archive.first_unlisted(span.number, numbers)
        return None if first is None else (first, f"the object {segment_name(span.number, first)} is missing")
    found = zip(numbers, archive.segments(span.timeline, numbers, progress, "checking the log"), strict=True)
    return next(((number, str(segment)) for number, segment in found if isinstance(segment, Damage)), None)


class Inspector:
    """Looks for the newest base and the later segments at intervals, and asks for a new base if one is missing.

    The standby has read them only once. Those of an earlier process are therefore also read again, at the start.
    """

    def __init__(self, archive: Archive, board: Board) -> None:
        self._archive = archive
        self._board = board
        self._has_begun = False
        self._base_id = 0
        self._due_at = -math.inf

    def step(self) -> None:
        archive, board = self._archive, self._board
        if (span := board.span) is None or (base := board.base_of(span)) is None:
            return
        if base.id == self._base_id and time.monotonic() < self._due_at:
            return
        reads = base.id == self._base_id and board.needs_base if self._has_begun else base.number <= span.base_count
        text = _lacking_part(archive, span, base, board.check_running, reads=reads)
        if not text and (hole := _first_hole(archive, span, base, board.check_running, reads=reads)):
            text = hole[1]
        if text and (board.base is not base or archive.first_kept() > (span.number, base.number)):
            return  # The base was replaced meanwhile.
        if text and not board.needs_base:
            board.needs_base = board.needs_check = True
        board.set_problem("inspection", text and f"the latest state cannot be restored: {text}")
        self._has_begun, self._base_id = True, base.id
        self._due_at = time.monotonic() + LOOK_S * (1 + (span.segment_count - base.segment + 1) // NAMES_PER_REQUEST)
