"""The objects of an archive: their names, how they are read and written, and what a timeline contains.

    timelines/000002                         Timeline
    000002/log/00000001/2345                 Segment number 12,345
    000002/packs/00000061                    Pack, with the segments 12,201 to 12,400
    000002/bases/00000007                    Base
    000002/parts/00000007-RANDOM/000000      a part of its snapshot
    000002/status                            Status, which is replaced
    expired/000002-00000005                  everything before this base may be missing
    retention                                Retention, which is replaced

Numbers begin at 1 and have no gaps, so the next object is found without a list, and a missing one is noticed.

A *timeline* is an unbroken stretch of one cluster's Raft log, stored in *segments* of about a second. A *base* is a
snapshot, and a *pack* is a merged copy of segments. A *stamp* gives the log index and the revision at a time of day.
proto/raftkv/pb/backup.proto defines these messages.
"""

from __future__ import annotations

import re
import secrets
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import wait
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby, islice
from pathlib import Path
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from raftkv.backup.envelope import read_keys, unwrap, wrap
from raftkv.backup.errors import BackupError, Damage, Missing, MissingKey, Undecryptable, Unreadable
from raftkv.backup.places import ArchiveStore, archive_store_at
from raftkv.pb.backup_pb2 import Base, Pack, Position, Segment, Stamp, Status, Timeline
from raftkv.system.daemon_call import DaemonCall

M = TypeVar("M", bound=Message)
K = TypeVar("K")
T = TypeVar("T")

Progress = Callable[[str, int, int], None]
"""Called often during long work with its description, the steps done and all steps. An exception ends the work."""

RETENTION: Final = "retention"
PARALLEL: Final = 8
PACK_SEGMENTS: Final = 200
"""Part of the format: a reader finds the pack of a segment without a list."""
TICK_S: Final = 0.1
"""Interval between two calls of a `Progress` while an object is awaited."""
DAMAGED_TAIL_MAX: Final = 100
"""Number of segments at the end of a timeline among which the last readable one is searched."""


def no_progress(_what: str, _done: int, _total: int) -> None:
    return None


def timeline_name(number: int) -> str:
    return f"timelines/{number:06d}"


def segment_name(timeline: int, number: int) -> str:
    return f"{timeline:06d}/log/{number // 10_000:08d}/{number % 10_000:04d}"


def pack_name(timeline: int, number: int) -> str:
    return f"{timeline:06d}/packs/{number:08d}"


def pack_of(segment: int) -> int:
    return (segment - 1) // PACK_SEGMENTS


def segments_in(pack: int) -> range:
    return range(pack * PACK_SEGMENTS + 1, (pack + 1) * PACK_SEGMENTS + 1)


def base_name(timeline: int, number: int) -> str:
    return f"{timeline:06d}/bases/{number:08d}"


def part_name(timeline: int, base: Base, number: int) -> str:
    return f"{timeline:06d}/parts/{base.number:08d}-{base.id:016x}/{number:06d}"


def status_name(timeline: int) -> str:
    return f"{timeline:06d}/status"


def expired_name(timeline: int, base: int) -> str:
    return f"expired/{timeline:06d}-{base:08d}"


@dataclass(frozen=True, kw_only=True)
class Span:
    """The extent of one timeline: its bases, and how far its log reaches.

    Attributes:
        bases: the readable bases that have not expired, oldest first.
        base_count, segment_count: the highest numbers that were used.
        end, stamp, log_bytes, set_back_in: of the last readable segment. After a gap, a base can be beyond the
            log, and `stamp` is then that of the base. `set_back_in` is the last segment in which a clock was set back.
        status: the last report of a backup process.
        damage: describes the objects that should have been read for this span, but are missing or damaged.
    """

    timeline: Timeline
    bases: tuple[Base, ...] = ()
    base_count: int = 0
    segment_count: int = 0
    end: Position
    stamp: Stamp
    log_bytes: int = 0
    set_back_in: int = 0
    status: Status
    damage: tuple[str, ...] = ()

    @property
    def number(self) -> int:
        return self.timeline.number

    @property
    def last_revision(self) -> int:
        """The highest revision that can be restored."""
        return self.stamp.revision

    def after(self, segment: Segment, number: int) -> Span:
        """Return the span that ends with this segment."""
        # Copy the fields, because a part of a message keeps the whole message in memory.
        end, stamp = copy_of(segment.end), copy_of(segment.stamps[-1])
        return replace(
            self,
            segment_count=number,
            end=end,
            stamp=stamp,
            log_bytes=segment.log_bytes,
            set_back_in=segment.set_back_in,
        )


class Archive:
    """Reads and writes the objects of an archive. Thread-safe.

    All methods raise BackupError if `place` (the directory or bucket) fails, and Damage if an object that they need is
    missing or altered.
    """

    def __init__(self, place: ArchiveStore, keys: Sequence[bytes] = (), *, compresses: bool = True) -> None:
        self.place = place
        self._keys = keys
        self._compresses = compresses

    @staticmethod
    def at(address: str, key_file: str = "") -> Archive:
        """Return the archive at an address, without accessing it. Raises ConfigError."""
        return Archive(archive_store_at(address), read_keys(Path(key_file)) if key_file else ())

    def __str__(self) -> str:
        return str(self.place)

    def close(self) -> None:
        self.place.close()

    def has(self, name: str) -> bool:
        try:
            return self.place.get(name) is not None
        except Unreadable:
            return "/" not in name or name in self.place.names(name.rpartition("/")[0])

    def content(self, name: str) -> bytes:
        data = self.place.get(name)
        if data is None:
            raise Missing(f"the object {name} is missing")
        try:
            return unwrap(name, data, self._keys)
        except MissingKey as error:
            raise Undecryptable(str(error)) from None

    def read(self, name: str, kind: type[M], timeline: Timeline | None = None) -> M:
        """Return the message in an object, which must belong to `timeline` if that is given."""
        try:
            message = kind.FromString(self.content(name))
        except DecodeError:
            raise Damage(f"the object {name} is not a {kind.__name__}") from None
        if timeline is not None and getattr(message, "timeline_id", None) != timeline.id:
            raise Damage(f"the object {name} belongs to another archive")
        return message

    def write(self, name: str, content: Message | bytes, *, replaces: bool = False) -> bool:
        """Store an object. Returns False if it exists, unless `replaces` is set."""
        data = content if isinstance(content, bytes) else content.SerializeToString()
        return self.place.put(name, wrap(name, data, self._keys, compresses=self._compresses), replaces=replaces)

    def renew(self, name: str) -> None:
        """Encrypt an object with the current key, if it has an older one."""
        try:
            Archive(self.place, self._keys[:1]).content(name)
        except MissingKey:
            self.write(name, self.content(name), replaces=True)

    def timeline(self, number: int, damage: list[str] | None = None) -> Timeline:
        """Return the description of a timeline. If its object is damaged, or its key was retired, the copy in a base is
        used. Damage is then added to `damage`.
        """
        try:
            return self.read(timeline_name(number), Timeline)
        except Damage as error:
            for base in sorted(self._numbers(f"{number:06d}/bases"), reverse=True):
                with suppress(Damage):
                    timeline = self.read(base_name(number, base), Base).timeline
                    if damage is not None and not isinstance(error, MissingKey):
                        damage.append(str(error))
                    return timeline
            raise

    def has_had(self, timeline: Timeline) -> bool:
        """Return whether this archive has a timeline, or has replaced it by later ones with the same origin."""
        numbers = self.timeline_numbers()
        has_expired = timeline.number < numbers.start
        for number in numbers if has_expired else [timeline.number]:
            try:
                ours = self.timeline(number)
            except Damage as error:
                if isinstance(error, Unreadable) and number == numbers[-1]:
                    raise
                continue
            if ours.id == timeline.id or (has_expired and origin_of(ours) == origin_of(timeline)):
                return True
        return False

    def segment(self, timeline: Timeline, number: int) -> Segment:
        """Return a segment from its own object, or else from its pack."""
        try:
            return self.read(segment_name(timeline.number, number), Segment, timeline)
        except Damage:
            if (pack := self.pack(timeline, pack_of(number))) is None:
                raise
        return pack.segments[(number - 1) % PACK_SEGMENTS]

    def pack(self, timeline: Timeline, number: int) -> Pack | None:
        """Return a pack; None if its segments were not merged."""
        try:
            return self.read(pack_name(timeline.number, number), Pack, timeline)
        except Missing:
            return None

    def segments(self, timeline: Timeline, numbers: range, progress: Progress, what: str) -> Iterator[Segment | Damage]:
        """Yield each of these segments, or why it cannot be read. Packs are preferred, except for a few segments."""
        if len(numbers) <= PARALLEL:
            yield from in_parallel(partial(self.segment, timeline), numbers, progress, what)
            return
        packs, done = range(pack_of(numbers[0]), pack_of(numbers[-1]) + 1), 0

        def tick(*_steps: object) -> None:
            progress(what, done, len(numbers))

        for number, pack in zip(packs, in_parallel(partial(self.pack, timeline), packs, tick), strict=True):
            wanted = [one for one in segments_in(number) if one in numbers]
            found: Iterator[Segment | Damage]
            if isinstance(pack, Pack):
                found = iter([pack.segments[(one - 1) % PACK_SEGMENTS] for one in wanted])
            else:
                found = in_parallel(partial(self.segment, timeline), wanted, tick)
            for segment in found:
                done += 1
                yield segment

    def listed_segments(self, timeline: int, *, after: int) -> Iterator[int]:
        """Yield the numbers of the later segments that have an object of their own, in ascending order."""
        return self._numbers(f"{timeline:06d}/log", after=segment_name(timeline, after))

    def listed_packs(self, timeline: int) -> set[int]:
        return set(self._numbers(f"{timeline:06d}/packs"))

    def unlisted(self, timeline: int, numbers: range, progress: Progress) -> list[int]:
        """Return those of these segments that do not exist, without reading any. Merged ones are not even listed."""
        if not numbers:
            return []
        packs = self.listed_packs(timeline)
        missing: list[int] = []
        for is_merged, group in groupby(range(pack_of(numbers[0]), pack_of(numbers[-1]) + 1), packs.__contains__):
            if is_merged:
                continue
            run = list(group)
            expected, stop = max(numbers.start, segments_in(run[0]).start), min(numbers.stop, segments_in(run[-1]).stop)
            for number in self.listed_segments(timeline, after=expected - 1):
                if number >= stop:
                    break
                progress("listing the log", number - numbers.start, len(numbers))
                missing += range(expected, number)
                expected = max(expected, number + 1)
            missing += range(expected, stop)
        packs = self.listed_packs(timeline) if missing else packs  # A process might have merged them meanwhile.
        return [number for number in missing if pack_of(number) not in packs]

    def base(self, timeline: Timeline, number: int) -> Base:
        return self.read(base_name(timeline.number, number), Base, timeline)

    def first_kept(self) -> tuple[int, int]:
        """Return the numbers of the timeline and of the base before which everything has expired."""
        found = (re.fullmatch(r"expired/(\d{6})-(\d{8})", name) for name in self.place.names("expired"))
        return max(((int(one[1]), int(one[2])) for one in found if one), default=(1, 1))

    def timeline_numbers(self) -> range:
        """Return the numbers of all timelines that should exist."""
        kept = self.first_kept()
        last = max((kept[0] if kept > (1, 1) else 0, *self._numbers("timelines")))
        while any(self.place.names(f"{last + 1:06d}/bases")):  # The description of the last timeline is missing.
            last += 1
        return range(kept[0], last + 1)

    def begin_timeline(self, timeline: Timeline, after: int) -> Timeline:
        """Store a new timeline that follows the one with the number `after`, and return it with its number and ID."""
        timeline = copy_of(timeline)
        timeline.number, timeline.id = after + 1, secrets.randbits(64) or 1
        name = timeline_name(timeline.number)
        if not self.write(name, timeline) and self.read(name, Timeline).id != timeline.id:
            raise BackupError(f"another process has begun timeline {timeline.number} at the same time")
        return timeline

    def span(self, number: int) -> Span:
        """Return the extent of a timeline, from its bases and its last segment."""
        damage: list[str] = []
        timeline = self.timeline(number, damage)
        status = Status()
        try:
            if self.has(status_name(number)):
                status = self.read(status_name(number), Status)
        except Damage as error:
            damage.append(str(error))
        base_count = max((status.base, *self._numbers(f"{number:06d}/bases")))
        kept_timeline, kept_base = self.first_kept()
        numbers = range(kept_base if kept_timeline == number else 1, base_count + 1)
        found = list(in_parallel(partial(self.base, timeline), numbers))
        bases = tuple(base for base in found if isinstance(base, Base))
        damage += [str(error) for error in found if isinstance(error, Damage)]
        known = max(status.segment, bases[-1].segment - 1 if bases else 0)
        count = max(self.listed_segments(number, after=known), default=known)
        span = Span(timeline=timeline, end=timeline.start, stamp=timeline.stamp, status=status)
        oldest = max(1, bases[0].segment - 1 if bases else 1, count - DAMAGED_TAIL_MAX)
        for last in range(count, oldest - 1, -1):
            try:
                span = span.after(self.segment(timeline, last), last)
                break
            except MissingKey:
                raise  # A process without the current key must not continue the timeline.
            except Damage as error:
                damage.append(str(error))
        # The order of the log decides, not the time, because a clock might have been set back.
        if bases and (bases[-1].stamp.index > span.stamp.index or (bases[-1].segment > count and not damage)):
            span = replace(span, stamp=bases[-1].stamp)
        return replace(span, bases=bases, base_count=base_count, segment_count=count, damage=tuple(damage))

    def spans(self) -> list[Span | Damage]:
        """Return the extent of each timeline, oldest first, or why it cannot be read. Raises if there is none."""
        numbers = self.timeline_numbers()
        if not numbers:
            raise BackupError(f"{self} contains no backup")
        spans = list(in_parallel(self.span, numbers))
        if isinstance(spans[-1], MissingKey) and not any(isinstance(span, Span) for span in spans):
            raise spans[-1]
        return spans

    def _numbers(self, folder: str, *, after: str = "") -> Iterator[int]:
        """Yield the numbers of the objects in a folder. Files of other programs are ignored."""
        for name in self.place.names(folder, after=after):
            if re.fullmatch(r"[0-9]+", digits := name.removeprefix(folder).replace("/", "")):
                yield int(digits)


def origin_of(timeline: Timeline) -> int:
    """Return the founder: a random number from the cluster's first leader, which a restore keeps. A cluster that is
    too old to have one is identified by its ID.
    """
    return timeline.founder or timeline.cluster_id


def copy_of(message: M) -> M:
    return type(message).FromString(message.SerializeToString())


def in_parallel(
    work: Callable[[K], T], keys: Sequence[K], progress: Progress = no_progress, what: str = ""
) -> Iterator[T | Damage]:
    """Yield `work(key)` for all keys in order, and work on the next `PARALLEL` keys meanwhile. Damage is yielded, and
    other exceptions are raised. `progress` is also called while the archive hangs, so that it can end the wait.
    """
    started = (DaemonCall(partial(work, key), name="archive").start() for key in keys)
    waiting = deque(islice(started, PARALLEL))
    for done in range(len(keys)):
        future = waiting.popleft()
        progress(what, done, len(keys))
        while not wait([future], TICK_S).done:
            progress(what, done, len(keys))
        waiting.extend(islice(started, 1))
        error = future.exception()
        yield error if isinstance(error, Damage) else future.result()
