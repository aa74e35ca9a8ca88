"""Helpers for code that writes files: they convert disk errors to exceptions, sync directories so that new file names
survive a crash, and remove the temporary files of killed processes.

A process locks a temporary file while it uses it. The kernel releases the lock when the process ends, so a temporary
file that can be locked is abandoned.
"""

from __future__ import annotations

import errno
import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Final

from raftkv.errors import DiskFullError, StorageError

if sys.platform != "win32":  # The client, which saves snapshots, also runs on Windows.
    import fcntl

RANDOM_PART: Final = "[a-z0-9_]" * 8
"""A glob pattern for the random part of temporary names."""
NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
"""Error numbers for a full disk, an exceeded quota and an exceeded file size limit."""


class disk_errors:  # noqa: N801 - used like a function
    """Convert an OSError to `StorageError` or `DiskFullError`, whose message begins with `what`."""

    def __init__(self, what: object) -> None:
        self._what = what

    def __enter__(self) -> None:
        return None

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, OSError):
            cls = DiskFullError if error.errno in NO_SPACE else StorageError
            raise cls(f"{self._what}: {error.strerror or error}") from error


class PinnedDirectory:
    """Detects that a path no longer leads to its original directory, for example because a volume was mounted there."""

    def __init__(self, path: Path) -> None:
        self._path = path
        with disk_errors(path):
            self._first = os.stat(path)

    def check(self) -> None:
        """Raises StorageError if the directory was replaced. Call this method before a file is changed by its path."""
        with disk_errors(self._path):
            is_same = os.path.samestat(self._first, os.stat(self._path))
        if not is_same:
            raise StorageError(
                f"{self._path} was replaced while the node ran, for example by a mounted volume; start the node again"
            )


def sync_directory(path: Path) -> None:
    """Sync a directory, so that the names of new and renamed files in it survive a crash."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


@contextmanager
def temporary_name(directory: Path, prefix: str, suffix: str = "") -> Iterator[Path]:
    """Yield an unused path, and at the end remove the file or directory that the caller has created there.

    Unlike with `tempfile`, the name is known before the file exists. So a KeyboardInterrupt leaves nothing behind,
    whenever it is raised.
    """
    while os.path.lexists(path := directory / f"{prefix}{os.urandom(4).hex()}{suffix}"):
        pass
    try:
        try:
            yield path
        finally:
            _remove(path)
    finally:
        _remove(path)  # The first removal might have been interrupted.


def _remove(path: Path) -> None:
    """Remove a temporary file or directory. A failure must not hide the result of the work, or its error."""
    with suppress(OSError):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


@contextmanager
def synced_draft(draft: Path, data: bytes, mode: int = 0o666) -> Iterator[Path]:
    """Create and sync a temporary file. Its name is removed at the end of the context."""
    try:
        with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        yield draft
    finally:
        draft.unlink(missing_ok=True)


def link_draft(draft: Path, path: Path) -> bool:
    """Give a draft its final name. Returns False if another file has it. This is atomic on NFS, too."""
    try:
        os.link(draft, path)
    except FileExistsError:
        return draft.stat().st_nlink == 2  # NFS repeats a successful request if its response was lost.
    return True


def claim(descriptor: int, path: Path) -> bool:
    """Lock a new temporary file until its descriptor is closed. Returns False if another process took the file for
    abandoned before it was locked. The caller must then create another file.
    """
    try:
        return _try_lock(descriptor, path)
    except OSError:
        return True  # The file system has no locks, so no process can take the file for abandoned.


@contextmanager
def locked_if_free(path: Path, flags: int) -> Iterator[bool]:
    """Open a file or directory with `flags`, and lock it without waiting. Yields False if another process has locked or
    removed it.

    Raises:
        OSError: `path` is a symbolic link or cannot be opened, or the file system has no locks.
    """
    try:
        descriptor = os.open(path, flags | getattr(os, "O_NOFOLLOW", 0), 0o600)
    except FileNotFoundError:
        descriptor = None
    try:
        yield descriptor is not None and _try_lock(descriptor, path)
    finally:
        if descriptor is not None:
            os.close(descriptor)


def _try_lock(descriptor: int, path: Path) -> bool:
    if sys.platform == "win32":
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # The previous holder of the lock might have removed or renamed the file.
        return os.path.samestat(os.fstat(descriptor), path.lstat())
    except (BlockingIOError, FileNotFoundError):
        return False
