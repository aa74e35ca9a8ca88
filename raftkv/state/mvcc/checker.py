"""Checks a commit of an open data file in a child process, so that no request waits for Python's interpreter lock.

    member:  pins the commit ──► its meta page, and for a new cache a copy of the index ──► child
             ◄── a last line: sound (intact), damaged, or the reason of a failure ──

The child reads every page, and decodes the groups of pages (`page_groups`) that the `start_cache` lacks. It asks for a
low priority, and ends with the member. The store never waits for it: if a memory map must grow or be closed, the check
is aborted.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple
from zlib import crc32

from raftkv.errors import CorruptionError, StorageError
from raftkv.state.mvcc.checking import check_index_copy, check_state
from raftkv.state.mvcc.environment import DATA_FILE, Environment, Reader
from raftkv.state.mvcc.lmdb_file import Meta, PageFile, Tree
from raftkv.state.mvcc.lmdb_library import lmdb_errors
from raftkv.state.mvcc.memory_index import MemoryIndex
from raftkv.state.mvcc.page_groups import Checksums, Groups
from raftkv.state.mvcc.start_cache import (
    DRAFT_FILE,
    CopiedIndex,
    UnusableCacheError,
    encode_groups_and_trailer,
    read_cache,
)
from raftkv.system.disk import disk_errors

NICENESS: Final = 10
PARENT_POLL_INTERVAL_S: Final = 0.2
SYNC_BYTES: Final = 2 << 20
"""The draft is synced in pieces of this size, because one large sync would delay those of the log."""
_SOUND: Final = "sound"
_DAMAGED: Final = "damaged: "
"""The child's results. Its exit status is not one: a member that has inherited an ignored SIGCHLD always gets 0."""


class Draft(NamedTuple):
    """The empty `DRAFT_FILE`, which will become the new `start_cache`, and the index to copy into it."""

    file: BinaryIO
    memory: MemoryIndex


class FileCheck:
    """A check of the commit that `reader` shows. Create it before the next commit, and run it on any thread."""

    def __init__(self, environment: Environment, reader: Reader) -> None:
        """Raises: CorruptionError, StorageError."""
        self._environment = environment
        self._reader = reader
        with PageFile(environment.path / DATA_FILE) as file:
            self._meta = file.meta
        if self._meta.transaction != reader.txn.id():
            raise StorageError(f"{file.path} is at transaction {self._meta.transaction}, not {reader.txn.id()}")

    def run(self, draft: Draft | None = None) -> None:
        """Check the commit, and write a cache if there is a `draft`. The reader then loses its index.

        Raises:
            CorruptionError: the data file is damaged.
            CopyAbortedError: the store needs the reader to be closed.
            StorageError: the check has failed for another reason.
        """
        with disk_errors("cannot run the check"):
            ours, theirs = socket.socketpair()
        with ours, theirs, self._environment.abortable(ours), disk_errors("cannot run the check"):
            with _stop_signals_blocked():
                child = self._start(theirs, draft)
            try:
                theirs.close()
                if draft is not None:
                    self._send_index(draft.memory, ours)
                    self._reader.release_index()  # It would keep old pages in memory.
                ours.shutdown(socket.SHUT_WR)
                with ours.makefile("rb") as output:
                    said = output.read().decode(errors="replace").strip().rpartition("\n")[2]
            finally:
                child.kill()  # It has finished, unless the check was aborted.
                child.wait()
            if said.startswith(_DAMAGED):
                raise CorruptionError(said.removeprefix(_DAMAGED))
            if said != _SOUND:
                raise StorageError(said or f"the checking process has ended early, with status {child.returncode}")

    def _start(self, channel: socket.socket, draft: Draft | None) -> subprocess.Popen[bytes]:
        descriptors = [] if draft is None else [draft.file.fileno()]
        job = json.dumps([os.getpid(), str(self._environment.path), self._meta, descriptors])
        return subprocess.Popen(  # noqa: S603 - this module
            [sys.executable, "-P", "-m", __name__, job],
            stdin=channel.fileno(),
            stdout=channel.fileno(),
            stderr=channel.fileno(),
            pass_fds=descriptors,
            env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        )

    def _send_index(self, index: MemoryIndex, channel: socket.socket) -> None:
        try:
            with lmdb_errors("copy the index"):
                index.env.copyfd(channel.fileno(), compact=True, txn=self._reader.index_txn)
        except CorruptionError as error:
            raise StorageError(str(error)) from error  # This proves nothing about the data file.


@contextmanager
def _stop_signals_blocked() -> Iterator[None]:
    """A child inherits this thread's mask. The signals are meant for the member, which then aborts the check."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM))
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


# --- the child --------------------------------------------------------------------------------------------------------


def _check(directory: Path, meta: Meta) -> None:
    _lower_priority()
    unchanged = Checksums(directory / DATA_FILE, _cached_groups(directory), meta=meta).unchanged()
    check_state(directory / DATA_FILE, meta=meta, unchanged=unchanged)


def _write_cache(directory: Path, meta: Meta, draft: BinaryIO) -> None:
    size_bytes = checksum = 0
    while piece := sys.stdin.buffer.read(SYNC_BYTES):
        draft.write(piece)
        _sync(draft)
        size_bytes += len(piece)
        checksum = crc32(piece, checksum)
    _lower_priority()  # Not earlier, because the member keeps old pages of its index until the copy has arrived.
    checksums = Checksums(directory / DATA_FILE, _cached_groups(directory), meta=meta, of_all_pages=True)
    checked = check_state(directory / DATA_FILE, meta=meta, unchanged=checksums.unchanged())
    entries = sum(one.records for one in checked.groups.values())
    try:
        # Without this, a fault of the member's memory would survive a restart.
        check_index_copy(directory / DRAFT_FILE, set_hash=checked.set_hash, entries=entries)
    except CorruptionError as error:
        raise StorageError(str(error)) from error
    draft.write(encode_groups_and_trailer(CopiedIndex(size_bytes, entries, checksum), checksums.sealed(checked.groups)))
    _sync(draft)


def _lower_priority() -> None:
    """Leave the processor to the member, and be the first process to end if memory runs out."""
    with suppress(PermissionError):  # systemd's SystemCallFilter=~@resources forbids it.
        os.nice(NICENESS)
    with suppress(OSError):  # Only Linux has it.
        Path("/proc/self/oom_score_adj").write_text("1000")


def _sync(file: BinaryIO) -> None:
    file.flush()
    os.fsync(file.fileno())


def _cached_groups(directory: Path) -> Groups:
    try:
        return read_cache(directory).groups
    except (UnusableCacheError, OSError):
        return {}


def _end_with(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(PARENT_POLL_INTERVAL_S)
    os._exit(1)


def _main(job: str) -> str:
    parent, directory, (page_bytes, free, main, last_page, transaction), descriptors = json.loads(job)
    meta = Meta(page_bytes, Tree(*free), Tree(*main), last_page, transaction)
    threading.Thread(target=_end_with, args=(parent,), daemon=True).start()
    try:
        with disk_errors(f"cannot write {DRAFT_FILE}"):
            if descriptors:
                _write_cache(Path(directory), meta, os.fdopen(descriptors[0], "wb"))
            else:
                _check(Path(directory), meta)
    except StorageError as error:
        while sys.stdin.buffer.read(SYNC_BYTES):  # Otherwise, the parent would only see a broken pipe.
            pass
        return f"{_DAMAGED}{error}" if isinstance(error, CorruptionError) else str(error)
    return _SOUND


if __name__ == "__main__":
    os.write(1, f"\n{_main(sys.argv[1])}".encode(errors="replace"))
    os._exit(0)  # A normal exit could write warnings after the result.
