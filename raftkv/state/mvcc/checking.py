"""Checks a whole data file before LMDB opens it. The check takes 2 to 5 µs for each record that it decodes.

The module `lmdb_file` checks the structure of the file, so that a lookup finds every record. This module checks the
content of the records:

- Each record in the database `meta` has a checksum.
- The index entries are computed from the values. Their hashes must add up to the *set hash*, a sum that the file
  contains, so no value is missing, changed or duplicated.
- An old file (`upgrade`) contains its index, which must have that sum, and the checksums of the stored values.
- The hashes of all leases, with their deadlines and keys, must add up to another sum in the file.

If the state is damaged, the check raises CorruptionError. A node neither uses nor repairs a damaged state: instead,
`raftkv.startup.rebuilding` replaces the member.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from zlib import crc32

from google.protobuf.message import DecodeError

from raftkv.errors import DataDirError
from raftkv.state.mvcc.lmdb_file import DUPLICATES, Meta, PageFile, Tree
from raftkv.state.mvcc.memory_index import Pair, entries_of
from raftkv.state.mvcc.page_groups import Groups, check_groups, has_groups
from raftkv.state.mvcc.schema import (
    COUNTERS,
    COUNTERS_KEY,
    LEASE_DEADLINES_SALT,
    LEASE_KEYS_SALT,
    LEASES_SALT,
    LONG_INDEX_SALT,
    LONG_LEASE_KEYS_SALT,
    LONG_ORDER_SALT,
    REVISION_BYTES,
    SET_HASH_MASK,
    SWEPT_KEY,
    VERSION,
    VERSION_CHECKSUM,
    unseal,
)

_LEASES = {b"leases": LEASES_SALT, b"lease_deadlines": LEASE_DEADLINES_SALT, b"lease_keys": LEASE_KEYS_SALT}
_DATABASES = (
    {b"revisions": 0, b"index": DUPLICATES, b"meta": 0} | dict.fromkeys(_LEASES, 0) | {b"lease_keys": DUPLICATES}
)
_LONG_KEYS = {b"long_index": DUPLICATES, b"long_order": 0, b"long_lease_keys": DUPLICATES}
"""The databases for keys that are too long for LMDB (`long_keys`). They are created together, so a data file has all
three or none.
"""
_OLD_COUNTERS_BYTES = {32: "checksums", 44: "leases"}
"""Old file formats, by the size of their record of counters, with the feature that they lack."""
_unpack_checksum = VERSION_CHECKSUM.unpack

Found = Callable[[PageFile, list[Pair], list[Pair]], object]
"""Receives the computed index entries of short and of long keys; at least once, if the index is not in the file."""


@dataclass(frozen=True, slots=True)
class Checked:
    """The set hash of an intact file's index, and its groups of pages (`page_groups`), if requested."""

    set_hash: int = 0
    groups: Groups = field(default_factory=dict)


def check_state(
    path: Path,
    found: Found = lambda file, short, long: None,
    *,
    meta: Meta | None = None,
    unchanged: Groups | None = None,
) -> Checked:
    """Check a whole data file. An empty file is valid, because LMDB has not written anything to it yet.

    Args:
        path: the file, to which no process may write meanwhile, unless `meta` is given.
        found: receives the index entries.
        meta: see `PageFile`.
        unchanged: asks for the groups of pages. These are not decoded again, because `Checksums` has just read them.

    Raises:
        CorruptionError: the file is damaged.
        DataDirError: the file has an old format, without checksums or without leases.
        StorageError: the file cannot be read.
    """
    if path.stat().st_size == 0:
        return Checked()  # The process ended while it created the file, and LMDB will create it again.
    with PageFile(path, meta) as file:
        trees = file.subtrees()
        known = _DATABASES | _LONG_KEYS
        if not trees.keys() <= known.keys():
            raise file.damaged(f"it has the databases {sorted(trees)}")
        for name, tree in trees.items():
            if tree.flags != known[name] or tree.padding:
                raise file.damaged(f"the database {name!r} is of another kind")
        checked = _check_records(file, trees, found, unchanged) if b"meta" in trees else Checked()
        file.take_free_pages()
    return checked


def contains_index(path: Path) -> bool:
    """Return whether opening a data file would `upgrade` it. Raises CorruptionError and StorageError."""
    if path.stat().st_size == 0:
        return False
    with PageFile(path) as file:
        meta = file.subtrees().get(b"meta")
        return meta is not None and _check_meta(file, meta)[2]


def check_index_copy(path: Path, *, set_hash: int, entries: int) -> None:
    """Check a copy of a `MemoryIndex` against the figures of its data file. Raises CorruptionError and StorageError."""
    with PageFile(path, has_directory=False) as file:
        trees = file.subtrees()
        short, long = trees[b"index"], trees[b"long_index"]
        found = _sum_of_entries(file, short, 0) + _sum_of_entries(file, long, LONG_INDEX_SALT)
        if (found & SET_HASH_MASK, short.entries + long.entries) != (set_hash, entries):
            raise file.damaged("the index in memory does not match the database")


def _check_records(file: PageFile, trees: dict[bytes, Tree], found: Found, unchanged: Groups | None) -> Checked:
    set_hash, lease_hash, has_index = _check_meta(file, trees[b"meta"])
    has_long_keys = not trees.keys().isdisjoint(_LONG_KEYS)
    missing = (_DATABASES.keys() | (_LONG_KEYS if has_long_keys else {})) - trees.keys()
    if missing:
        raise file.damaged(f"it lacks the databases {sorted(missing)}")
    index_hash, values_named = _sums_of_index(file, trees[b"index"], 0)
    entries = trees[b"index"].entries
    leases = dict(_LEASES)
    if has_long_keys:
        long_hash, long_named = _sums_of_index(file, trees[b"long_index"], LONG_INDEX_SALT)
        index_hash += long_hash + _sum_of_entries(file, trees[b"long_order"], LONG_ORDER_SALT)
        values_named += long_named
        entries += trees[b"long_index"].entries
        leases[b"long_lease_keys"] = LONG_LEASE_KEYS_SALT
    values = trees[b"revisions"]
    indexed = Checked() if has_index else _index_values(file, values, found, unchanged)
    index_hash += indexed.set_hash
    index_hash &= SET_HASH_MASK
    if index_hash != set_hash:
        raise file.damaged(f"the set hash of the index is {index_hash:#x}, not {set_hash:#x}")
    lease_found = sum(_sum_of_entries(file, trees[name], salt) for name, salt in leases.items()) & SET_HASH_MASK
    if lease_found != lease_hash:
        raise file.damaged(f"the set hash of the leases is {lease_found:#x}, not {lease_hash:#x}")
    if has_index and (_sum_of_values(file, values) != values_named or entries != values.entries):
        raise file.damaged("the values are not those that the index names")
    return Checked(set_hash, indexed.groups)


def _check_meta(file: PageFile, meta: Tree) -> tuple[int, int, bool]:
    """Check every record in `meta`. Returns the stored set hashes of the index and of the leases, which are 0 before
    the first commit, and whether the index is in the file.
    """
    set_hash = lease_hash = 0
    has_index = True
    for leaf in file.leaves(meta):
        for key, stored in leaf:
            if key == COUNTERS_KEY and (lacking := _OLD_COUNTERS_BYTES.get(len(stored))) is not None:
                raise DataDirError(f"{file.path} was written by an unreleased raftkv, without {lacking}")
            value = unseal(key, stored, file.path)
            if key == COUNTERS_KEY:
                *_, set_hash, _, lease_hash = COUNTERS.unpack(value)
            has_index &= key != SWEPT_KEY
    return set_hash, lease_hash, has_index


def _index_values(file: PageFile, values: Tree, found: Found, unchanged: Groups | None) -> Checked:
    """Pass the index entries of all values outside of `unchanged` to `found`, and compute the set hash of all."""

    def decode(records: list[Pair]) -> tuple[int, bool]:
        try:
            short, long, set_hash = entries_of(records)
        except (DecodeError, struct.error) as error:
            raise file.damaged(f"a value cannot be decoded ({error})") from error
        if not all(key and len(packed) == VERSION.size for key, packed in short + long):
            raise file.damaged("a value lacks its key or its revision")
        found(file, short, long)
        return set_hash, bool(long)

    found(file, [], [])
    if unchanged is None or not has_groups(values):
        return Checked(sum(decode(leaf)[0] for leaf in file.leaves(values)))
    groups = check_groups(file, values, unchanged, decode)
    return Checked(sum(one.set_hash for one in groups.values()), groups)


def _sums_of_index(file: PageFile, index: Tree, salt: int) -> tuple[int, int]:
    """Return the sum of the checksums of all index entries, and the sum of the value checksums that they contain."""
    set_hash = values = 0
    for leaf in file.leaves(index):
        for key, packed in leaf:
            if len(packed) != VERSION.size:
                raise file.damaged(f"an entry of the index, of {key!r}, has {len(packed)} bytes")
            set_hash += crc32(key + packed, salt)
            values += crc32(packed[:REVISION_BYTES], _unpack_checksum(packed)[0])
    return set_hash, values


def _sum_of_entries(file: PageFile, tree: Tree, salt: int) -> int:
    """Return the sum of the checksums of all entries in one database, which is a part of a set hash."""
    return sum(crc32(key + value, salt) for leaf in file.leaves(tree) for key, value in leaf)


def _sum_of_values(file: PageFile, values: Tree) -> int:
    """Compute the sum of the checksums of all stored values. Each checksum covers a value and its revision."""
    return sum(crc32(revision, crc32(stored)) for leaf in file.leaves(values) for revision, stored in leaf)
