"""Tells a data directory from a copy of its files, by what no copy can keep: the inode and the times of a file.

    <data-dir>/fingerprint/INODE_CHANGED_BORN_TIMELINE_TAG/file

The file is empty, and is never written. Its folder is named after it, so the name in a copy does not fit. The database
and the log play no part, because defragmentations and snapshots replace their files.

`cp` over existing files keeps their inodes, and `rsync` skips those that look unchanged. The folder therefore gets a new
tag again and again. An older copy then has a folder that the directory lacks, which every tool must create. A rename is
atomic, and leaves the file alone, so no crash makes an original look like a copy.

A copy of a whole disk or file system keeps the fingerprint.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.storage.files import OS_FILES
from raftkv.system.birth_time import birth_time_us
from raftkv.system.disk import disk_errors

DIRECTORY: Final = "fingerprint"
_FILE: Final = "file"
_UNFINISHED: Final = "unfinished"
_NAME: Final = re.compile(r"(\d+)_(-?\d+)_(\d+)_(\d+)_[0-9a-f.]+")


class Traits(NamedTuple):
    """The properties of a file that a copy changes. The device number is left out, because a remount can change it.

    Attributes:
        changed_us: the time of the inode's last change.
        born_us: the time of its creation; 0: unknown.
    """

    inode: int
    changed_us: int
    born_us: int

    @staticmethod
    def of(file: Path) -> Traits:
        found = file.stat()
        return Traits(found.st_ino, found.st_ctime_ns // 1000, birth_time_us(file))

    def is_same_file(self, other: Traits) -> bool:
        """Without birth times, one of the other traits must be left.

        `chown` changes the time, and some network and FUSE file systems number their inodes anew at each mount.
        """
        if self.born_us and other.born_us:
            return self.born_us == other.born_us
        return self.inode == other.inode or self.changed_us == other.changed_us


class Fingerprint:
    """The fingerprint of a locked data directory. All methods raise StorageError if the disk fails.

    Attributes:
        is_copy: whether the files were copied since the last `take`. False if there was none.
        timeline: the argument of the last `take`; 0 after a `rename`, and in a copy.
    """

    def __init__(self, data_dir: Path, run_id: int) -> None:
        self._path = data_dir / DIRECTORY
        self._run_id = run_id
        self._rename_count = 0
        with disk_errors(f"cannot read {self._path}"):
            folders = [one for one in self._path.glob("*") if _NAME.fullmatch(one.name)]
            self._folder = folders[0] if len(folders) == 1 and _fits(folders[0]) else None
        self.is_copy = bool(folders) and self._folder is None
        self.timeline = 0 if self._folder is None else _numbers_of(self._folder)[-1]

    def take(self, timeline: int) -> None:
        """Durably make these files the original. `timeline` is the ID of a new history that the member still has to
        begin, because its files were a copy (`raftkv.net.timelines`), or 0.
        """
        with disk_errors(f"cannot write {self._path}"):
            try:
                self._adopt(self._folder or self._create(), timeline)
            except OSError as error:
                if error.errno != errno.EXDEV:
                    raise
                self._adopt(self._create(), timeline)  # Overlayfs cannot rename a folder of a container's image.
            OS_FILES.sync_dir(self._path)
            # Until the other folders are gone, the next start finds a copy again.
            if others := [one for one in self._path.iterdir() if one != self._folder and one.is_dir()]:
                for other in others:
                    shutil.rmtree(other)
                OS_FILES.sync_dir(self._path)

    def rename(self) -> None:
        """Set the files apart from all copies so far. This needs no sync, because the old name fits, too."""
        assert self._folder is not None, "the fingerprint was not taken"
        with disk_errors(f"cannot write {self._path}"):
            self._move(self._folder, 0)

    def _create(self) -> Path:
        folder = self._path / _UNFINISHED
        self._path.mkdir(mode=0o700, exist_ok=True)
        folder.mkdir(mode=0o700, exist_ok=True)
        handle = OS_FILES.open(folder / _FILE, create=True)
        try:
            os.fsync(handle)  # Unlike fdatasync, this saves the times.
        finally:
            OS_FILES.close(handle)
        OS_FILES.sync_dir(folder)
        OS_FILES.sync_dir(self._path.parent)
        return folder

    def _adopt(self, folder: Path, timeline: int) -> None:
        self._traits = Traits.of(folder / _FILE)
        self._move(folder, timeline)

    def _move(self, folder: Path, timeline: int) -> None:
        self._rename_count += 1
        tag = f"{self._run_id:x}.{self._rename_count}"
        self._folder = folder.rename(self._path / "_".join(map(str, (*self._traits, timeline, tag))))


def _numbers_of(folder: Path) -> list[int]:
    return [int(part) for part in folder.name.split("_")[:-1]]


def _fits(folder: Path) -> bool:
    file = folder / _FILE
    return file.exists() and Traits(*_numbers_of(folder)[:-1]).is_same_file(Traits.of(file))
