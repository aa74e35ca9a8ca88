"""Turns the standby (the continuously restored database) of a second site into the data directory of a new cluster.

This is a restore that begins with the local database instead of a snapshot, so it takes seconds.

`raftkv.backup.archive` defines timelines, segments, bases, stamps and `Span`. `raftkv.backup.work_directory` describes
the spool and the standby's *note*. `JumpOptions` has the options for the revision bump after a restore, and `Skips` the log
entries of `--skip-entry`.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from raftkv.backup.archive import Archive, Progress, Span
from raftkv.backup.errors import BackupError, Damage
from raftkv.backup.ownership import contradicts_spool, succeeds
from raftkv.backup.plan import span_for
from raftkv.backup.replay import LATEST, restored
from raftkv.backup.restore import Restored, make_cluster
from raftkv.backup.standby import Standby, note_on
from raftkv.backup.work_directory import WorkDirectory
from raftkv.config import ServerConfig
from raftkv.errors import CorruptionError
from raftkv.offline.restoring import check_free, new_data_dir
from raftkv.pb import backup_pb2
from raftkv.pb.backup_pb2 import Position, Stamp, Timeline
from raftkv.state.machine.jumps import JumpOptions
from raftkv.state.machine.skipping import Skips
from raftkv.storage.data_dir import FORMAT_FILE
from raftkv.system.disk import sync_directory

LOCK_S: Final = 60.0
PAUSE_S: Final = 0.02
TRUSTED_S: Final = 10.0
"""A standby that a state machine has closed this recently is not checked again. The new member checks it in any case."""


def take_over(
    archive: Archive | None,
    work: WorkDirectory,
    config: ServerConfig,
    fencing: JumpOptions,
    *,
    confirm: Callable[[Stamp], None],
    progress: Progress,
) -> Restored:
    """Create the data directory `config.data_dir` from the standby, the archive and the spool, and begin a timeline for
    the new cluster. An interrupted take-over can be repeated.

    `archive` is None if it cannot be reached. `confirm` gets the state that was reached, and raises to cancel the
    take-over. Until then, the standby only advances, as it does in the backup process.

    Raises:
        BackupError, StorageError
    """
    check_free(config.data_dir)
    fencing.check_clock()
    skips = Skips.parse(config.skip_entry)
    with _standby_of(work, progress, keeps_damaged=archive is None) as standby:
        if (note := standby.note) is not None and note.taken_to and Path(note.taken_to, FORMAT_FILE).exists():
            standby.remove()  # Its files are those of the new member.
            raise BackupError(f"this standby was already taken over to {note.taken_to}")
        try:
            spans = [] if archive is None else archive.spans()
            if archive is not None:
                work.check_archive(archive)
            if note is None or not note.taken_to:
                note = _catch_up(archive, spans, work, standby, skips, progress)
        except BackupError as error:
            if archive is None or standby.note is None:
                raise
            raise BackupError(f"{error}; to use only the standby, add --without-archive") from None
        confirm(note.stamp)
        note.taken_to = str(config.data_dir.absolute())
        work.write_note(note)
        with new_data_dir(config) as new:
            _link_or_copy(work.standby, new.state_path)
            cluster_id, revision = make_cluster(new, fencing, note.stamp.revision, spans)
        standby.remove()
    notes = list(note.notes)
    if why := _begin_timeline(archive, note, cluster_id):
        notes.append(f"before the new cluster can use this archive, run raftkv backup new-timeline ({why})")
    notes.append("to back up the new cluster, start raftkv backup run again, with its endpoints")
    return Restored(
        timeline=note.timeline.number, reached=note.stamp, cluster_id=cluster_id, revision=revision, notes=notes
    )


@contextmanager
def _standby_of(work: WorkDirectory, progress: Progress, *, keeps_damaged: bool) -> Iterator[Standby]:
    """Yield the standby, after the backup process has released it."""
    deadline = time.monotonic() + LOCK_S
    with ExitStack() as locks:
        for name in ("take-over", "standby"):
            while True:
                with ExitStack() as attempt:
                    if attempt.enter_context(work.locked(name)):
                        locks.push(attempt.pop_all())
                        break
                if time.monotonic() > deadline:
                    raise BackupError(f"another process uses the standby in {work.path}: stop it")
                progress("waiting for the backup process", 0, 1)
                time.sleep(PAUSE_S)
        standby = Standby(work, keeps_damaged=keeps_damaged)
        try:
            yield standby
        finally:
            standby.close(saves=False)


def _catch_up(
    archive: Archive | None,
    spans: Sequence[Span | Damage],
    work: WorkDirectory,
    standby: Standby,
    skips: Skips,
    progress: Progress,
) -> backup_pb2.Standby:
    """Apply everything that this site can reach to the standby, close it, and return its description."""
    if archive is not None:
        span = span_for(spans, LATEST)
        if (note := standby.note) is not None and note.timeline.number > span.number:
            raise BackupError(f"the standby has timeline {note.timeline.number}, of which {archive} has no base")
        if note is not None and not succeeds(span.timeline, note.timeline):
            raise BackupError(
                f"the standby is of the cluster {note.timeline.cluster_id:x}, but {archive} was given to another one "
                f"({span.timeline.cluster_id:x}), for which there is raftkv backup restore"
            )
        if note is not None and contradicts_spool(archive, work, note, progress):
            raise BackupError(f"{archive} has other writes than the standby's cluster: a copy of it has written there")
        if note is not None and not _is_trusted(note):
            with suppress(CorruptionError):  # The standby is removed then, and restored below.
                standby.open()
        note = standby.note
        if note is None or note.timeline.id != span.timeline.id or note.segment < span.bases[-1].segment:
            with restored(archive, span, LATEST, work.path / "next", progress, skips) as replay:
                note = note_on(replay, span.bases[-1].number)
            standby.replace(note)
        elif note.segment <= span.segment_count:
            standby.open(skips).follow(archive, span.segment_count, LATEST, progress)
    if (note := standby.note) is None:
        raise BackupError(f"{work.path} has no standby; allowed: the --work-dir of raftkv backup run, or the archive")
    for segment in work.spooled():
        is_new = segment.timeline_id == note.timeline.id and segment.end.index > note.stamp.index
        if is_new and (replay := standby.open(skips)).connects(segment):
            replay.apply(segment, LATEST, "the spool")
    if not _is_trusted(note):
        standby.open()
    standby.close()
    assert standby.note is not None, "closing keeps the standby"
    return standby.note


def _is_trusted(note: backup_pb2.Standby) -> bool:
    return note.is_closed and 0 <= time.time() - note.closed_at < TRUSTED_S


def _link_or_copy(source: Path, target: Path) -> None:
    """Give the files of a state a second name. Unlike a move, this keeps the standby until the take-over is complete."""

    def link(path: str, name: str) -> None:
        try:
            os.link(path, name)
        except OSError:  # The data directory is on another file system.
            shutil.copy2(path, name)
            with open(name, "rb") as file:
                os.fsync(file.fileno())

    shutil.copytree(source, target, copy_function=link, dirs_exist_ok=True)
    sync_directory(target)


def _begin_timeline(archive: Archive | None, note: backup_pb2.Standby, cluster_id: int) -> str:
    """Give the archive to the new cluster, which ends the backups of the old one. Returns why this has failed."""
    if archive is None:
        return "the archive was not used"
    timeline = Timeline(
        cluster_id=cluster_id,
        founder=note.timeline.founder,  # A random number from the first leader, which a restore keeps.
        start=Position(index=note.stamp.index),
        stamp=Stamp(begin=note.stamp.begin, end=time.time(), index=note.stamp.index, revision=note.stamp.revision),
        reason="a take-over",
        parent=note.timeline.number,
        parent_revision=note.stamp.revision,
    )
    try:
        archive.place.prepare()
        archive.begin_timeline(timeline, archive.timeline_numbers()[-1])
    except BackupError as error:
        return str(error)
    return ""
