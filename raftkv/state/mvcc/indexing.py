"""Builds the index of a data file while the file is checked: from its values, or with the help of the `start_cache`.

With the cache, every page in use is still read before LMDB opens the file. The result is exactly the right index:

1. The cached index has the entries of all records in unchanged groups of pages (`page_groups`).
2. The records of all other groups are decoded, and their entries are added. The index now lacks no entry.
3. Entries whose values are not in the file are removed. The index still lacks no entry.
4. If it then has as many entries as the file has values, it has no wrong one.

After any error or doubt, the cache is deleted, and the check begins again without it. Only that check declares damage.
"""

from __future__ import annotations

import logging
from contextlib import nullcontext
from pathlib import Path
from typing import Final

import lmdb

from raftkv.errors import StorageError
from raftkv.state.mvcc.checking import check_state
from raftkv.state.mvcc.lmdb_file import PageFile, Pair
from raftkv.state.mvcc.lmdb_library import LMDB_0_9_OPTIONS, lmdb_errors
from raftkv.state.mvcc.memory_index import MemoryIndex
from raftkv.state.mvcc.page_groups import Checksums, Groups
from raftkv.state.mvcc.schema import COUNTERS, COUNTERS_KEY, REVISION, REVISION_BYTES
from raftkv.state.mvcc.start_cache import CACHE_FILE, StartCache, UnusableCacheError, discard, read_cache
from raftkv.system.memory_limit import index_bytes_max, memory_limit_bytes

log = logging.getLogger("raftkv.state")

UNCHANGED_SHARE_MIN: Final = 0.5
"""If fewer of the cached entries are known to be right, building a new index is faster than correcting that one."""


def check_and_index(
    path: Path, directory: Path, *, data_bytes: int, opened: lmdb.Environment | None = None
) -> MemoryIndex | None:
    """Check a data file as `check_state` does, and return its index. Returns None if the file contains the index, or
    does not exist. `directory` might contain a cache. For `data_bytes`, see `MemoryIndex`.

    If this process has the file open, pass it as `opened`, because LMDB must not open it twice.
    """
    if not path.exists():
        return None
    if (directory / CACHE_FILE).exists():
        try:
            return _from_cache(path, read_cache(directory), data_bytes, opened)
        except (UnusableCacheError, StorageError, OSError, lmdb.Error) as error:
            log.info("%s is not used, so this check takes longer: %s", directory / CACHE_FILE, error)
            discard(directory / CACHE_FILE)
    return _from_values(path, directory, data_bytes)


def _from_values(path: Path, directory: Path, data_bytes: int) -> MemoryIndex | None:
    memory: MemoryIndex | None = None

    def found(file: PageFile, short: list[Pair], long: list[Pair]) -> None:
        nonlocal memory
        memory = memory or MemoryIndex(directory, data_bytes=max(data_bytes, file.used_bytes))
        memory.add(short, long)

    with lmdb_errors("build the index"):
        try:
            check_state(path, found)
        finally:
            if memory is not None:
                memory.commit()
    return memory


def _from_cache(path: Path, cache: StartCache, data_bytes: int, opened: lmdb.Environment | None) -> MemoryIndex:
    if cache.index.size_bytes > index_bytes_max(memory_limit_bytes()):
        raise UnusableCacheError("memory is short, and a new index is smaller")
    # The order of the keys that are too long for LMDB (`long_keys`) has no checksum, so their databases are always
    # built from the values.
    unchanged = Checksums(path, {at: one for at, one in cache.groups.items() if not one.has_long_keys}).unchanged()
    if sum(one.records for one in unchanged.values()) < UNCHANGED_SHARE_MIN * cache.index.entries:
        raise UnusableCacheError("most pages of the database have changed")
    with PageFile(path) as file:
        data_bytes = max(data_bytes, file.used_bytes)
    memory = MemoryIndex(cache.path.parent, data_bytes=data_bytes, fill=cache.copy_index)
    try:
        _correct(memory, path, unchanged, opened)
        memory.commit()
    except BaseException:
        memory.abort()
        memory.close()
        raise
    log.info("%s has saved the decoding of %d records", cache.path, sum(one.records for one in unchanged.values()))
    return memory


def _correct(memory: MemoryIndex, path: Path, unchanged: Groups, opened: lmdb.Environment | None) -> None:
    """Check the data file, and turn the cached index into its index."""
    memory.drop_long_keys()
    groups = check_state(path, lambda _, short, long: memory.add(short, long), unchanged=unchanged).groups
    if not groups:
        raise UnusableCacheError("the database is small, or contains its index")
    records = sum(one.records for one in groups.values())
    if memory.entry_count > records:
        with _open_to_read(path) if opened is None else nullcontext(opened) as env:
            _remove_compacted(memory, env, memory.entry_count - records)
    if memory.entry_count != records:
        raise UnusableCacheError("it belongs to other data")


def _open_to_read(path: Path) -> lmdb.Environment:
    return lmdb.open(str(path), subdir=False, readonly=True, lock=False, readahead=False, max_dbs=2, **LMDB_0_9_OPTIONS)


def _remove_compacted(memory: MemoryIndex, env: lmdb.Environment, count: int) -> None:
    """Remove up to `count` entries whose values have left the checked file. Compaction removes a key's oldest first."""
    memory.uncached_count += count
    values, meta = env.open_db(b"revisions", create=False), env.open_db(b"meta", create=False)
    with env.begin(values) as txn, memory.txn.cursor(memory.short_keys) as entries:
        _, compact_revision, *_ = COUNTERS.unpack_from(txn.get(COUNTERS_KEY, b"", db=meta))
        kept = REVISION.pack(max(0, compact_revision), 0)
        is_stored = txn.cursor().set_key
        has_more = entries.first()
        while has_more and count:
            key, oldest = entries.item()
            if oldest >= kept or is_stored(oldest[:REVISION_BYTES]):
                has_more = entries.next_nodup()
            else:
                entries.delete()
                count -= 1
                has_more = entries.set_range(key)
