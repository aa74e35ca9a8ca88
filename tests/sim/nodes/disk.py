"""The fake disk under a real log, and a record of what must be on it.

`Mirror` receives every save that the log writes, and counts it as durable when the disk has synced its file. So it
knows what must be there after a crash: the durable part, and a prefix of what was written later.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.raft import Save, SnapshotMeta
from raftkv.storage import Recovered, Wal
from tests.sim.checkers import Violation
from tests.sim.disk import Disk
from tests.storage.faulty_files import FaultyFiles

Written = Sequence[Save] | SnapshotMeta
"""A group of saves that were written as one record, or a compaction."""


class Files(FaultyFiles):
    """Reports when a file of the log was synced."""

    def __init__(self) -> None:
        super().__init__()
        self.on_log_synced: Callable[[], None] = lambda: None

    def sync(self, handle: int) -> None:
        _, path = self.handles[handle]
        super().sync(handle)
        if path.parent.name == "wal":
            self.on_log_synced()

    def after_kill(self) -> None:
        """End the process but not the host: written data stay readable, and handles and locks are released."""
        for handle in list(self.handles):
            self.close(handle)
        self.crash_at = None
        self.on_log_synced = lambda: None
        self.fail = lambda operation, path: None


class Mirror:
    """The expected contents of a node's disk."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.disk = Disk()
        self._attempted: list[Written] = []
        self._written = 0

    @property
    def unsynced(self) -> int:
        """Groups that a power cut may remove."""
        return len(self._attempted)

    def attempt(self, what: Written) -> None:
        self._attempted.append(what)

    def written(self) -> None:
        """Everything written so far is in the page cache."""
        self._written = len(self._attempted)

    def synced(self) -> None:
        for what in self._attempted[: self._written]:
            _write(self.disk, what)
        del self._attempted[: self._written]
        self._written = 0

    def restarted(self, recovered: Recovered, *, lost_power: bool) -> None:
        """Compare what a restart found with what must be there, and continue from it."""
        disk = Disk(self.disk.base, list(self.disk.entries), self.disk.hard_state)
        at_least = 0 if lost_power else self._written
        for count in range(len(self._attempted) + 1):
            if count >= at_least and _is_same(disk, recovered):
                break
            if count < len(self._attempted):
                _write(disk, self._attempted[count])
        else:
            raise Violation(
                "durable saves survive",
                f"{self._name} finds {recovered.hard_state}, log {recovered.base.index}+{len(recovered.entries)}; "
                f"synced {self.disk.hard_state}, {self.disk.base.index}+{len(self.disk.entries)}, "
                f"and {self._written} of {len(self._attempted)} groups written",
            )
        self.disk = disk
        self._attempted, self._written = [], 0


class MirroredWal(Wal):
    """The real log, with a mirror that records its writes."""

    mirror: Mirror

    def append(self, saves: Sequence[Save]) -> None:
        self.mirror.attempt(tuple(saves))
        super().append(saves)
        self.mirror.written()
        if self._durable == self._tail:
            self.mirror.synced()

    def compact(self, base: SnapshotMeta) -> None:
        self.mirror.attempt(base)
        super().compact(base)
        self.mirror.written()
        self.mirror.synced()


def _write(disk: Disk, what: Written) -> None:
    if isinstance(what, SnapshotMeta):
        disk.compact(what)
    else:
        for save in what:
            disk.write(save)


def _is_same(disk: Disk, found: Recovered) -> bool:
    return (disk.hard_state, disk.base, disk.entries) == (found.hard_state, found.base, found.entries)
