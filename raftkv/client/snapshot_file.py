"""Requests a snapshot, and writes it to a file, which appears only after it is complete."""

from __future__ import annotations

import errno
import glob
import hashlib
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO, Final, Protocol

from raftkv.errors import NO_LEADER, STALE_SNAPSHOT, DataLoss, RequestError
from raftkv.pb import rpc_pb2
from raftkv.system.disk import RANDOM_PART, claim, locked_if_free, temporary_name

BLOCK_BYTES: Final = 512
"""As in etcd, a snapshot is a multiple of this size, followed by its digest."""
DIGEST_BYTES: Final = hashlib.sha256().digest_size


def snapshot_request(*, allow_stale: bool) -> tuple[bytes, tuple[tuple[str, str], ...]]:
    """Return the request for a snapshot, and its metadata. etcd refuses only because of the metadata."""
    request = rpc_pb2.SnapshotRequest(allowStale=allow_stale).SerializeToString()
    return request, () if allow_stale else (("hasleader", "true"),)


def lacks_quorum(refusal: RequestError) -> bool:
    """Return whether a member has refused a snapshot because it might be stale."""
    return refusal.message in (STALE_SNAPSHOT, NO_LEADER)


class Writable(Protocol):
    """An open binary file, or another object with the same method `write`."""

    def write(self, data: bytes, /) -> Any:
        """Write all of `data`."""


class SnapshotFile:
    """Writes received data to a file, and checks the SHA-256 digest at its end. Not thread-safe."""

    def __init__(self, file: Writable) -> None:
        self._file = file
        self._digest = hashlib.sha256()
        self._tail = b""  # The last received bytes are kept back, because they might be the digest and not data.
        self.size = 0

    def write(self, blob: bytes) -> None:
        """Write the next part of the snapshot. Raises OSError if the file cannot be written."""
        self._file.write(blob)
        self.size += len(blob)
        tail = self._tail + blob
        self._digest.update(tail[:-DIGEST_BYTES])
        self._tail = tail[-DIGEST_BYTES:]

    def finish(self) -> int:
        """Check the digest, and return the number of bytes.

        Raises:
            DataLoss: the data is incomplete or altered.
        """
        if self.size % BLOCK_BYTES != DIGEST_BYTES:
            raise DataLoss(f"sha256 checksum not found [bytes: {self.size}]")
        if self._digest.digest() != self._tail:
            raise DataLoss("the snapshot was damaged in transit: its SHA-256 digest does not match")
        return self.size


@contextmanager
def written_whole(path: Path) -> Iterator[BinaryIO]:
    """A context manager that writes a new file. The file has a temporary name until the `with` block has ended without
    an error and all data is on the disk. After an error, the temporary file is removed. If the process is killed, the
    next call for the same path removes it.

    Only the owner of the file can read it, because it contains all values of the store.

    Raises:
        OSError: the file cannot be written, or `path` is a directory, a pipe or a device such as /dev/stdout.
    """
    # The new file would replace the device itself. In /dev, even links to regular files must stay.
    if path.exists() and (not path.is_file() or path.absolute().parent == Path("/dev")):
        raise OSError(errno.EINVAL, "not a regular file", str(path))
    _remove_abandoned_parts(path)
    while True:
        with temporary_name(path.parent, f"{path.name}.", ".part") as part, open(part, "xb", opener=_private) as file:
            if not claim(file.fileno(), part):  # Locks the file, unless another process has taken it for abandoned.
                continue
            yield file
            file.flush()
            os.fsync(file.fileno())
            if sys.platform == "win32":  # Windows cannot rename an open file. Elsewhere, it must stay locked.
                file.close()
            os.replace(part, path)
            return


def _private(name: str, flags: int) -> int:
    return os.open(name, flags, 0o600)


def _remove_abandoned_parts(path: Path) -> None:
    for part in path.parent.glob(f"{glob.escape(path.name)}.{RANDOM_PART}.part"):
        # A file that cannot be removed, such as one of another user, must not prevent a backup.
        with suppress(OSError), locked_if_free(part, os.O_RDWR) as is_abandoned:
            if is_abandoned:
                part.unlink()
