"""A disk in memory that can lose unsynced data, tear writes, and fail on request.

Bytes are durable after `sync` of their file, and names after `sync_dir` of their directory. `after_crash` returns the
disk after a power cut: each 64-byte sector and each change of a name that was not synced survives or not at random.

As on Linux, a failed `sync` keeps the sectors in memory and marks them clean, so that the next one succeeds without
writing them.
"""

from __future__ import annotations

import errno
import itertools
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

SECTOR_BYTES = 64


class Crash(BaseException):
    """The process has ended. It is not an Exception, so that no code handles it."""


@dataclass
class File:
    data: bytearray = field(default_factory=bytearray)
    durable: bytearray = field(default_factory=bytearray)
    dropped: set[int] = field(default_factory=set)
    """Sectors that a failed sync has marked clean. They are synced again only after another write."""
    locked: bool = False


@dataclass
class Directory:
    names: dict[str, File] = field(default_factory=dict)
    durable: dict[str, File] = field(default_factory=dict)
    changes: list[tuple[str, str | None, File]] = field(default_factory=list)
    """Unsynced changes: (name, its new name or None if it was removed, file). A new file has the old name ""."""


class FaultyFiles:
    """A `FileSystem` with faults. Operations that change something are counted from 1.

    Attributes:
        crash_at: the operation that never returns; it takes effect completely, partly, or not at all.
        fail: called before each operation with its name and path; may raise OSError.
        operations: number of operations so far.
    """

    def __init__(self) -> None:
        self.directories: dict[Path, Directory] = {}
        self.handles: dict[int, tuple[File, Path]] = {}
        self.synced_handles: set[int] = set()
        self.new_handles = itertools.count(3)
        self.operations = 0
        self.crash_at: int | None = None
        self.fail: Callable[[str, Path], None] = lambda operation, path: None
        self.log: list[str] = []

    # Faults

    def _change(self, operation: str, path: Path) -> None:
        self.fail(operation, path)
        self.operations += 1
        self.log.append(f"{operation} {path.name}")
        if self.operations == self.crash_at:
            raise Crash(f"at operation {self.operations}: {operation} {path.name}")
        assert self.crash_at is None or self.operations < self.crash_at, "the process is gone"

    def after_crash(self, rng: random.Random) -> FaultyFiles:
        """The disk after a power cut at this moment."""
        mode = rng.choice(("nothing", "everything", "some"))
        keep = {"nothing": lambda: False, "everything": lambda: True, "some": lambda: rng.random() < 0.5}[mode]
        survivor = type(self)()
        copies: dict[int, File] = {}
        for path, directory in self.directories.items():
            names = dict(directory.durable)
            for old, new, file in directory.changes:
                if keep():
                    if names.get(old) is file:
                        del names[old]
                    if new is not None:
                        names[new] = file
            kept = {name: copies.setdefault(id(file), _survive(file, keep)) for name, file in names.items()}
            survivor.directories[path] = Directory(dict(kept), dict(kept))
        return survivor

    # The interface of `FileSystem`

    def open(self, path: Path, *, create: bool = False, is_synced: bool = False, is_read_only: bool = False) -> int:
        directory = self._directory(path.parent)
        if path.name not in directory.names:
            if not create:
                raise FileNotFoundError(errno.ENOENT, "No such file or directory", str(path))
            self._change("create", path)
            file = directory.names[path.name] = File()
            directory.changes.append(("", path.name, file))
        self.fail("open", path)
        handle = next(self.new_handles)  # Atomic, because a test may read while a thread of the store writes.
        self.handles[handle] = (directory.names[path.name], path)
        if is_synced:
            self.synced_handles.add(handle)
        return handle

    def close(self, handle: int) -> None:
        file, _ = self.handles.pop(handle)
        self.synced_handles.discard(handle)
        file.locked = False

    def size(self, handle: int) -> int:
        return len(self.handles[handle][0].data)

    def read(self, handle: int, size: int, offset: int) -> bytes:
        file, path = self.handles[handle]
        self.fail("read", path)
        return bytes(file.data[offset : offset + size])

    def write(self, handle: int, data: bytes | bytearray, offset: int) -> None:
        file, path = self.handles[handle]
        try:
            self._change("write", path)
        except Crash:
            _put(file.data, bytes(data), offset)  # It is in the page cache; `after_crash` decides whether it survives.
            raise
        _put(file.data, bytes(data), offset)
        file.dropped.difference_update(_sectors(offset, offset + len(data)))
        if handle in self.synced_handles:
            self.sync(handle)

    def allocate(self, handle: int, size: int) -> None:
        file, path = self.handles[handle]
        self._change("allocate", path)
        del file.data[size:]
        file.data.extend(bytes(size - len(file.data)))

    def sync(self, handle: int) -> None:
        file, path = self.handles[handle]
        try:
            self._change("sync", path)
        except OSError:
            file.dropped.update(_sectors(0, len(file.data)))
            raise
        before = {sector: bytes(file.durable[_place(sector)]) for sector in file.dropped}
        file.durable[:] = file.data
        for sector, data in before.items():
            file.durable[_place(sector)] = data.ljust(len(file.durable[_place(sector)]), b"\0")

    def drop_cache(self, handle: int) -> None:
        """The simulated cache keeps its pages, as a kernel may do."""

    def lock(self, handle: int, *, is_shared: bool = False) -> bool:
        file, _ = self.handles[handle]
        if file.locked:
            return False
        file.locked = True
        return True

    def rename(self, source: Path, target: Path) -> None:
        assert source.parent == target.parent, "a rename across directories"
        directory = self._directory(source.parent)
        if source.name not in directory.names:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", str(source))
        file = directory.names[source.name]
        change = (source.name, target.name, file)
        try:
            self._change("rename", source)
        except Crash:
            directory.changes.append(change)
            raise
        del directory.names[source.name]
        directory.names[target.name] = file
        directory.changes.append(change)
        self.handles.update({h: (f, target) for h, (f, _) in self.handles.items() if f is file})

    def unlink(self, path: Path) -> None:
        directory = self._directory(path.parent)
        if path.name not in directory.names:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", str(path))
        change = (path.name, None, directory.names[path.name])
        try:
            self._change("unlink", path)
        except Crash:
            directory.changes.append(change)
            raise
        del directory.names[path.name]
        directory.changes.append(change)

    def mkdir(self, path: Path) -> None:
        """Directories themselves are durable at once, because only their contents are under test."""
        self.fail("mkdir", path)
        self.directories.setdefault(path, Directory())

    def listdir(self, path: Path) -> list[str]:
        self.fail("listdir", path)
        inner = [other.name for other in self.directories if other.parent == path and other != path]
        return sorted([*self._directory(path).names, *inner])

    def sync_dir(self, path: Path) -> None:
        self._change("sync_dir", path)
        if path in self.directories:
            directory = self.directories[path]
            directory.durable = dict(directory.names)
            directory.changes.clear()

    # For tests

    def file(self, path: Path) -> bytearray:
        """The bytes of a file, to be changed as if the node were stopped."""
        file = self._directory(path.parent).names[path.name]
        file.durable = file.data
        return file.data

    def copy(self) -> FaultyFiles:
        """A copy of the disk with everything durable and no open file."""
        twin = FaultyFiles()
        for path, directory in self.directories.items():
            names = {name: File(bytearray(file.data), bytearray(file.data)) for name, file in directory.names.items()}
            twin.directories[path] = Directory(names, dict(names))
        return twin

    def contents(self) -> dict[str, bytes]:
        return {
            str(path / name): bytes(file.data)
            for path, directory in self.directories.items()
            for name, file in directory.names.items()
        }

    def _directory(self, path: Path) -> Directory:
        if path not in self.directories:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", str(path))
        return self.directories[path]


def _put(into: bytearray, data: bytes, offset: int) -> None:
    if len(into) < offset:
        into.extend(bytes(offset - len(into)))
    into[offset : offset + len(data)] = data


def _sectors(start: int, end: int) -> range:
    return range(start // SECTOR_BYTES, -(-end // SECTOR_BYTES))


def _place(sector: int) -> slice:
    return slice(sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES)


def _survive(file: File, keep: Callable[[], bool]) -> File:
    if len(file.data) != len(file.durable):
        if not keep():
            return File(bytearray(file.durable), bytearray(file.durable))
        durable = file.durable[: len(file.data)].ljust(len(file.data), b"\0")
    else:
        durable = bytearray(file.durable)
    for start in range(0, len(durable), SECTOR_BYTES):
        sector = slice(start, start + SECTOR_BYTES)
        if durable[sector] != file.data[sector] and keep():
            durable[sector] = file.data[sector]
    return File(bytearray(durable), bytearray(durable))
