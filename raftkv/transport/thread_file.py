"""A file that worker threads open, use and close, while an asyncio task waits for them.

If the task is cancelled, the thread continues, and might still open the file. A `ThreadFile` therefore exists before
the thread opens the file, and `close` waits for the thread, so that no file stays open.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, TypeVar

T = TypeVar("T")


class ThreadFile:
    """A file that a worker thread opens on first use, by calling `open_file`."""

    def __init__(self, open_file: Callable[[], BinaryIO]) -> None:
        self._open = open_file
        self._lock = threading.Lock()
        self._file: BinaryIO | None = None
        self._is_closed = False

    async def use(self, work: Callable[[BinaryIO], T]) -> T:
        """On a worker thread, call the function `work` with the open file, and return its result. Raises OSError."""
        return await asyncio.to_thread(self._use, work)

    async def close(self, *, delete: bool = False) -> None:
        """Close the file, and optionally delete it, even if the calling task is cancelled or the loop is closed."""
        # `asyncio.to_thread` is not used here, because `shield` would wrap it in a task that might be cancelled before
        # it begins.
        await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, self._close, delete))

    def _use(self, work: Callable[[BinaryIO], T]) -> T:
        with self._lock:
            # The calling task was cancelled before this thread has started, so the file is already closed.
            if self._is_closed:
                raise OSError("the file is closed")
            if self._file is None:
                self._file = self._open()
            return work(self._file)

    def _close(self, delete: bool) -> None:
        with self._lock:
            self._is_closed = True
            if self._file is None:
                return
            with suppress(OSError):  # The error can be ignored, because a file that is still needed was synced before.
                self._file.close()
            if delete:
                Path(self._file.name).unlink(missing_ok=True)
