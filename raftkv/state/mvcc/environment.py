"""The LMDB environments of a store, which are the data file and the index in memory: opens them, ends their transactions,
grows their maps, and copies the file. `schema` and `store` define the content.

This module follows LMDB's rules:

- The map must be larger than the file, and can only be enlarged while this process has no open transaction. Before
  `grow` enlarges the map, it therefore waits until all readers are closed.
- A write transaction must end on the thread that began it, which holds LMDB's mutex. py-lmdb's manual also forbids any
  other use by a second thread. raftkv assumes that this is safe between the beginning and the end, one thread at a
  time: the event loop applies cheap commands (`machine.small_work`) in the transaction of the state machine's thread.
  py-lmdb 1.6.2 and 3.0.0 were tried. A read transaction can move between threads (`MDB_NOTLS`).
- If a process is killed, its slot in LMDB's reader table stays occupied, and LMDB can never reuse the pages that this
  reader saw. Each commit therefore removes dead processes from the reader table.
- A page that is allocated and freed in one transaction is never written. If the last page of a file was never written,
  a valid file is shorter than its header says. raftkv therefore always enlarges the file to the size of LMDB's map, so
  that only a damaged file is shorter than its header says. The unused part of the file takes no space on disk, because
  the file is sparse.
- Every commit of the data file must be synced, so it never has the options `MDB_NOSYNC` and `MDB_WRITEMAP`.
- Neighbouring pages of an old file are unrelated. Reading ahead at a page fault would therefore push useful pages out of
  the kernel's cache, so it is turned off (`MDB_NORDAHEAD`), except during long reads (`read_ahead`). The pages of a
  large value are requested together (`large_values`).
- While another process has the lock file open, LMDB takes the number of the last transaction from there, even if the
  data file was replaced (`mdb_txn_renew0` in mdb.c). Whenever an environment is opened, raftkv therefore compares the
  transaction numbers in the lock file and in the data file.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from math import ceil
from pathlib import Path

import lmdb

from raftkv.errors import TOO_MANY_REQUESTS, CorruptionError, DiskFullError, ResourceExhausted, StorageError
from raftkv.state.mvcc.indexing import check_and_index
from raftkv.state.mvcc.large_values import LargeValues
from raftkv.state.mvcc.lmdb_file import fetch
from raftkv.state.mvcc.lmdb_library import LMDB_0_9_OPTIONS, READERS_MAX, bytes_of, lmdb_errors
from raftkv.state.mvcc.memory_index import LongKeyDatabases, MemoryIndex
from raftkv.state.mvcc.memory_maps import exclude_from_core_dumps, round_up, spare_bytes
from raftkv.state.mvcc.read_ahead import LONG_READ_RECORDS, NO_READ_AHEAD, ReadAhead
from raftkv.state.mvcc.upgrade import upgrade
from raftkv.system.disk import disk_errors
from raftkv.system.memory_limit import memory_limit_bytes

DATA_FILE = "data.mdb"
LOCK_FILE = "lock.mdb"
GROWTH_FACTOR = 2
ROOM_SHARE_MIN = 1 / 8
"""If less of the map's unused space is left, slow copies (see `copied`) are aborted, so that it can grow before it is
full.
"""
VIEWS_MAX = 64
"""Maximum number of open read transactions of other threads, for example to write snapshots."""
VERSIONS_PER_PAGE_MIN = 36
"""A key with more than this number of versions has index pages of its own, which LMDB's statistics do not count."""

PIECE_BYTES = 1 << 18


class CopyAbortedError(StorageError):
    """A copy or a hash was aborted, because the store would have had to wait for it."""


class Reader:
    """A read transaction that any thread can use. Until the transaction ends, LMDB keeps all pages that it can read,
    and the map cannot grow.
    """

    def __init__(self, environment: Environment, txn: lmdb.Transaction[bytes]) -> None:
        self._open = False
        self._environment = environment
        self.txn = txn
        self._index = environment.index  # A replaced index counts as used memory while this object exists.
        self.index_txn = self._index.env.begin(buffers=False)
        """Shows the index at the last `Store.commit_index`."""
        self._open = True

    def release_index(self) -> None:
        """Give up `index_txn`, but keep `txn`."""
        self.index_txn.abort()

    def close(self) -> None:
        """End the transaction. A second call of `close` does nothing."""
        if self._open:
            self._open = False
            self.txn.abort()
            self.release_index()
            self._environment._reader_closed()

    def __del__(self) -> None:
        self.close()  # If the caller forgot to close the reader, `grow` and `close` would wait forever.

    def __enter__(self) -> Reader:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass(frozen=True, slots=True)
class Use:
    """The size of the databases. Free pages, which LMDB uses again, do not count. Before LMDB 0.9.36, neither
    do the additional pages of keys with more than a few dozen versions.

    Attributes:
        stored_bytes: size of the pages in the data file.
        memory_bytes: size of the index.
        index_bytes: the same with an estimate of those additional pages.
        scattered_pages: estimated number of pages in the data file that operations change in random order, which are
            those of all databases except `revisions`.
    """

    stored_bytes: int
    memory_bytes: int
    index_bytes: int
    scattered_pages: int


class Environment:
    """An open LMDB environment in its own directory, with its databases."""

    def __init__(self, path: Path, *, map_bytes: int, without_keys: bool = False) -> None:
        """Open or create the environment at `path`, an existing directory. An existing file is checked and indexed
        (`indexing`), and converted if it is old (`upgrade`). `without_keys` skips the check and the index, for a file
        that is known to be intact. No key may then be read or written.

        `map_bytes` is the minimum size of LMDB's memory map; the map is larger if the data file is larger. A large map
        needs address space, but no memory.

        Raises:
            CorruptionError: the file is damaged (`checking`).
            DiskFullError: there is no space for the conversion.
            StorageError: the environment cannot be opened.
        """
        self.path = path
        memory = None if without_keys else self._checked_index(map_bytes)
        self._are_long_keys_committed = True
        """False from `create_long_keys` until the next commit."""
        self._read_ahead: ReadAhead | None = None
        self._readers = 0
        self._copies: dict[socket.socket, bool] = {}
        """The sockets of the copies in progress, and whether each is slow."""
        self._aborts_all_copies = False
        self.waiting = threading.Event()
        """Set while the store waits for its readers. A hash then ends early."""
        self._readers_changed = threading.Condition()
        data = path / DATA_FILE
        with lmdb_errors(f"open {data}"):
            # LMDB enlarges a map that is smaller than the committed pages.
            self._env = _open(path, round_up(spare_bytes(max(map_bytes, data.stat().st_size if data.exists() else 0))))
        try:
            with lmdb_errors(f"open {data}"):
                self._check_length(data)
                self._set_map(max(self.map_bytes, self.committed_bytes + spare_bytes(self.committed_bytes)))
                self._env.reader_check()
                self.revisions = self._env.open_db(b"revisions")
                self.large_values = LargeValues(self._env, b"revisions")
                # All values have the same size, but LMDB's option `dupfixed` is not set, because it saves no space
                # here. With this option, lmdb 3.0.0 crashes when it copies an environment in which the values of one
                # key fill a page.
                self._stored_index = self._env.open_db(b"index", dupsort=True)
                self.leases = self._env.open_db(b"leases")
                self.lease_deadlines = self._env.open_db(b"lease_deadlines")
                self.lease_keys = self._env.open_db(b"lease_keys", dupsort=True)
                # The database `meta` must be created last: if `meta` exists, the module `checking` expects all other
                # databases, too. Each database is created in its own transaction, so a crash can leave only some
                # databases.
                self.meta = self._env.open_db(b"meta")
                self._long_keys: LongKeyDatabases | None = None
                with suppress(lmdb.NotFoundError):
                    self._long_keys = self._open_long_keys()
                if upgrade(self._env, self.meta, data) and not without_keys:
                    memory = self._checked_index(map_bytes, self._env)
                self.index = memory or self._empty_index()
                self._grow_index()
        except BaseException:
            self._env.close()
            raise

    def _checked_index(self, map_bytes: int, opened: lmdb.Environment | None = None) -> MemoryIndex | None:
        return check_and_index(self.path / DATA_FILE, self.path, data_bytes=map_bytes // GROWTH_FACTOR, opened=opened)

    def _empty_index(self) -> MemoryIndex:
        return MemoryIndex(self.path, data_bytes=self.map_bytes // GROWTH_FACTOR)

    @property
    def long_keys(self) -> LongKeyDatabases | None:
        """None if the store has no databases yet for keys that are too long for LMDB (`long_keys`)."""
        return None if self._long_keys is None else self.index.long_keys(self._long_keys)

    def create_long_keys(self, txn: lmdb.Transaction[bytes]) -> None:
        """Create the databases for long keys. They disappear again unless the transaction is committed."""
        self._long_keys = self._open_long_keys(txn)
        self._are_long_keys_committed = False

    def _open_long_keys(self, txn: lmdb.Transaction[bytes] | None = None) -> LongKeyDatabases:
        """Open the databases for long keys. If they are missing, create them in `txn`, or raise lmdb.NotFoundError."""
        create = txn is not None
        return LongKeyDatabases(
            self._env.open_db(b"long_index", txn=txn, create=create, dupsort=True),
            self._env.open_db(b"long_order", txn=txn, create=create),
            self._env.open_db(b"long_lease_keys", txn=txn, create=create, dupsort=True),
        )

    def _check_length(self, data: Path) -> None:
        """Check that the file is as long as its header says. LMDB does not, and would crash reading beyond its end."""
        expected = self.committed_bytes
        actual = data.stat().st_size
        if actual < expected:
            raise CorruptionError(f"{data} is truncated: {actual} bytes, its header says {expected}")

    # --- transactions -------------------------------------------------------------------------------------------------

    def begin(self) -> lmdb.Transaction[bytes]:
        """Begin the write transaction. The transaction must end on the thread that has begun it."""
        with lmdb_errors("begin a transaction"):
            return self._env.begin(write=True)

    def commit(self, txn: lmdb.Transaction[bytes]) -> None:
        """Commit the transaction of `begin`, but not the index."""
        txn.commit()
        self._are_long_keys_committed = True
        self.clear_stale_readers()

    def roll_back(self) -> None:
        """Return to the last commit, after the transaction of `begin` was aborted. The index is built again,
        because its commits are not those of the data file.
        """
        if not self._are_long_keys_committed:
            self._long_keys, self._are_long_keys_committed = None, True
        self.index.abort()
        self._reopen_index()

    def _reopen_index(self) -> None:
        try:
            with self._readers_changed:
                if not self._readers:
                    self.index.close()  # Free it before the next one is built. Even ended transactions would keep it.
                self.index = self._empty_index()
            self.index = self._checked_index(self.map_bytes, self._env) or self.index
        except DiskFullError as error:
            # After a DiskFullError, the caller would go on, with a store that seems to have no keys.
            raise StorageError(str(error)) from error

    def reader(self) -> Reader:
        """Begin a read transaction on the committed state, for the store's own use. Unlike `view`, this ignores
        `VIEWS_MAX`, which keeps slots in the reader table free for the store.
        """
        with self._readers_changed:
            with lmdb_errors("begin a read transaction"):
                reader = Reader(self, self._env.begin(buffers=False))
            self._readers += 1
        return reader

    def view(self) -> Reader:
        """Begin a read transaction on the committed state, for use by code outside of the store.

        Raises:
            ResourceExhausted: `VIEWS_MAX` read transactions are already open, or other processes use all slots of
                LMDB's reader table.
        """
        with self._readers_changed:
            if self._readers >= VIEWS_MAX:
                raise ResourceExhausted(TOO_MANY_REQUESTS)
            try:
                return self.reader()
            except StorageError as error:
                if isinstance(error.__cause__, lmdb.ReadersFullError):
                    raise ResourceExhausted(TOO_MANY_REQUESTS) from None
                raise

    def _reader_closed(self) -> None:
        with self._readers_changed:
            self._readers -= 1
            self._readers_changed.notify_all()

    def _wait_for_readers(self) -> None:
        self.waiting.set()
        while self._readers:
            self._abort_copies()
            self._readers_changed.wait()
        self.waiting.clear()

    def _abort_copies(self) -> None:
        for sender in [one for one, is_slow in self._copies.items() if is_slow or self._aborts_all_copies]:
            del self._copies[sender]
            with suppress(OSError):  # The receiver has been closed.
                sender.shutdown(socket.SHUT_RDWR)

    def abandon_copies(self) -> None:
        """From now on, abort even the copies that are not slow. A member that stops would not send them anyway."""
        self._aborts_all_copies = True

    def clear_stale_readers(self) -> int:
        """Free the slots of dead processes in LMDB's reader table, and return the number of these slots."""
        return self._env.reader_check()

    # --- size ---------------------------------------------------------------------------------------------------------

    @property
    def map_bytes(self) -> int:
        return self._env.info()["map_size"]

    @property
    def file_bytes(self) -> int:
        """Disk space that the data file takes. This is less than its length, because the file is sparse."""
        return (self.path / DATA_FILE).stat().st_blocks * 512

    @cached_property
    def page_bytes(self) -> int:
        return self._env.stat()["psize"]

    @property
    def committed_bytes(self) -> int:
        """Size of the data file up to the highest page that any commit has used, including free pages."""
        return (self._env.info()["last_pgno"] + 1) * self.page_bytes

    @property
    def room_bytes(self) -> int:
        """Size of the pages that can be added before the map is full."""
        return self.map_bytes - self.committed_bytes

    def use(self, txn: lmdb.Transaction[bytes], index_txn: lmdb.Transaction[bytes]) -> Use:
        """Measure the databases that these transactions show."""
        stored, attached = [self._stored_index, self.meta, self.leases, self.lease_deadlines], [self.lease_keys]
        if (long := self._long_keys) is not None:
            stored += long.index, long.order
            attached.append(long.lease_keys)
        stats, values = [txn.stat(database) for database in stored], txn.stat(self.revisions)
        index_bytes = self.index.estimate_bytes(index_txn)
        # The count of these pages keeps those of ended leases for ever, even in copies (`_mdb_cursor_del` in mdb.c).
        # An attached key takes about as much as an entry of the index.
        key_pages = index_bytes / max(1, values["entries"]) / self.page_bytes
        for one in map(txn.stat, attached):
            pages = min(one["leaf_pages"], ceil(key_pages * one["entries"]))
            stats.append({**one, "leaf_pages": pages, "branch_pages": 0})
        return Use(
            stored_bytes=sum(map(bytes_of, [*stats, values])),
            memory_bytes=self.index.memory_bytes(index_txn),
            index_bytes=index_bytes,
            scattered_pages=sum(max(1, one["leaf_pages"], one["entries"] // VERSIONS_PER_PAGE_MIN) for one in stats),
        )

    def grow(self) -> None:
        """Enlarge the maps. Waits for open readers. The caller must not have a write transaction open."""
        with self._readers_changed:
            self._wait_for_readers()
            self._set_map(self.map_bytes + spare_bytes(self.map_bytes))
            self._grow_index()

    def grow_if_half_full(self) -> bool:
        """Enlarge the maps that have used half of their `spare_bytes`, unless a reader is open. Never waits."""
        with self._readers_changed:
            spare = spare_bytes(self.map_bytes)
            is_half_full = GROWTH_FACTOR * self.room_bytes <= spare
            is_index_tight = self.index.needs_room()
            if is_index_tight or self.room_bytes < ROOM_SHARE_MIN * spare:
                self._abort_copies()
            if self._readers or not (is_half_full or is_index_tight):
                return False
            self._set_map(self.map_bytes + spare if is_half_full else self.map_bytes)
            self._grow_index()
            return True

    def _set_map(self, size: int) -> None:
        """Set the size of the map. The file is enlarged first, so that no page can lie beyond its end."""
        size = round_up(size)
        data = self.path / DATA_FILE
        try:
            if data.stat().st_size < size:
                os.truncate(data, size)
        except OSError as error:
            raise StorageError(f"cannot lengthen {data} to {size} bytes: {error.strerror}") from error
        with lmdb_errors("grow the map"):
            if size > self.map_bytes:
                self._read_ahead = None  # The map can move.
                self._env.set_mapsize(size)
            exclude_from_core_dumps(data.resolve())  # The file loses its name if a snapshot replaces it.

    def _grow_index(self) -> None:
        with lmdb_errors("grow the map"):
            self.index.grow_for(self.map_bytes // GROWTH_FACTOR)

    # --- the kernel's cache -------------------------------------------------------------------------------------------

    def reading(self, records: int) -> ReadAhead:
        """Return a context manager for the next part of a read that has about this many records left."""
        if records < LONG_READ_RECORDS or not self._fits_into_cache():
            return NO_READ_AHEAD
        if self._read_ahead is None:
            self._read_ahead = ReadAhead(self.path / DATA_FILE)
        return self._read_ahead

    def _fits_into_cache(self) -> bool:
        return 2 * self.committed_bytes <= self._memory_limit_bytes

    @cached_property
    def _memory_limit_bytes(self) -> int:
        """A cgroup's limit includes the kernel's cache."""
        return memory_limit_bytes()

    def fetch_file(self) -> None:
        """Bring the data file into the kernel's cache, before a reader would fetch all of it page by page. The reader
        must be open already. This is only a hint: the reader works even if the file cannot be opened any more.
        """
        if not self._fits_into_cache():
            return  # The end of the file would push its beginning out of the cache.
        with suppress(OSError), (self.path / DATA_FILE).open("rb") as file:
            fetch(file.fileno(), 0, self.committed_bytes)

    # --- copies and closing -------------------------------------------------------------------------------------------

    def copy_to(self, descriptor: int, reader: Reader) -> None:
        """Write the state that `reader` sees to a file, without free pages. Any thread may call this, even while the
        store changes.

        Raises:
            CorruptionError, DiskFullError, StorageError
        """
        self.fetch_file()
        with lmdb_errors("copy the state", descriptor):
            self._env.copyfd(descriptor, compact=True, txn=reader.txn)

    def copied(self, reader: Reader, *, is_slow: bool = False) -> Generator[bytes]:
        """Return the output of `copy_to` in pieces, without a file. The caller must close the iterator, unless it reads
        all pieces. `reader` is closed when the copy ends.

        A copy `is_slow` if another host sets its pace. The store never waits for such a copy, but aborts it.

        Raises:
            CorruptionError, StorageError
        """
        reader.release_index()  # The copy does not need it, and it would keep old pages in memory.
        receiver, sender = socket.socketpair()

        def copy() -> None:
            with sender, reader, self.abortable(sender, is_slow=is_slow):
                self.copy_to(sender.fileno(), reader)

        with ThreadPoolExecutor(1, thread_name_prefix="raftkv-copy") as pool, receiver:
            copying = pool.submit(copy)
            while piece := receiver.recv(PIECE_BYTES):
                yield piece
            copying.result()

    @contextmanager
    def abortable(self, sender: socket.socket, *, is_slow: bool = True) -> Iterator[None]:
        """Shut this socket down if the store would have to wait for a reader. Errors then become CopyAbortedError.

        Without `is_slow`, this happens only after `abandon_copies`.
        """
        with self._readers_changed:
            self._copies[sender] = is_slow
            self._readers_changed.notify_all()
        try:
            yield
        except StorageError as error:
            if sender in self._copies:
                raise
            raise CopyAbortedError("the copy was aborted, because the database must grow or be closed") from error
        finally:
            with self._readers_changed:
                self._copies.pop(sender, None)

    def close(self) -> None:
        """Wait until all read transactions have ended, then close the LMDB environments."""
        self.index.abort()
        with self._readers_changed:
            self._wait_for_readers()
            self._env.close()
            self.index.close()


def _open(path: Path, map_bytes: int) -> lmdb.Environment:
    """Open LMDB's environment. A lock file that belongs to another data file is replaced."""
    with disk_errors(f"cannot create {path}"):
        if not path.exists():  # py-lmdb would give it the mode of the files, so that only root could enter it.
            path.mkdir(mode=0o700)
    while True:
        env = lmdb.open(
            str(path),
            map_size=map_bytes,
            max_dbs=16,
            max_readers=READERS_MAX,
            subdir=True,
            create=True,
            mode=0o600,
            sync=True,
            metasync=True,
            writemap=False,
            readahead=False,
            **LMDB_0_9_OPTIONS,
        )
        with env.begin() as txn:
            lock_matches = txn.id() == env.info()["last_txnid"]
        if lock_matches:
            return env
        env.close()
        (path / LOCK_FILE).unlink(missing_ok=True)
