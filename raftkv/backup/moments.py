"""Finds the positions in an archived log at which its timestamps (*stamps*) pass a time of day.

There is usually one such *crossing*. A clock that jumps ahead and back, or back and ahead, passes the time twice: once by
the jump, and once while it runs. The stamps on both sides are close together only in the second case, so that crossing is
the real one, whichever of the two clocks was wrong.

`raftkv.backup.archive` defines timelines, segments, packs, bases, stamps and `Span`.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from raftkv.backup.archive import Archive, Progress, Span, copy_of, pack_of, segments_in
from raftkv.backup.errors import Damage
from raftkv.backup.times import CLOCK_ERROR_MAX_S, is_future
from raftkv.pb.backup_pb2 import Segment, Stamp

IDLE_S: Final = 60.0
"""Interval between the segments of an idle cluster, which contain only stamps."""
NARROW_S: Final = 2 * IDLE_S
"""Neighbouring stamps that are further apart show a pause of the backup, or a jump of the clock."""
LACK_MAX_S: Final = 5.0
"""The state for a time may lack the writes of this many seconds before it, which allows for an election."""
AROUND: Final = 64
"""Number of segments that are read on each side of a crossing. Older archives do not record jumps of the clock."""


@dataclass(frozen=True)
class Crossing:
    """The last stamp before a time, and the next one, which is None at the end of the timeline.

    Attributes:
        damage: names an object that is missing between them.
        rival: an earlier stamp that is closer to the time, because the clock was set back after it. If the clock has then
            jumped over the time, the state can be any from there on.
    """

    before: Stamp
    after: Stamp | None
    damage: str = ""
    rival: Stamp | None = None

    @property
    def is_narrow(self) -> bool:
        """Whether the two stamps are so close that the clock has run between them, and not jumped."""
        return self.after is not None and self.after.end - self.before.begin <= NARROW_S

    def answers(self, moment: float) -> bool:
        """Whether the state at `before` is the state at this time."""
        if self.rival is not None and self.rival.revision != self.before.revision and not self.is_narrow:
            return False
        if self.after is not None and self.after.revision == self.before.revision and not is_future(self.after.begin):
            return True
        return not self.damage and moment - self.before.begin <= LACK_MAX_S


def is_set_back(previous: Stamp, stamp: Stamp, *, is_first: bool) -> bool:
    """Return whether a clock has gone back between two stamps. The first stamp of a segment can be from another process,
    whose segment overlaps the previous one.
    """
    return previous.begin - stamp.end > (NARROW_S if is_first else CLOCK_ERROR_MAX_S)


def has_set_back(previous: Stamp, segment: Segment) -> bool:
    pairs = enumerate(zip((previous, *segment.stamps), segment.stamps, strict=False))
    return any(is_set_back(one, later, is_first=not at) for at, (one, later) in pairs)


def crossings(archive: Archive, span: Span, moment: float, progress: Progress) -> list[Crossing]:
    """Return the crossings of a timeline that has a base: the narrow ones, or all if there is no narrow one."""
    first, last = span.bases[0].segment, span.segment_count
    steady = range(max(first, span.set_back_in + 1), last + 1)
    at = steady.start + bisect_left(steady, True, key=lambda number: _next_end(archive, span, number)[1] > moment)
    near = range(max(steady.start, at - AROUND), min(last, _next_end(archive, span, at)[0] + AROUND) + 1)
    # Each segment repeats the last stamp of the one before it, so a range of segments can be read on its own.
    ranges = [range(first, near.stop)] if near.start == steady.start else [range(first, steady.start), near]
    found = [one for numbers in ranges for one in _crossings_in(archive, span, numbers, moment, progress)]
    # A jump into the future counts for nothing if later stamps precede the time.
    found = [one for one in found[:-1] if not (one.after and is_future(one.after.begin))] + found[-1:]
    return [one for one in found if one.is_narrow] or found


def _next_end(archive: Archive, span: Span, number: int) -> tuple[int, float]:
    """Return the number and the last time of this segment, or else of a later one that can be read."""
    later = number
    while later <= span.segment_count:
        try:
            return later, archive.segment(span.timeline, later).stamps[-1].end
        except Damage:  # The search reports it if it is near the time. A long hole is usually a lost pack.
            later = later + 1 if later < number + AROUND else segments_in(pack_of(later)).stop
    return number, math.inf


def _crossings_in(
    archive: Archive, span: Span, numbers: range, moment: float, progress: Progress
) -> Iterator[Crossing]:
    base = span.bases[0]
    previous = base.stamp if numbers.start == base.segment else None
    damage, has_crossed, rival = "", False, span.timeline.stamp
    for segment in archive.segments(span.timeline, numbers, progress, "looking for the time"):
        if isinstance(segment, Damage):
            damage = damage or str(segment)
            continue
        for at, stamp in enumerate(segment.stamps):
            if stamp.index < (previous or base.stamp).index:
                continue
            if previous is not None and is_set_back(previous, stamp, is_first=not at):
                has_crossed = False
                rival = copy_of(previous) if rival.end < previous.end <= moment else rival
            elif previous is not None and previous.end <= moment < stamp.end and not has_crossed:
                # The clocks of two members differ a little, which must not count as a second crossing.
                has_crossed = True
                is_closer = is_set_back(rival, previous, is_first=False)
                yield Crossing(copy_of(previous), copy_of(stamp), damage, rival if is_closer else None)
            previous, damage = stamp, ""
    is_end = numbers.stop > span.segment_count
    if previous is not None and previous.end <= moment and not has_crossed and (is_end or damage):
        yield Crossing(copy_of(previous), None, damage)
