"""Stores the lines of the flight record in a few files of limited size (segments), which a separate thread writes.

    <data-dir>/flight/0000000000000004.jsonl     the older half
                      0000000000000005.jsonl     active segment; when it is full, the oldest is removed

The *flight record* is a node's log of events such as elections, for `raftkv why`. It explains failures, so it must work
during them, and never cause one. `append` only queues a line. If the disk hangs, only the thread waits; if it is full
or broken, the thread tries again later. The newest lines are always in memory. Lines are written at once, so they
survive the end of the process. They are synced a second later, because a sync during a failover would delay the syncs
of the write-ahead log. Readers skip lines that a crash has left incomplete.
"""

from __future__ import annotations

import logging
import re
import threading
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv.errors import StorageError
from raftkv.storage.files import OS_FILES, FileSystem, read_file
from raftkv.system.disk import disk_errors

DIRECTORY: Final = "flight"
SEGMENT_BYTES_MAX: Final = 1024 * 1024
SEGMENTS_MAX: Final = 2
LINE_BYTES_MAX: Final = 32 * 1024
"""A longer line is truncated, which makes readers skip it. The limit is high, because some events list all members
several times.
"""
QUEUE_LINES_MAX: Final = 8192
"""While the disk hangs or is full, the oldest waiting lines beyond this number are dropped."""
BATCH_BYTES_MAX: Final = 64 * 1024
"""Maximum size of one write. A segment is checked only before a write, so it can exceed its limit by this much."""
SYNC_AFTER_S: Final = 1.0
RETRY_S: Final = 5.0
"""Delay after a disk error before the next attempt to write, unless a new line arrives earlier."""
SEGMENT_NAME: Final = re.compile(r"(\d{16})\.jsonl")

log = logging.getLogger("raftkv.storage")


def read_lines(data_dir: Path, files: FileSystem = OS_FILES) -> list[bytes]:
    """Read the flight record of a data directory, oldest line first, also while its node runs.

    The last line might be incomplete. After a power failure, other lines might be incomplete, too.

    Raises:
        StorageError: the flight record does not exist, or cannot be read.
    """
    directory = data_dir / DIRECTORY
    with disk_errors(directory):
        try:
            numbers = _segments(directory, files)
        except FileNotFoundError:
            numbers = []
        if not numbers:
            raise StorageError(f"{data_dir} holds no flight record: is it a node's data directory?")
        lines: list[bytes] = []
        for number in numbers:
            # The node is running, and has removed this segment after this function had listed the directory.
            with suppress(FileNotFoundError):
                lines += _read(directory, number, files).splitlines()
        return lines


class FlightFile:
    """Writes the flight record of a data directory, and keeps its newest lines in memory.

    Args:
        data_dir: data directory of this node.
        head: first line of each segment, which identifies the node.
        segment_bytes_max: size at which a segment is full, and a new one begins.
    """

    def __init__(
        self,
        data_dir: Path,
        head: bytes,
        *,
        segment_bytes_max: int = SEGMENT_BYTES_MAX,
        files: FileSystem = OS_FILES,
    ) -> None:
        assert 0 < len(head) <= LINE_BYTES_MAX, f"a head of {len(head)} bytes"
        self._directory = data_dir / DIRECTORY
        self._head = head
        self._segment_bytes_max = segment_bytes_max
        self._files = files
        self._lines: deque[bytes] = deque()
        self._bytes = 0
        self._queue: deque[bytes] = deque()
        self._changed = threading.Condition()
        self._is_closing = False
        self._handle: int | None = None
        self._number: int | None = None
        """Number of the active segment; None until the directory has been read."""
        self._offset = 0
        self._is_torn = False
        self._sync_at: float | None = None
        self._lost_before = 0
        self._error: str | None = None
        self.lost_count = 0
        """Number of lines that were dropped because the disk was too slow or full."""
        self._thread = threading.Thread(target=self._run, name="flight-record", daemon=True)

    def open(self) -> list[bytes]:
        """Start the thread, and return the lines of earlier runs, oldest first. A read error is only logged."""
        try:
            self._files.mkdir(self._directory)
            self._begin_after(_segments(self._directory, self._files))
            self._read_earlier()
        except OSError as error:
            self._log_error(error)
        earlier = list(self._lines)
        self._thread.start()
        return earlier

    def append(self, line: bytes) -> None:
        """Add a line to the flight record, without waiting for the disk. The line must not contain a newline."""
        assert b"\n" not in line, "a record must not contain a line break"
        line = line[:LINE_BYTES_MAX]
        with self._changed:
            self._remember(line)
            if len(self._queue) >= QUEUE_LINES_MAX:
                self._queue.popleft()
                self.lost_count += 1
            self._queue.append(line)
            self._changed.notify()

    def lines(self, bytes_max: int) -> list[bytes]:
        """Return the newest lines of this run and earlier runs from memory, oldest first."""
        with self._changed:
            taken: list[bytes] = []
            for line in reversed(self._lines):
                bytes_max -= len(line) + 1
                if bytes_max < 0:
                    break
                taken.append(line)
        return taken[::-1]

    def close(self, timeout_s: float) -> bool:
        """Write and sync the queued lines. Returns False if the disk does not respond within `timeout_s`."""
        with self._changed:
            self._is_closing = True
            self._changed.notify()
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def _begin_after(self, numbers: Sequence[int]) -> None:
        """Let the next write begin a new segment, unless `_read_earlier` finds room in the last one."""
        self._number = max(numbers, default=0)
        self._offset = self._segment_bytes_max

    def _read_earlier(self) -> None:
        text = b"\n"
        for number in _segments(self._directory, self._files):
            text = _read(self._directory, number, self._files)
            for line in text.splitlines():
                self._remember(line)
        if self._number:
            self._offset = len(text)
            self._is_torn = not text.endswith(b"\n")

    def _remember(self, line: bytes) -> None:
        self._lines.append(line)
        self._bytes += len(line) + 1
        while self._bytes > SEGMENTS_MAX * self._segment_bytes_max:
            self._bytes -= len(self._lines.popleft()) + 1

    # --- on the thread ------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        while True:
            batch, is_closing = self._next_batch()
            try:
                if batch:
                    self._write(batch)
                    self._forget(len(batch))
                if self._sync_at is not None and (is_closing or time.monotonic() >= self._sync_at):
                    self._sync()
                self._error = None
            except OSError as error:
                self._log_error(error)
                self._give_up_handle()
                if is_closing:
                    return
                self._pause()
            if is_closing and not batch:
                self._give_up_handle()
                return

    def _next_batch(self) -> tuple[list[bytes], bool]:
        """Wait until there are lines to write, a sync is due, or the file is closing. Returns the next lines, which
        stay queued until they are written, and whether the file is closing.
        """
        with self._changed:
            while not self._queue and not self._is_closing:
                wait_s = None if self._sync_at is None else self._sync_at - time.monotonic()
                if wait_s is not None and wait_s <= 0:
                    break
                self._changed.wait(wait_s)
            self._lost_before = self.lost_count
            batch: list[bytes] = []
            size = 0
            for line in self._queue:
                size += len(line) + 1
                if size > BATCH_BYTES_MAX:
                    break
                batch.append(line)
            return batch, self._is_closing

    def _forget(self, written: int) -> None:
        """Remove written lines from the queue. If the queue overflowed during the write, `append` has already dropped
        some of them and counted them as lost, so `lost_count` is corrected.
        """
        with self._changed:
            pushed_out = min(written, self.lost_count - self._lost_before)
            self.lost_count -= pushed_out
            for _ in range(written - pushed_out):
                self._queue.popleft()

    def _pause(self) -> None:
        with self._changed:
            if not self._is_closing:
                self._changed.wait(RETRY_S)

    def _write(self, batch: Sequence[bytes]) -> None:
        if self._handle is None or self._offset >= self._segment_bytes_max:
            self._open_segment()
        assert self._handle is not None
        data = b"".join([b"\n" if self._is_torn else b"", *(line + b"\n" for line in batch)])
        self._files.write(self._handle, data, self._offset)
        self._is_torn = False
        self._offset += len(data)
        if self._sync_at is None:
            self._sync_at = time.monotonic() + SYNC_AFTER_S

    def _open_segment(self) -> None:
        """Open the newest segment or, if it is full, begin a new one and delete the oldest."""
        if self._number is None:
            self._files.mkdir(self._directory)
            self._begin_after(_segments(self._directory, self._files))
        assert self._number is not None
        if self._offset < self._segment_bytes_max:
            self._handle = self._files.open(self._path(self._number))
            return
        if self._handle is not None:
            self._sync()
            self._give_up_handle()
        number = self._number + 1
        for old in _segments(self._directory, self._files):
            if old <= number - SEGMENTS_MAX:
                self._files.unlink(self._path(old))
        self._handle = self._files.open(self._path(number), create=True)
        self._files.write(self._handle, self._head + b"\n", 0)
        self._files.sync_dir(self._directory)
        self._number, self._offset, self._is_torn = number, len(self._head) + 1, False

    def _sync(self) -> None:
        self._sync_at = None
        if self._handle is not None:
            self._files.sync(self._handle)

    def _give_up_handle(self) -> None:
        """Close the segment, and only log errors. The next write opens it again. Lines whose sync failed might be
        missing from it.
        """
        handle, self._handle = self._handle, None
        if handle is not None:
            try:
                self._files.close(handle)
            except OSError as error:
                self._log_error(error)

    def _path(self, number: int) -> Path:
        return self._directory / f"{number:016d}.jsonl"

    def _log_error(self, error: OSError) -> None:
        text = error.strerror or str(error)
        if text != self._error:
            self._error = text
            log.warning("the flight record cannot be kept on disk, and is in memory only: %s", text)


def _segments(directory: Path, files: FileSystem) -> list[int]:
    return sorted(int(found[1]) for name in files.listdir(directory) if (found := SEGMENT_NAME.fullmatch(name)))


def _read(directory: Path, number: int, files: FileSystem) -> bytes:
    return read_file(files, directory / f"{number:016d}.jsonl")
