"""Merges small segments into packs, so that a restore or a check of a day needs hundreds of requests, not 86,400.

A pack only adds a copy, and readers take whichever copy exists. The single segments are deleted later, after their pack
was read back, so a kill at any step loses nothing. Those after the newest base stay, because a writer that finds the name
of a segment free takes it for the end of the log.

`raftkv.backup.archive` defines timelines, segments, bases and `Span`. `Board` is the state that the threads of the
backup process share.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from itertools import groupby, takewhile
from typing import Final

from raftkv.backup import retention
from raftkv.backup.archive import Archive, Span, in_parallel, pack_name, pack_of, segment_name, segments_in
from raftkv.backup.board import Board, Options, log
from raftkv.backup.errors import BackupError, Damage
from raftkv.pb.backup_pb2 import Pack, Segment

PACK_BYTES_MAX: Final = 16 << 20
"""Segments with more entries stay single. The time to read them depends on their size, not on their number."""


@dataclass
class _Done:
    """How far a timeline is merged: the number of the next pack, and of the last segment that need not be deleted."""

    packs: set[int]
    next_pack: int
    last_segment: int = 0


class Merger:
    """Merges the segments of the earlier timelines once, and those of the current one as they are written."""

    def __init__(self, archive: Archive, board: Board, options: Options) -> None:
        self._archive = archive
        self._board = board
        self._options = options
        self._done: dict[int, _Done] = {}
        self._state: tuple[int, int, int] | None = None

    def step(self) -> None:
        if (confirmed := self._board.confirmed()) is None or (base := self._board.base_of(confirmed[0])) is None:
            return
        current = confirmed[0]
        state = (current.timeline.id, pack_of(current.segment_count + 1), base.number)
        if state == self._state:
            return
        is_known = self._state is not None and self._state[0] == current.timeline.id
        for span in [self._archive.span(current.number)] if is_known else self._archive.spans():
            if isinstance(span, Span) and span.bases:
                self._merge(span)
        self._state = state

    def _merge(self, span: Span) -> None:
        if (done := self._done.get(span.timeline.id)) is None:
            first = span.bases[0].segment if span.bases[0].number > 1 else 1
            done = self._done[span.timeline.id] = _Done(self._archive.listed_packs(span.number), pack_of(first))
        for number in range(done.next_pack, pack_of(span.segment_count + 1)):
            if number in done.packs or self._store_pack(span, number):
                done.packs.add(number)
            done.next_pack = number + 1
        try:
            self._delete_singles(span, done)
        except BackupError as error:  # They cost only space, and expire with their pack.
            log.warning("cannot delete segments that were merged: %s", error)

    def _store_pack(self, span: Span, number: int) -> bool:
        """Returns False if the segments are too large, or if one is damaged, which the verification reports."""
        pack, size = Pack(timeline_id=span.timeline.id), 0
        read = partial(self._archive.segment, span.timeline)
        numbers = segments_in(number)
        ends = list(in_parallel(read, (numbers[0], numbers[-1]), self._board.check_running))
        if isinstance(ends[0], Segment) and isinstance(ends[1], Segment):
            size = ends[1].log_bytes - ends[0].log_bytes + ends[0].ByteSize()
        if not 0 < size <= PACK_BYTES_MAX:
            return False
        for segment in in_parallel(read, numbers, self._board.check_running):
            if isinstance(segment, Damage):
                return False
            pack.segments.append(segment)
        self._archive.write(pack_name(span.number, number), pack)
        return True

    def _delete_singles(self, span: Span, done: _Done) -> None:
        # The segment before the base might be the end of the timeline.
        last = segments_in(max(0, pack_of(span.bases[-1].segment - 1))).start - 1
        if last <= done.last_segment or self._board.has_mismatch or not retention.deletes(self._archive, self._options):
            return
        listed = takewhile(lambda one: one <= last, self._archive.listed_segments(span.number, after=done.last_segment))
        for number, singles in groupby(list(listed), pack_of):
            if number in done.packs and self._is_intact(span, number):
                names = [segment_name(span.number, one) for one in singles]
                list(in_parallel(self._archive.place.delete, names, self._board.check_running))
        done.last_segment = last

    def _is_intact(self, span: Span, number: int) -> bool:
        try:
            return self._archive.pack(span.timeline, number) is not None
        except Damage as error:
            log.warning("%s, so its segments are kept", error)
            return False
