"""Determines what an archive can restore, by checking the objects that the restores would read.

`raftkv backup status` and `verify` ask this module directly. `raftkv doctor`, the members' web page and the alerts get
its result for the latest state through the `Inspector` of the backup process.

`raftkv.backup.archive` defines timelines, segments, bases, stamps and `Span`. `Board` is the state that the threads of
the backup process share.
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
from raftkv.pb.backup_pb2 import Base, Stamp

READ_OBJECTS_MAX: Final = 200
READ_BYTES_MAX: Final = 32 << 20
"""`examine` reads the newest objects of a timeline up to these limits, and only lists the others."""
POLL_INTERVAL_S: Final = 30.0
"""Time between two inspections, for each request that one needs to list the log."""
NAMES_PER_REQUEST: Final = 1000


@dataclass(frozen=True)
class Health:
    """The states that an archive can restore.

    Attributes:
        spans: all timelines, as the archive describes them.
        restorable: the parts of the timelines that can be restored, each from a whole base to the next missing segment.
        problems: not empty if a state that was stored cannot be restored.
    """

    spans: Sequence[Span | Damage]
    restorable: Sequence[Span]
    problems: Sequence[str]


def examine(archive: Archive, progress: Progress) -> Health:
    """Return what an archive can restore. Raises BackupError."""
    while True:
        kept, spans = archive.first_kept(), archive.spans()
        found = [_examined(archive, span, progress) if isinstance(span, Span) else ([], [str(span)]) for span in spans]
        if archive.first_kept() == kept:  # Otherwise, a process has deleted objects meanwhile.
            break
    problems = [text for _, damage in found for text in damage]
    if not any(found[-1]):
        problems.append("the latest timeline has no base yet")
    return Health(spans, [part for parts, _ in found for part in parts], problems)


def _examined(archive: Archive, span: Span, progress: Progress) -> tuple[list[Span], list[str]]:
    """Return the parts of a span that can be restored, and its damage."""
    read = _bases_to_read(span)
    lacks = [_lacking_part(archive, span, base, progress, reads=base in read) for base in span.bases]
    bases = [base for base, lack in zip(span.bases, lacks, strict=True) if not lack]
    stop = span.segment_count + 1
    first, first_read = (min((base.segment for base in some), default=stop) for some in (bases, read))
    holes = _holes(archive, span, range(first, first_read), progress, reads=False)
    holes |= _holes(archive, span, range(max(first, first_read), stop), progress, reads=True)
    stops = [next((number for number in holes if number >= base.segment), stop) for base in bases]
    damage = list(dict.fromkeys(filter(None, (*map(holes.get, stops), *lacks, *span.damage))))
    ends = {number: _end_before(archive, span, number) for number in set(stops)}
    parts: list[Span] = []
    reached = -1
    for base, number in zip(bases, stops, strict=True):
        earlier = parts.pop().bases if base.stamp.index <= reached else ()
        index, stamp = ends[number]
        if number <= base.segment or stamp.index < base.stamp.index:
            stamp = base.stamp
        parts.append(replace(span, bases=(*earlier, base), stamp=stamp, damage=tuple(damage)))
        reached = max(index, base.stamp.index)
    return parts, damage


def _bases_to_read(span: Span) -> list[Base]:
    """Return as many of the newest bases as can be read quickly, together with the log after them."""
    bases, parts, size = [], 0, 0
    for base in reversed(span.bases):
        parts, size = parts + base.parts, size + base.size_bytes
        is_many = parts + span.segment_count - base.segment >= READ_OBJECTS_MAX
        if is_many or size + span.log_bytes - base.log_bytes >= READ_BYTES_MAX:
            break
        bases.append(base)
    return bases


def _end_before(archive: Archive, span: Span, number: int) -> tuple[int, Stamp]:
    """Return the last index and stamp before a segment; those of an empty log if they cannot be read."""
    if number > span.segment_count and span.stamp.index <= span.end.index:
        return span.end.index, span.stamp
    try:
        before = span.after(archive.segment(span.timeline, number - 1), number - 1)
    except Damage:
        return 0, Stamp()
    return before.end.index, before.stamp


def _lacking_part(archive: Archive, span: Span, base: Base, progress: Progress, *, reads: bool) -> str:
    """Describe the first part of a base that is missing or, with `reads`, damaged; empty if there is none."""
    names = [part_name(span.number, base, number) for number in range(base.parts)]
    listed = set(archive.place.names(part_name(span.number, base, 0).rpartition("/")[0]))
    suspects = names if reads else [name for name in names if name not in listed]
    sizes = in_parallel(lambda name: len(archive.content(name)), suspects, progress, "checking a base")
    return next((str(size) for size in sizes if isinstance(size, Damage)), "")


def _holes(archive: Archive, span: Span, numbers: range, progress: Progress, *, reads: bool) -> dict[int, str]:
    """Describe the segments that are missing or, with `reads`, damaged, by ascending number."""
    if not reads:
        missing = archive.unlisted(span.number, numbers, progress)
        return {number: f"the object {segment_name(span.number, number)} is missing" for number in missing}
    holes, end = {}, math.inf
    found = archive.segments(span.timeline, numbers, progress, "checking the log")
    for number, segment in zip(numbers, found, strict=True):
        if isinstance(segment, Damage):
            holes[number] = str(segment)
        elif segment.start.index > end:
            holes[number] = f"entries are missing before {segment_name(span.number, number)}"
        end = math.inf if isinstance(segment, Damage) else segment.end.index
    return holes


def _first_damage(archive: Archive, span: Span, base: Base, progress: Progress, *, reads: bool) -> str:
    """Describe why the end of a span cannot be restored from a base; empty if it can."""
    try:
        archive.base(span.timeline, base.number)
    except Damage as error:
        return str(error)
    if text := _lacking_part(archive, span, base, progress, reads=reads):
        return text
    holes = _holes(archive, span, range(base.segment, span.segment_count + 1), progress, reads=reads)
    return next(iter(holes.values()), "")


class Inspector:
    """Checks at intervals that the newest base and the later segments exist, and asks for a new base otherwise.

    The standby (the continuously restored database) has read them only once. Those of an earlier process are
    therefore also read again, at the start.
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
        text = _first_damage(archive, span, base, board.check_running, reads=reads)
        if text and (board.base is not base or archive.first_kept() > (span.number, base.number)):
            return  # The base was replaced meanwhile.
        if text and not board.needs_base:
            board.needs_base = board.needs_check = True
        board.set_problem("inspection", text and f"the latest state cannot be restored: {text}")
        self._has_begun, self._base_id = True, base.id
        self._due_at = time.monotonic() + POLL_INTERVAL_S * (
            1 + (span.segment_count - base.segment + 1) // NAMES_PER_REQUEST
        )
