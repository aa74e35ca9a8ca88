"""Files that are read again when they change, such as certificates, on a file system that might hang.

    lists = WatchedFiles([path], read_lists)    # the first read waits, and raises
    await refresh([lists])                      # before each use; on a thread: lists.refresh()
    lists.value

A refresh waits for a check that begins after it, so a change applies to the next use. Refreshes that wait together
share one check. If that takes longer than `ANSWER_S`, the last value is used, and no caller waits until the files
respond again. Until then, the files are *silent*.
"""

from __future__ import annotations

import _thread
import errno
import os
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Generic, TypeVar
from weakref import ref

T = TypeVar("T")
Stamps = tuple[tuple[int, ...], ...]
"""The inode, size and times of each file, which reveal a change."""
Contents = dict[Path, bytes | str]
"""The content of each file, or the reason why it cannot be read."""

ANSWER_S: Final = 0.25
REPORT_AFTER_S: Final = 2.0
"""A shorter silence can be that of a busy host."""
REFRESH_INTERVAL_S: Final = 10.0
SHARED_MAX: Final = 64
THREADS_MAX: Final = 16
"""A thread can hang for ever in a mount that was replaced, so others follow it, each after twice the time."""
_UNREACHABLE: Final = {errno.EIO, errno.ESTALE, errno.ETIMEDOUT, errno.ENOTCONN, errno.EHOSTDOWN, errno.EHOSTUNREACH}
"""Errors of NFS, SMB and FUSE without their server. They say nothing about the file, and count as silence."""

_watched: Final[set[ref[WatchedFiles[Any]]]] = set()
"""Unlike a `WeakSet`, this can be copied while another thread adds to it."""
_shared: Final[dict[tuple[Path, ...], WatchedFiles[Contents]]] = {}


class WatchedFiles(Generic[T]):
    """The last value that `load` has made of some files. Any thread may use it.

    Args:
        paths: the files.
        load: reads them. If it raises later than at first, the value stays, and the next check calls it again.
        always_loads: call `load` even if the sizes and times of the files are the same.

    Attributes:
        error: the exception of the last `load`, if it has failed.
    """

    def __init__(self, paths: Iterable[Path], load: Callable[[], T], *, always_loads: bool = False) -> None:
        self.paths = tuple(paths)
        self._load = load
        self._always_loads = always_loads
        self._stamps = _stamps_of(self.paths)  # Before the read, so that a change during it is noticed later.
        self.value = load()
        self.error: Exception | None = None
        self._reset()
        _watched.add(ref(self, _watched.discard))

    def _reset(self) -> None:
        self._process = os.getpid()
        self._lock = threading.RLock()  # A finalizer can connect while its thread holds the lock.
        self._waiting: list[Callable[[], object]] = []
        """The callers that wait for the next check. None are added while the files are silent."""
        self._thread_count = 0
        self._checker: object | None = None
        """Identifies the thread whose results count."""
        self._began_at = 0.0
        self._unanswered_since: float | None = None
        self._loading: set[Stamps] = set()

    @property
    def silent_s(self) -> float:
        since = self._unanswered_since
        return 0.0 if since is None else time.monotonic() - since

    def refresh(self) -> T:
        """Return the newest value. This blocks for up to `ANSWER_S`."""
        checked = threading.Event()
        if self.check(checked.set):
            checked.wait(ANSWER_S)
        return self.value

    def check(self, on_done: Callable[[], object]) -> bool:
        """Request a check. Returns whether it is worth waiting for; only then does a thread call `on_done`."""
        if not self.paths:
            return False
        if self._process != os.getpid():  # A fork has ended the threads, perhaps while one held the lock.
            self._reset()
        with self._lock:
            has_hung = self._checker is not None and self.silent_s >= ANSWER_S
            is_overdue = time.monotonic() - self._began_at > ANSWER_S * 2**self._thread_count
            if (self._checker is None or is_overdue) and self._thread_count < THREADS_MAX:
                self._start_thread()
            if has_hung or self._checker is None:
                return False
            self._waiting.append(on_done)
            return True

    def _start_thread(self) -> None:
        checker = object()
        with suppress(RuntimeError):  # No thread can start, for example at the end of the program.
            _thread.start_new_thread(self._run, (checker,))  # `Thread.start` would wait until the thread gets a core.
            self._checker = checker
            self._began_at = time.monotonic()
            self._thread_count += 1

    def _run(self, checker: object) -> None:
        try:
            while self._serve_waiting(checker):
                pass
        finally:
            with self._lock:
                self._thread_count -= 1

    def _serve_waiting(self, checker: object) -> bool:
        """Check the files once, and return whether this thread must do so again."""
        with self._lock:
            waiting, self._waiting = self._waiting, []
            self._began_at = time.monotonic()
            self._unanswered_since = self._unanswered_since or self._began_at
        has_answer = self._load_changes()
        with self._lock:
            if has_answer:
                self._unanswered_since = None
            if self._checker is checker and not self._waiting:
                self._checker = None
        for on_done in waiting:
            on_done()
        return self._checker is checker

    def _load_changes(self) -> bool:
        """Return whether the files have responded."""
        stamps = _stamps_of(self.paths)
        with self._lock:
            if stamps is None or stamps in self._loading:  # Another read of the same files would hang, too.
                return False
            if stamps == self._stamps and self.error is None and not self._always_loads:
                return True
            self._stamps = stamps
            self._loading.add(stamps)
        failure: Exception | None = None
        try:
            value = self._load()
        except Exception as error:  # A parser's unusual error must not pass for silence.
            value, failure = self.value, error
        with self._lock:
            self._loading.remove(stamps)
            if self._stamps is stamps:  # Otherwise, this thread has hung, and another one has read newer files.
                self.value, self.error = value, failure
        return True


async def refresh(watched: Iterable[WatchedFiles[Any]]) -> None:
    """Like `WatchedFiles.refresh`, without blocking the event loop."""
    import asyncio  # Slow to import, and most commands do not need it.

    loop = asyncio.get_running_loop()

    def begin(files: WatchedFiles[Any]) -> asyncio.Future[None] | None:
        checked: asyncio.Future[None] = loop.create_future()

        def on_done() -> None:
            with suppress(RuntimeError):  # The loop was closed meanwhile.
                loop.call_soon_threadsafe(checked.set_result, None)

        return checked if files.check(on_done) else None

    if checks := list(filter(None, map(begin, watched))):
        await asyncio.wait(checks, timeout=ANSWER_S)


def silent_files() -> list[str]:
    """Return the files of this process whose last value is in use, because they, or one read with them, do not respond."""
    return sorted({str(path) for files in _all_watched() if files.silent_s > REPORT_AFTER_S for path in files.paths})


async def keep_refreshing() -> None:
    """Check all files regularly, so that their last value is recent when they hang, or if they are always slow."""
    import asyncio

    while True:
        await asyncio.sleep(REFRESH_INTERVAL_S)
        await refresh(_all_watched())


def _all_watched() -> list[WatchedFiles[Any]]:
    return [files for reference in _watched.copy() if (files := reference()) is not None]


def watched_contents(*paths: Path) -> WatchedFiles[Contents]:
    """Read or refresh some files. All users of the same files share the checks and the last value."""
    if (files := _shared.get(paths)) is not None:
        files.refresh()
        return files
    if len(_shared) >= SHARED_MAX:
        _shared.clear()
    files = _shared[paths] = WatchedFiles(paths, lambda: {path: _content_of(path) for path in paths}, always_loads=True)
    return files


def _content_of(path: Path) -> bytes | str:
    try:
        return path.read_bytes()
    except (OSError, ValueError) as error:
        return getattr(error, "strerror", None) or str(error)


def _stamps_of(paths: Iterable[Path]) -> Stamps | None:
    """Return the metadata of each file, which is empty for a missing one; None if their file system is unreachable."""
    stamps: list[tuple[int, ...]] = []
    for path in paths:
        try:
            status = path.stat()
        except (OSError, ValueError) as error:
            if getattr(error, "errno", None) in _UNREACHABLE:
                return None
            stamps.append(())
        else:
            stamps.append((status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns))
    return tuple(stamps)
