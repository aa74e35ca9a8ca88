"""Applies the segments of a timeline to a restored base, up to a target, and compares the result with the stamps.

`raftkv.backup.archive` defines timelines, segments, bases (snapshots), stamps and `Span`. `Skips` are the log entries
of `--skip-entry`, which are treated as empty.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from raftkv.backup.archive import Archive, Progress, Span, segment_name
from raftkv.backup.bases import empty_directory, open_base
from raftkv.backup.errors import BackupError, Damage, Mismatch
from raftkv.backup.times import format_time, is_future
from raftkv.pb.backup_pb2 import Segment, Stamp, Timeline
from raftkv.raft.types import Entry
from raftkv.state.machine import StateMachine
from raftkv.state.machine.replay import replay_entries
from raftkv.state.machine.skipping import NO_SKIPS, Skips
from raftkv.wire import decode_entry


@dataclass(frozen=True, kw_only=True)
class Target:
    """The end of a replay: a revision, a log index, or none. `plan.py` turns a time into an index."""

    revision: int = 0
    index: int = 0
    time: float = math.inf

    def allows(self, stamp: Stamp) -> bool:
        """Whether the state at this stamp is not beyond the target."""
        is_beyond = 0 < self.revision < stamp.revision or 0 < self.index < stamp.index
        return not is_beyond and stamp.end <= self.time


LATEST = Target()


class Replay:
    """A state machine that follows a timeline.

    Attributes:
        segment: number of the next segment.
        complete_at: the state contains every write that was acknowledged before this time.
    """

    def __init__(self, machine: StateMachine, timeline: Timeline, *, segment: int, complete_at: float) -> None:
        self.machine = machine
        self.timeline = timeline
        self.segment = segment
        self.complete_at = 0.0 if is_future(complete_at) else complete_at
        self._skips = NO_SKIPS
        self._is_compared = True
        self._held: list[Entry] = []
        """The entries of the current segment that are not applied yet."""

    def skip(self, skips: Skips) -> None:
        """Treat these entries as empty. Raises ConfigError if the state has applied one of them."""
        self._skips = skips.for_state(self.machine.applied_index, self.machine.records.skipped)

    @property
    def reached(self) -> Stamp:
        return Stamp(begin=self.complete_at, index=self.machine.applied_index, revision=self.machine.revision)

    def follow(self, archive: Archive, last_segment: int, target: Target, progress: Progress) -> None:
        """Apply the archive's segments up to `last_segment` or to the target, whichever comes first.

        A damaged segment is skipped if the next one continues the log nevertheless.

        Raises:
            Damage, Mismatch: the message names the object, and the last revision that can be restored.
            BackupError, StorageError
        """
        if self._is_at(target):
            return
        numbers = range(self.segment, last_segment + 1)
        found = archive.segments(self.timeline, numbers, progress, "replaying the log")
        damage: Damage | None = None
        for number, segment in zip(numbers, found, strict=True):
            name = segment_name(self.timeline.number, number)
            if isinstance(segment, Damage):
                damage = damage or segment
                continue
            if not self.connects(segment):
                damage = damage or Damage(f"entries are missing before the object {name}")
                break
            damage = None
            if self.apply(segment, target, name):
                return
            self.segment = number + 1
        if damage is not None:
            raise Damage(
                f"{damage}; the last revision that can be reached is {self.machine.revision}, with all writes from "
                f"before {format_time(self.complete_at)}"
            )

    def connects(self, segment: Segment) -> bool:
        """Return whether a segment continues this replay without missing entries."""
        return segment.timeline_id == self.timeline.id and segment.start.index <= self._last_index

    def apply(self, segment: Segment, target: Target, name: str) -> bool:
        """Apply a segment that connects, and return whether the target is reached. `name` is for errors."""
        try:
            entries = [*map(decode_entry, segment.entries[self._last_index - segment.start.index :])]
        except ValueError as error:
            raise BackupError(f"the object {name} needs a newer raftkv: {error}") from None
        emptied = self._skips.emptied(entries)
        self._held += emptied
        # The cluster has applied an entry that is skipped only here, so its later revisions can be higher.
        self._is_compared = self._is_compared and emptied == entries
        machine = self.machine
        for stamp in segment.stamps:
            if self._apply_to(stamp.index, target):
                return True
            if self._is_compared and machine.applied_index == stamp.index and machine.revision != stamp.revision:
                raise Mismatch(
                    f"the replay of {name} has revision {machine.revision} at entry {stamp.index}, but the cluster had "
                    f"{stamp.revision}; the last match was at {format_time(self.complete_at)}"
                )
            if machine.applied_index == stamp.index and not is_future(stamp.begin):
                self.complete_at = stamp.begin  # Also if it is earlier: the clock was wrong before, or is wrong now.
        return self._apply_to(self._last_index, target)

    @property
    def _last_index(self) -> int:
        return self.machine.applied_index + len(self._held)

    def _apply_to(self, index: int, target: Target) -> bool:
        count = max(0, min(index, target.index or index) - self.machine.applied_index)
        entries, self._held = self._held[:count], self._held[count:]
        replay_entries(self.machine, entries, last_revision=target.revision)
        if self._is_at(target):
            self._held.clear()
            return True
        return False

    def _is_at(self, target: Target) -> bool:
        return 0 < target.revision <= self.machine.revision or 0 < target.index <= self.machine.applied_index


@contextmanager
def restored(
    archive: Archive, span: Span, target: Target, state: Path, progress: Progress, skips: Skips = NO_SKIPS
) -> Iterator[Replay]:
    """Restore a timeline up to a target in the directory `state`, which is emptied first. The state is committed and
    closed at the end of the context. If the best base is damaged, an older one is used. If the log is damaged, a base with
    exactly the target's revision is used.

    Raises:
        BackupError: the timeline does not contain the target, or is damaged.
        StorageError: the local disk failed.
    """
    assert target.time == math.inf or not span.bases, f"{target} was not planned"
    bases = [base for base in reversed(span.bases) if target.allows(base.stamp)]
    # A base with exactly the target's revision might have later changes of leases and users.
    bases.sort(key=lambda base: base.stamp.revision == target.revision)
    damage: list[str] = []
    hole: BackupError | None = None
    for base in bases:
        if hole is not None and base.stamp.revision != target.revision:
            continue  # An older base needs the same log.
        try:
            machine = open_base(archive, span.timeline, base, empty_directory(state), progress)
        except Damage as error:
            damage.append(str(error))
            continue
        try:
            replay = Replay(machine, span.timeline, segment=base.segment, complete_at=base.stamp.begin)
            replay.skip(skips)
            if (hole := _replay_to(target, replay, archive, span, progress)) is not None:
                continue
            yield replay
            machine.commit()
        finally:
            machine.close(commit=False)
        return
    if hole is not None:
        raise hole
    reasons = "; ".join([*damage, *span.damage][:3]) or "it begins later"
    raise BackupError(f"timeline {span.number} has no base for this restore, so no revision can be reached: {reasons}")


def _replay_to(target: Target, replay: Replay, archive: Archive, span: Span, progress: Progress) -> BackupError | None:
    """Replay the log, and return why it does not reach the target; None if it does."""
    try:
        replay.follow(archive, span.segment_count, target, progress)
    except Damage as error:
        later = next((base for base in span.bases if not target.allows(base.stamp)), None)
        return Damage(f"{error}. After the damage, a snapshot has revision {later.stamp.revision}") if later else error
    if replay.machine.revision < target.revision or replay.machine.applied_index < target.index:
        return BackupError(f"timeline {span.number} ends at revision {replay.machine.revision}")
    for before, after, _ in replay.machine.gaps.all:  # Revisions that were skipped, as after an earlier restore.
        if before < target.revision < after:
            return BackupError(f"timeline {span.number} jumps from revision {before} to {after}; allowed: one of them")
    return None
