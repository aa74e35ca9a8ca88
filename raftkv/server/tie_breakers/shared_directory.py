"""Stores the tie-breaker record (`raftkv.node.tie_breaker`) in a directory that all members can write, as on NFS.

    `DIRECTORY/NAME/7`      is an earlier version of the record.
    `DIRECTORY/NAME/8`      is the current version.
    `DIRECTORY/NAME/.…`     is a new version that is not complete yet.

A writer completes a temporary file, and then creates a hard link to it, named by the number of the new version. Readers
therefore never see an incomplete record. Creating a link fails if its name exists, on NFS as well (open(2), O_EXCL), so
only one writer can create each version.
"""

from __future__ import annotations

import os
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from raftkv.errors import Outcome, Unavailable
from raftkv.server.tie_breakers.record import PROBE, Stored
from raftkv.system.disk import link_draft, sync_directory, synced_draft

KEPT: Final = 8
"""Number of earlier versions of the record that are kept for operators."""


class SharedDirectory:
    """Implements `RecordStore`. `directory` is never created, so a missing mount cannot put the record on the local disk."""

    def __init__(self, directory: Path, name: str) -> None:
        self._parent = directory
        self._directory = directory / name

    def read(self) -> Stored | None:
        with _disk_errors(self._directory):
            while True:
                try:
                    self._refresh()
                except FileNotFoundError:
                    self._require_parent()
                    return None
                number = self._latest()
                if not number:
                    return None
                # If a writer has removed this version in the meantime, try again.
                with suppress(FileNotFoundError):
                    return Stored((self._directory / str(number)).read_bytes(), str(number))

    def write(self, data: bytes, version: str | None) -> str | None:
        number = int(version or 0) + 1
        with _disk_errors(self._directory):
            if version is None:
                self._require_parent()
                self._directory.mkdir(exist_ok=True)
                sync_directory(self._parent)
            with synced_draft(self._draft(), data) as draft:
                if not link_draft(draft, self._directory / str(number)):
                    return None
            sync_directory(self._directory)
            # If this writer was suspended for a long time, other writers might already have created and removed a
            # version with the same number.
            if self._latest() != number:
                return None
            self._remove_before(number - KEPT)
            return str(number)

    def check_writable(self) -> None:
        """Write a temporary file. A full disk still accepts the empty one of `_refresh`."""
        with _disk_errors(self._directory), synced_draft(self._draft(), PROBE):
            pass

    def with_own_connection(self) -> SharedDirectory:
        return self  # It has neither a connection nor any other state.

    def has_record_with_prefix(self, prefix: str) -> bool:
        with _disk_errors(self._parent):
            return any(name.startswith(prefix) for name in os.listdir(self._parent))

    def close(self) -> None:
        """Does nothing, because no file stays open between calls."""

    def _require_parent(self) -> None:
        if not self._parent.is_dir():
            raise Unavailable(f"{self._parent}: No such file or directory", outcome=Outcome.NOT_APPLIED)

    def _refresh(self) -> None:
        """Create and remove a file. This tests the permission to write, and makes an NFS client list the files anew."""
        draft = self._draft()
        draft.touch(exist_ok=False)
        draft.unlink()

    def _draft(self) -> Path:
        """Return a new name for a temporary file."""
        return self._directory / f".{uuid.uuid4().hex}"

    def _numbers(self) -> list[int]:
        return [int(name) for name in os.listdir(self._directory) if name.isdecimal()]

    def _latest(self) -> int:
        return max(self._numbers(), default=0)

    def _remove_before(self, number: int) -> None:
        for old in self._numbers():
            if old < number:
                (self._directory / str(old)).unlink(missing_ok=True)


@contextmanager
def _disk_errors(path: Path) -> Iterator[None]:
    """Convert an OSError to Unavailable. If a write fails, it is unknown whether the record has changed."""
    try:
        yield
    except OSError as error:
        raise Unavailable(f"{path}: {error.strerror or error}", outcome=Outcome.UNKNOWN) from error
