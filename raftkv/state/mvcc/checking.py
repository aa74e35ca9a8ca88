"""Checks a whole data file before LMDB opens it. The check takes about 1 µs per record.

The module `lmdb_file` checks the structure of the file, so that a lookup finds every record. This module checks the
content of the records:

- Each record in the database `meta` has a checksum.
- The hashes of all index entries must add up to the sum that the file contains, so no entry is missing, changed or
  duplicated.
- Each index entry has the checksum of its value. The checksums in the index must match the stored values.
- The hashes of all leases, with their deadlines and keys, must add up to another sum in the file.

If the state is damaged, the check raises CorruptionError. A node neither uses nor repairs a damaged state: instead,
`raftkv.server.startup.rebuilding` replaces the member.
"""

from __future__ import annotations

from pathlib import Path
from zlib import crc32

from raftkv.errors import DataDirError
from raftkv.state.mvcc.lmdb_file import DUPLICATES, PageFile, Tree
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
    VERSION,
    VERSION_CHECKSUM,
    unseal,
)

_LEASES = {b"leases": LEASES_SALT, b"lease_deadlines": LEASE_DEADLINES_SALT, b"lease_keys": LEASE_KEYS_SALT}
_DATABASES = (
    {b"revisions": 0, b"index": DUPLICATES, b"meta": 0} | dict.fromkeys(_LEASES, 0) | {b"lease_keys": DUPLICATES}
)
_LONG_KEYS = {b"long_index": DUPLICATES, b"long_order": 0, b"long_lease_keys": DUPLICATES}
"""The databases for long keys. They are created together, so a data file has all three or none."""
_OLD_COUNTERS_BYTES = {32: "checksums", 44: "leases"}
"""Old file formats, by the size of their record of counters, with the feature that they lack."""
_unpack_checksum = VERSION_CHECKSUM.unpack


def check_state(path: Path) -> None:
    """Check a whole data file. The file must not be open in any process. An empty file is valid, because LMDB has not
    written anything to it yet.

    Raises:
        CorruptionError: the file is damaged.
        DataDirError: the file has an old format, without checksums or without leases.
        StorageError: the file cannot be read.
    """
    if path.stat().st_size == 0:
        return  # An empty file is left if the process ended while it created the file, and LMDB will create it again.
    with PageFile(path) as file:
        trees = file.subtrees()
        known = _DATABASES | _LONG_KEYS
        if not trees.keys() <= known.keys():
            raise file.damaged(f"it has the databases {sorted(trees)}")
        for name, tree in trees.items():
            if tree.flags != known[name] or tree.padding:
                raise file.damaged(f"the database {name!r} is of another kind")
        if b"meta" in trees:
            _check_records(file, trees)
        file.take_free_pages()


def _check_records(file: PageFile, trees: dict[bytes, Tree]) -> None:
    set_hash, lease_hash = _set_hashes_of_meta(file, trees[b"meta"])
    has_long_keys = not trees.keys().isdisjoint(_LONG_KEYS)
    missing = (_DATABASES.keys() | (_LONG_KEYS if has_long_keys else {})) - trees.keys()
    if missing:
        raise file.damaged(f"it lacks the databases {sorted(missing)}")
    found, values_named = _sums_of_index(file, trees[b"index"], 0)
    entries = trees[b"index"].entries
    leases = dict(_LEASES)
    if has_long_keys:
        long_found, long_named = _sums_of_index(file, trees[b"long_index"], LONG_INDEX_SALT)
        found += long_found + _sum_of_entries(file, trees[b"long_order"], LONG_ORDER_SALT)
        values_named += long_named
        entries += trees[b"long_index"].entries
        leases[b"long_lease_keys"] = LONG_LEASE_KEYS_SALT
    found &= SET_HASH_MASK
    if found != set_hash:
        raise file.damaged(f"the set hash of the index is {found:#x}, not {set_hash:#x}")
    lease_found = sum(_sum_of_entries(file, trees[name], salt) for name, salt in leases.items()) & SET_HASH_MASK
    if lease_found != lease_hash:
        raise file.damaged(f"the set hash of the leases is {lease_found:#x}, not {lease_hash:#x}")
    values = trees[b"revisions"]
    if _sum_of_values(file, values) != values_named or entries != values.entries:
        raise file.damaged("the values are not those that the index names")


def _set_hashes_of_meta(file: PageFile, meta: Tree) -> tuple[int, int]:
    """Check every record in `meta`, and return the stored sums of the checksums of all index entries and of all leases.
    Before the first commit, both are 0.
    """
    set_hash = lease_hash = 0
    for leaf in file.leaves(meta):
        for key, stored in leaf:
            if key == COUNTERS_KEY and (lacking := _OLD_COUNTERS_BYTES.get(len(stored))) is not None:
                raise DataDirError(f"{file.path} was written by a raftkv before 0.1.0, without {lacking}")
            value = unseal(key, stored, file.path)
            if key == COUNTERS_KEY:
                *_, set_hash, _, lease_hash = COUNTERS.unpack(value)
    return set_hash, lease_hash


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
