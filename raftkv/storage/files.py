"""The file operations of this package. Tests replace them by a simulated disk, which loses and tears data."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path
from typing import Final, Protocol

from raftkv.system.disk import PinnedDirectory, sync_directory


class FileSystem(Protocol):
    """Operations on files. Operations raise OSError if they fail.

    Data is durable after a `sync` of its file. Names that were created, renamed or removed are durable after a
    `sync_dir` of their directory. If a crash happens before the sync, all, some or none of the changes might survive.
    """

    def open(self, path: Path, *, create: bool = False, is_synced: bool = False, is_read_only: bool = False) -> int:
        """Open a file. With `is_synced`, each `write` is durable when it returns, which is faster than a `write`
        followed by a `sync`. With `is_read_only`, the disk need not be writable.
        """
        ...

    def close(self, handle: int) -> None: ...

    def size(self, handle: int) -> int: ...

    def read(self, handle: int, size: int, offset: int) -> bytes:
        """Read `size` bytes, or fewer at the end of the file."""
        ...

    def write(self, handle: int, data: bytes | bytearray, offset: int) -> None:
        """Write all of `data`, or raise OSError."""
        ...

    def allocate(self, handle: int, size: int) -> None:
        """Make the file exactly `size` bytes long, and reserve the space if the file system supports that."""
        ...

    def sync(self, handle: int) -> None:
        """Make the file's data durable, with the metadata that is needed to read it."""
        ...

    def drop_cache(self, handle: int) -> None:
        """Remove the file's clean pages from the page cache, if the system can do that."""
        ...

    def lock(self, handle: int, *, is_shared: bool = False) -> bool:
        """Lock the file until the handle is closed. Returns False if another handle has the lock, unless both share it."""
        ...

    def rename(self, source: Path, target: Path) -> None: ...

    def unlink(self, path: Path) -> None: ...

    def mkdir(self, path: Path) -> None:
        """Create the directory and its parents, if they are missing."""
        ...

    def listdir(self, path: Path) -> list[str]: ...

    def sync_dir(self, path: Path) -> None: ...


_flushed_after_writes: set[int] = set()
"""On macOS, the open files with `is_synced`, because O_DSYNC does not flush the cache of the drive there."""


class OsFileSystem:
    """The operating system's files. Source: open(2), fdatasync(2), posix_fallocate(3), flock(2)."""

    def open(self, path: Path, *, create: bool = False, is_synced: bool = False, is_read_only: bool = False) -> int:
        options = (os.O_CREAT if create else 0) | (os.O_DSYNC if is_synced else 0)
        # Without O_NONBLOCK, opening a pipe for reading would wait for a writer.
        handle = os.open(
            path, (os.O_RDONLY | os.O_NONBLOCK if is_read_only else os.O_RDWR) | os.O_CLOEXEC | options, 0o600
        )
        if is_synced and hasattr(fcntl, "F_FULLFSYNC"):
            _flushed_after_writes.add(handle)
        return handle

    def close(self, handle: int) -> None:
        _flushed_after_writes.discard(handle)
        os.close(handle)

    def size(self, handle: int) -> int:
        return os.fstat(handle).st_size

    def read(self, handle: int, size: int, offset: int) -> bytes:
        chunks = []
        while size > 0 and (chunk := os.pread(handle, size, offset)):
            chunks.append(chunk)
            size -= len(chunk)
            offset += len(chunk)
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def write(self, handle: int, data: bytes | bytearray, offset: int) -> None:
        written = os.pwrite(handle, data, offset)
        # A signal or a nearly full disk can cut a write short. If a write was cut short, the next one either writes
        # more data or raises the error.
        while written < len(data):
            written += os.pwrite(handle, memoryview(data)[written:], offset + written)
        if handle in _flushed_after_writes:
            self.sync(handle)

    def allocate(self, handle: int, size: int) -> None:
        os.ftruncate(handle, size)
        if hasattr(os, "posix_fallocate"):
            try:
                os.posix_fallocate(handle, 0, size)
            except OSError as error:
                if error.errno not in (errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS):
                    raise

    def sync(self, handle: int) -> None:
        # On macOS, a normal fsync only writes the data to the cache of the drive, where a power failure can destroy it.
        if hasattr(fcntl, "F_FULLFSYNC"):
            fcntl.fcntl(handle, fcntl.F_FULLFSYNC)
        else:
            getattr(os, "fdatasync", os.fsync)(handle)

    def drop_cache(self, handle: int) -> None:
        if hasattr(os, "posix_fadvise"):  # macOS lacks it.
            os.posix_fadvise(handle, 0, 0, os.POSIX_FADV_DONTNEED)

    def lock(self, handle: int, *, is_shared: bool = False) -> bool:
        try:
            fcntl.flock(handle, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def rename(self, source: Path, target: Path) -> None:
        os.rename(source, target)

    def unlink(self, path: Path) -> None:
        os.unlink(path)

    def mkdir(self, path: Path) -> None:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)

    def listdir(self, path: Path) -> list[str]:
        return sorted(os.listdir(path))

    def sync_dir(self, path: Path) -> None:
        sync_directory(path)


class PinnedFiles(OsFileSystem):
    """The files of a running node. If its directory was replaced, operations on paths raise StorageError, so that the
    node does not write into the data of another member.
    """

    def __init__(self, directory: PinnedDirectory) -> None:
        self._directory = directory

    def open(self, path: Path, *, create: bool = False, is_synced: bool = False, is_read_only: bool = False) -> int:
        self._directory.check()
        return super().open(path, create=create, is_synced=is_synced, is_read_only=is_read_only)

    def rename(self, source: Path, target: Path) -> None:
        self._directory.check()
        super().rename(source, target)

    def unlink(self, path: Path) -> None:
        self._directory.check()
        super().unlink(path)


OS_FILES: Final[FileSystem] = OsFileSystem()


def read_file(files: FileSystem, path: Path, *, bytes_max: int | None = None) -> bytes:
    """Return the content of a file, or its first `bytes_max` bytes."""
    handle = files.open(path, is_read_only=True)
    try:
        return files.read(handle, files.size(handle) if bytes_max is None else bytes_max, 0)
    except OSError as error:
        error.filename = error.filename or str(path)
        raise
    finally:
        files.close(handle)


def replace_file(files: FileSystem, directory: Path, temporary: str, name: str, data: bytes) -> None:
    """Durably replace a file: after a crash, it has either its whole old or its whole new content.

    The new file has the name `temporary` until it is complete, and might keep it after a crash.
    """
    handle = files.open(directory / temporary, create=True)
    try:
        files.allocate(handle, len(data))
        files.write(handle, data, 0)
        files.sync(handle)
    finally:
        files.close(handle)
    files.rename(directory / temporary, directory / name)
    files.sync_dir(directory)
