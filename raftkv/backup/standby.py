"""The standby: a local database that is restored from the archive all the time, and compared with the cluster.

It reads every object back from the archive, so it is always a real restore. Each stamp must have the revision that the
cluster had. For each new base, *old base + log* must equal *new base + log* in keys, leases and users. The standby then
continues from the new base.

It never passes `board.span`, because later objects might be from a copy of the cluster.

`raftkv.backup.archive` defines timelines, segments, bases (snapshots), stamps and `Span`. `Board` is the state that the
threads of the backup process share. A *take-over* turns the standby into a new cluster (`raftkv.backup.take_over`).
`Skips` are the log entries of `--skip-entry`.
"""

from __future__ import annotations

import time
from contextlib import ExitStack
from typing import Final

from raftkv.backup.archive import Archive, Span, segment_name
from raftkv.backup.bases import empty_directory, open_base
from raftkv.backup.board import Board, Stopped, log
from raftkv.backup.errors import BackupError, Damage, Mismatch
from raftkv.backup.replay import LATEST, Replay, Target
from raftkv.backup.restore import notes_on
from raftkv.backup.work_directory import WorkDirectory, remove_tree
from raftkv.errors import CorruptionError, StorageError
from raftkv.pb import backup_pb2, rpc_pb2
from raftkv.pb.backup_pb2 import Base
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import StateMachine
from raftkv.state.machine.skipping import NO_SKIPS, EntryError, Skips

BEHIND_SEGMENTS_MAX: Final = 3600
"""A standby that is further behind the newest base is replaced without a comparison."""
IDLE_WORK_S: Final = 0.1
"""Time for removing compacted records after each group of segments."""


class Standby:
    """The standby database in a work directory. The caller must hold the lock `standby`, and use only one thread.

    Args:
        keeps_damaged: do not remove a damaged database, because no archive can replace it.

    Attributes:
        note: describes the database; None if there is none.
    """

    def __init__(self, work: WorkDirectory, *, keeps_damaged: bool = False) -> None:
        self._work = work
        self._keeps_damaged = keeps_damaged
        self._replay: Replay | None = None
        self.note = work.note()

    def open(self, skips: Skips = NO_SKIPS) -> Replay:
        """Open the database, unless it is open. A damaged one is removed. Raises StorageError, or as `Replay.skip`."""
        note = self.note
        assert note is not None, "there is no standby"
        if self._replay is None:
            note.is_closed = False
            self._work.write_note(note)
            try:
                machine = StateMachine.open(self._work.standby)
            except StorageError as error:
                if (isinstance(error, CorruptionError) and not self._keeps_damaged) or not self._work.standby.exists():
                    self.remove()
                raise
            self._replay = Replay(machine, note.timeline, segment=note.segment, complete_at=note.stamp.begin)
        if skips.names:
            self._replay.skip(skips)
        return self._replay

    def save(self) -> None:
        """Commit the open database, and then describe it."""
        if (replay := self._replay) is not None and self.note is not None:
            replay.machine.commit()
            self.note = note_on(replay, self.note.base)
            self._work.write_note(self.note)

    def close(self, *, saves: bool = True) -> None:
        """Close the database, if it is open. After an error of its state machine, `saves` must be False."""
        if (replay := self._replay) is None:
            return
        try:
            if saves:
                self.save()
        finally:
            self._replay = None
            replay.machine.close(commit=False)
        if saves and self.note is not None:
            self.note.is_closed, self.note.closed_at = True, time.time()
            self._work.write_note(self.note)

    def remove(self) -> None:
        self.close(saves=False)
        self.note = None
        self._work.remove_standby()

    def replace(self, note: backup_pb2.Standby) -> None:
        """Replace the database by the closed one in the directory `next`."""
        self.remove()
        (self._work.path / "next").rename(self._work.standby)
        note.is_closed, note.closed_at = True, time.time()
        self._work.write_note(note)
        self.note = note


def note_on(replay: Replay, base: int) -> backup_pb2.Standby:
    return backup_pb2.Standby(
        timeline=replay.timeline,
        base=base,
        segment=replay.segment,
        stamp=replay.reached,
        notes=notes_on(replay.machine),
    )


class StandbyKeeper:
    """Keeps the standby at the end of the archive, and gives it up during a take-over. It owns `board.restored`."""

    def __init__(self, archive: Archive, work: WorkDirectory, board: Board) -> None:
        self._archive = archive
        self._work = work
        self._board = board
        self._standby: Standby | None = None
        self._lock = ExitStack()
        self._damaged: tuple[int, Damage] | None = None
        """The ID of a base that cannot be restored, with the reason."""
        self._released_timeline = 0
        """The ID of the standby's timeline when the standby was last given up."""

    def step(self) -> None:
        try:
            self._check_wanted()
            if self._standby is None:
                if not self._lock.enter_context(self._work.locked("standby")):
                    raise Stopped
                self._standby = Standby(self._work)
            if (span := self._board.span) is not None:
                self._update(self._standby, span)
        except Stopped:
            if self._standby is not None and self._standby.note is not None:
                self._released_timeline = self._standby.note.timeline.id
            self.close()
        except StorageError:
            self.close(saves=False)
            raise

    def close(self, *, saves: bool = True) -> None:
        standby, self._standby = self._standby, None
        with self._lock:
            if standby is not None:
                standby.close(saves=saves)

    def _check_wanted(self, *_progress: object) -> None:
        self._board.check_running()
        with self._work.locked("take-over") as is_free:
            if not is_free:
                raise Stopped

    def _update(self, standby: Standby, span: Span) -> None:
        note, base = standby.note, self._board.base_of(span)
        if note is not None and note.taken_to:
            raise BackupError(f"the take-over to {note.taken_to} was interrupted: repeat it")
        if note is None and self._released_timeline == span.timeline.id:
            # A new standby of the old cluster would only slow down the start of the new one.
            raise BackupError("the standby was taken over: start this process again, with the new endpoints")
        self._released_timeline = 0
        if base is not None and base.stamp.index > span.end.index:
            base = None
        is_current = note is not None and note.timeline.id == span.timeline.id
        is_new = base is not None and not (is_current and note is not None and note.base >= base.number)
        has_failed = base is not None and self._damaged is not None and self._damaged[0] == base.id
        switches = is_new and not has_failed
        is_far = (
            switches and note is not None and base is not None and base.segment - note.segment > BEHIND_SEGMENTS_MAX
        )
        old = None
        if is_current and not is_far:
            try:
                old = self._follow(standby, span)
            except (Damage, Mismatch, EntryError) as error:
                if isinstance(error, EntryError):  # The cluster has applied the entry, so its next base contains it.
                    standby.close(saves=False)
                if isinstance(error, Mismatch):
                    self._note_mismatch(str(error))
                if not switches:
                    self._board.needs_base = True
                    raise
        if switches and base is not None:
            self._switch(standby, span, base, old)
        elif is_new and self._damaged is not None:
            raise Damage(str(self._damaged[1]))

    def _follow(self, standby: Standby, span: Span) -> Replay:
        replay = standby.open()
        if replay.segment <= span.segment_count:
            replay.follow(self._archive, span.segment_count, LATEST, self._check_wanted)
            standby.save()
        self._board.restored = (span.timeline.id, replay.reached)
        deadline = time.monotonic() + IDLE_WORK_S
        while replay.machine.upkeep.do_some() and time.monotonic() < deadline:
            if replay.machine.commit_due():
                replay.machine.commit()
        return replay

    def _switch(self, standby: Standby, span: Span, base: Base, old: Replay | None) -> None:
        """Restore a new base, compare it with the old standby if there is one, and make it the standby."""
        if old is not None and old.machine.applied_index < base.stamp.index:
            return  # The span is older than the base.
        self._work.check_archive(self._archive)
        state = self._work.path / "next"
        try:
            try:
                machine = open_base(self._archive, span.timeline, base, empty_directory(state), self._check_wanted)
            except Damage as error:
                self._damaged, self._board.needs_base = (base.id, error), True
                raise
            try:
                new = Replay(machine, span.timeline, segment=base.segment, complete_at=base.stamp.begin)
                if old is not None:
                    self._compare(old, new, span, base)
                machine.commit()
                note = note_on(new, base.number)
            finally:
                machine.close(commit=False)
            standby.replace(note)
        finally:
            remove_tree(state)
        log.info("restored snapshot %d of timeline %d to the standby", base.number, span.number)

    def _compare(self, old: Replay, new: Replay, span: Span, base: Base) -> None:
        new.follow(self._archive, span.segment_count, Target(index=old.machine.applied_index), self._check_wanted)
        new.complete_at = old.complete_at
        ours, theirs = _contents(old.machine), _contents(new.machine)
        if different := [name for name in ours if ours[name] != theirs[name]]:
            last = segment_name(span.number, span.segment_count)
            self._note_mismatch(f"base {base.number} and the log up to {last} differ in {' and '.join(different)}")

    def _note_mismatch(self, text: str) -> None:
        self._board.has_mismatch = True
        self._board.set_problem("comparison", f"{text}. Nothing is deleted until the backup process is restarted")


def _contents(machine: StateMachine) -> dict[str, object]:
    """Return what is compared. `THE_NODE` reads with the node's own identity, which needs no permission."""
    requests = (rpc_pb2.LeaseTimeToLiveRequest(ID=one.ID, keys=True) for one in machine.leases.list(THE_NODE).leases)
    return {
        "keys": machine.hash_kv(),
        "leases": [machine.leases.time_to_live(request, THE_NODE).SerializeToString() for request in requests],
        "users": machine.records.users,
    }
