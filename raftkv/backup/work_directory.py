"""The local files of a backup process.

    run.lock         locked by the process, and touched after each read from the cluster
    spool/N          segments that were received, and that the archive might not have yet
    standby/         a database that was restored from the archive
    standby.note     describes this database; without the note, the database is incomplete
    standby.lock     locked by the process while it uses the database, or by a take-over
    take-over.lock   locked by a take-over, which makes the process release `standby.lock`
    next/, *.db      a snapshot while it is downloaded and compared

A *segment* has about a second of the Raft log, and is *shipped* when the archive has it. A *take-over* turns the
standby into a new cluster. Nothing here is encrypted, like the data directory of a member.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from raftkv.backup.archive import Archive
from raftkv.backup.errors import BackupError, Damage, Unreadable
from raftkv.backup.places import DRAFTS, Directory
from raftkv.errors import ConfigError
from raftkv.pb.backup_pb2 import Segment, Standby
from raftkv.system.disk import sync_directory

NOTE: Final = "standby.note"
SHIPPED_KEPT: Final = 30
"""Shipped segments stay for a while, so that a take-over without the archive can connect the standby to the spool."""
_OURS: Final = frozenset(
    {"run.lock", "standby.lock", "take-over.lock", "spool", "standby", "next", "next.db", "upload.db", NOTE, DRAFTS}
)


class WorkDirectory:
    """The work directory at `path`, which is created if necessary. Raises ConfigError if it has other files."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self.standby = self.path / "standby"
        # The thread that reads the log has no time for compression.
        self.files = Archive(Directory(self.path), compresses=False)
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        if foreign := sorted(set(os.listdir(self.path)) - _OURS - {"lost+found"}):
            raise ConfigError(f"{path} holds {foreign[0]}; allowed: a work directory of a backup, or an empty one")
        self.files.place.prepare()

    @contextmanager
    def locked(self, name: str) -> Iterator[bool]:
        """Lock the file `name.lock` without waiting. Yields False if it is locked already."""
        with (self.path / f"{name}.lock").open("ab") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                is_locked = True
            except BlockingIOError:
                is_locked = False
            yield is_locked

    def mark_contact(self) -> None:
        """Show to a take-over that the cluster has a leader."""
        with suppress(OSError):  # The spool reports a failing disk, and the take-over also asks the members itself.
            os.utime(self.path / "run.lock")

    def contact_at(self) -> float:
        """Return the time of the last `mark_contact`; 0 if no process has run here."""
        try:
            return (self.path / "run.lock").stat().st_mtime
        except FileNotFoundError:
            return 0.0

    def note(self) -> Standby | None:
        """Return the description of the standby database; None if there is no such database."""
        try:
            return self.files.read(NOTE, Standby)
        except Unreadable as error:  # The standby might be intact, and must not be replaced.
            raise BackupError(f"{self.path}: {error}") from None
        except Damage:
            return None

    def check_archive(self, archive: Archive) -> None:
        """Raise BackupError if the standby is from another archive, because it might be the last copy of its cluster."""
        if (note := self.note()) is not None and not archive.has_had(note.timeline):
            raise BackupError(
                f"the standby in {self.path} is not from {archive}, and might be the last copy of its cluster; allowed: "
                "its own archive (is it mounted?), or an empty work directory"
            )

    def write_note(self, note: Standby) -> None:
        self.files.write(NOTE, note, replaces=True)

    def remove_standby(self) -> None:
        self.files.place.delete(NOTE)
        sync_directory(self.path)
        remove_tree(self.standby)

    def spooled(self) -> Iterator[Segment]:
        """Yield the readable segments in the spool, oldest first."""
        for name in self.files.place.names("spool"):
            with suppress(Damage):  # The process has deleted it meanwhile. A replay notices if it was needed.
                yield self.files.read(name, Segment)


class Spool:
    """A queue of segments on the local disk, between the thread that receives them and the one that ships them.

    Segments from an earlier run count as shipped. When the queue is full, the receiver pauses.
    """

    def __init__(self, work: WorkDirectory, bytes_max: int) -> None:
        self._files = work.files
        self._bytes_max = bytes_max
        self._shipped = deque(self._files.place.names("spool"))
        self._number = int(self._shipped[-1].removeprefix("spool/")) if self._shipped else 0
        self._waiting: deque[tuple[str, int]] = deque()
        self._bytes = 0
        self._changed = threading.Condition()

    @property
    def is_full(self) -> bool:
        return self._bytes >= self._bytes_max

    def add(self, segment: Segment) -> None:
        self._number += 1
        name, content = f"spool/{self._number:016d}", segment.SerializeToString()
        self._files.write(name, content, replaces=True)
        with self._changed:
            self._waiting.append((name, len(content)))
            self._bytes += len(content)
            self._changed.notify()

    def first(self, timeout_s: float) -> Segment | None:
        """Return the oldest segment that was not shipped; None if none arrives in time."""
        with self._changed:
            if not self._changed.wait_for(lambda: self._waiting, timeout_s):
                return None
        return self._files.read(self._waiting[0][0], Segment)

    def mark_shipped(self) -> None:
        """Remove the oldest segment from the queue."""
        with self._changed:
            name, size = self._waiting.popleft()
            self._bytes -= size
        self._shipped.append(name)
        while len(self._shipped) > SHIPPED_KEPT:
            self._files.place.delete(self._shipped.popleft())


def remove_tree(path: Path) -> None:
    with suppress(FileNotFoundError):
        shutil.rmtree(path)
