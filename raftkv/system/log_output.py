"""Log outputs that cost only lines if they block, fill up or vanish.

    logging, warnings, tracebacks ─► LogOutput ─► bounded queue ─► its thread ─► a pipe, socket or file

Each output has its own thread, so a broken one does not hold up the others. When it works again, its first line says how
many were dropped.
"""

from __future__ import annotations

import atexit
import io
import logging
import os
import select
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import suppress
from typing import Final, Literal, TextIO

from raftkv.system.daemon_call import DaemonCall

WAITING_BYTES_MAX: Final = 2 << 20
"""Beyond this, the oldest lines are dropped, because the newest might give the reason for a stop."""
WRITE_WAIT_S: Final = 0.01
"""Time in each second for which callers wait, so that a working log has a line before its consequences, or a kill."""
BLOCKED_S: Final = 2.0
"""An output counts as blocked if opening it, or one write, takes this long."""
RETRY_S: Final = 1.0
EXIT_S: Final = 1.0
"""The exit waits this long for all lines, and then as long for the last `LAST_BYTES`."""
LAST_BYTES: Final = 8 << 10

outputs: Final[list[LogOutput]] = []
"""The open outputs of this process."""


class LogOutput(io.TextIOBase):
    """A text stream whose `write` never fails, and waits at most `WRITE_WAIT_S`.

    Args:
        name: such as `stderr`, or a path.
        descriptor: returns the file descriptor for the next write. It may block, or raise OSError.

    Attributes:
        formatter: formats the line about dropped lines.
        dropped_count: lines that were dropped since the start.
    """

    encoding = "utf-8"
    errors = "backslashreplace"

    def __init__(self, name: str, descriptor: Callable[[], int]) -> None:
        self.name = name
        self.formatter = logging.Formatter()
        self.dropped_count = 0
        self._descriptor = descriptor
        self._changed = threading.Condition()  # Reentrant, because finalizers and signal handlers write, too.
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._reported_count = 0
        self._writing_since: float | None = None
        self._error = ""
        self._is_torn = False
        """Whether a write has failed in the middle of a line."""
        self._patience_s, self._patience_at = WRITE_WAIT_S, time.monotonic()
        threading.Thread(target=self._run, name="raftkv-log", daemon=True).start()
        outputs.append(self)

    @property
    def trouble(self) -> str:
        """Why the output cannot be written at present; empty if it can."""
        return write_problem_of(self._writing_since, self._error)

    def write(self, text: str) -> int:
        data = text.encode(self.encoding, self.errors)
        if data and not sys.is_finalizing():  # Python has then stopped the thread, which might hold the lock.
            with self._changed:
                was_idle = self._is_idle()
                self._waiting.append(data)
                self._waiting_bytes += len(data)
                self.keep_last(WAITING_BYTES_MAX)
                self._changed.notify_all()
                if was_idle:
                    self._wait_briefly()
        return len(text)

    def keep_last(self, size_bytes: int) -> None:
        """Drop the oldest waiting lines beyond this size, but never the last one."""
        with self._changed:
            while self._waiting_bytes > size_bytes and len(self._waiting) > 1:
                self.dropped_count += self._take().count(b"\n")

    def drain(self, timeout_s: float) -> bool:
        """Wait until each line is written or dropped. Returns False after the timeout."""
        with self._changed:
            return self._changed.wait_for(self._is_idle, timeout_s)

    def close(self) -> None:
        """End the thread, without waiting for it."""
        if not self.closed and not sys.is_finalizing():
            outputs.remove(self)
            with self._changed:
                super().close()
                self._changed.notify_all()

    def _is_idle(self) -> bool:
        return not self._waiting and self._writing_since is None

    def _wait_briefly(self) -> None:
        began = time.monotonic()
        if began - self._patience_at > 1:
            self._patience_s, self._patience_at = WRITE_WAIT_S, began
        if self._patience_s > 0:
            self.drain(self._patience_s)
            self._patience_s -= time.monotonic() - began

    def _take(self) -> bytes:
        data = self._waiting.popleft()
        self._waiting_bytes -= len(data)
        return data

    def _run(self) -> None:
        while not self.closed:
            lines = self._next_lines()
            unwritten = self._write(lines) if self._report_drops() else lines
            with self._changed:
                self.dropped_count += unwritten.count(b"\n")
                self._writing_since = None
                self._changed.notify_all()

    def _next_lines(self) -> bytes:
        """Wait for lines, and take as many as a pipe keeps together. Returns none if only a report is due."""
        with self._changed:
            owes_report = self.dropped_count > self._reported_count
            self._changed.wait_for(lambda: self._waiting or self.closed, RETRY_S if owes_report else None)
            lines = b""
            while self._waiting and (not lines or len(lines) + len(self._waiting[0]) <= select.PIPE_BUF):
                lines += self._take()
            self._writing_since = time.monotonic()
            return lines

    def _report_drops(self) -> bool:
        """Write the number of lines that were dropped since the last report, if any. Returns False if that fails."""
        count = self.dropped_count - self._reported_count
        if count:
            text = f"dropped {count} log lines for {self.name}: {self._error or 'it was blocked'}"
            line = self.formatter.format(logging.LogRecord("raftkv", logging.WARNING, __file__, 0, text, (), None))
            if self._write(b"\n" * self._is_torn + f"{line}\n".encode(self.encoding, self.errors)):
                return False
            self._reported_count += count
        return True

    def _write(self, data: bytes) -> bytes:
        """Return the part that could not be written."""
        try:
            while data:
                size = write_some(self._descriptor(), data)
                self._is_torn = not data[:size].endswith(b"\n")
                data = data[size:]
        except OSError as error:
            self._error = (error.strerror or str(error)).lower()
        else:
            self._error = ""
        return data


def write_problem_of(writing_since: float | None, last_error: str) -> str:
    """Return why a log is not written at present; empty if it is."""
    is_blocked = writing_since is not None and time.monotonic() - writing_since > BLOCKED_S
    return "it blocks" if is_blocked else last_error


def write_some(descriptor: int, data: bytes) -> int:
    """Like `os.write`, but it always blocks until some data is written."""
    while True:
        with suppress(BlockingIOError):  # Another process can make a shared pipe non-blocking.
            return os.write(descriptor, data)
        time.sleep(WRITE_WAIT_S)


class LogFile:
    """A file to append to, which is created again after it was moved or deleted.

    Raises:
        OSError: it cannot be opened. If that only hangs, the process starts, and its lines wait.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = os.path.abspath(path)
        self._descriptor: int | None = None
        self._opening = DaemonCall(self._open, name="raftkv-log").start()
        if wait([self._opening], BLOCKED_S).done:
            self._opening.result()

    def descriptor(self) -> int:
        """See `LogOutput`."""
        wait([self._opening])
        if self._descriptor is None:
            return self._open()
        with suppress(OSError):
            if os.path.samestat(os.stat(self._path), os.fstat(self._descriptor)):
                return self._descriptor
        try:
            return self._open()
        except OSError:
            if not os.fstat(self._descriptor).st_nlink:
                raise
            return self._descriptor  # It was only moved, so its lines can still be read.

    def _open(self) -> int:
        former = self._descriptor
        self._descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
        if former is not None:
            os.close(former)
        return self._descriptor


def unblock_stream(name: Literal["stdout", "stderr"]) -> TextIO | LogOutput:
    """Replace a stream of `sys` with a `LogOutput` for the rest of the process, unless it was replaced before.

    This also covers warnings, tracebacks, the loggers of libraries, and the error with which a command ends.
    """
    stream: TextIO | LogOutput | None = getattr(sys, name)
    if stream is None:  # It was closed at the start, so its number might belong to another file.
        stream = LogOutput(name, LogFile(os.devnull).descriptor)
    elif stream is getattr(sys, f"__{name}__"):
        stream = LogOutput(name, stream.fileno)
    setattr(sys, name, stream)
    return stream


def log_handler(stream: TextIO | LogOutput, formatter: logging.Formatter) -> logging.Handler:
    """Return a handler for a stream, whose line about dropped lines then has the same format."""
    if isinstance(stream, LogOutput):
        stream.formatter = formatter
    handler = logging.StreamHandler(stream)
    handler.setFormatter(formatter)
    return handler


@atexit.register
def _write_last_lines() -> None:
    for size_bytes in (WAITING_BYTES_MAX, LAST_BYTES):
        deadline = time.monotonic() + EXIT_S
        for output in outputs:
            output.keep_last(size_bytes)
        for output in outputs:
            output.drain(deadline - time.monotonic())
