"""Finds the keys and leases that a full store may delete (*evict*), a bounded slice at a time.

The ID of its lease marks a key as evictable (`raftkv.pb.evictable`). Values are stored in the order of their writes, so
finding the oldest needs no index.
"""

from __future__ import annotations

from itertools import islice
from typing import Final, NamedTuple

from raftkv.pb.evictable import ENDLESS_S, EVICTABLE_LEASES
from raftkv.pb.mvcc_pb2 import KeyValue
from raftkv.state.mvcc.store import Store

SLICE_RECORDS: Final = 1000
SLICE_BYTES: Final = 1 << 20
SLICE_LEASES: Final = 128
OVERHEAD_BYTES: Final = 100
"""Estimated size of a value's entries in the index and in its lease, without the key."""


class Written(NamedTuple):
    """An evictable key, which might have been changed since."""

    key: bytes
    revision: int
    size_bytes: int


def oldest_keys(store: Store, position: bytes) -> tuple[list[Written], bytes]:
    """Read a slice of the values from `position` on (empty: from the first). Returns the current evictable ones, and the
    next position, which is unchanged at the end.
    """
    cursor, found, read_bytes = store.revisions_cursor, list[tuple[bytes, Written]](), 0
    for lmdb_key, stored in islice(cursor if cursor.set_range(position) else (), SLICE_RECORDS):
        if (item := KeyValue.FromString(stored)).lease in EVICTABLE_LEASES:
            size = len(stored) + 2 * len(item.key) + OVERHEAD_BYTES
            found.append((lmdb_key, Written(item.key, item.mod_revision, size)))
        position, read_bytes = lmdb_key + b"\0", read_bytes + len(stored)
        if read_bytes >= SLICE_BYTES:
            break
    return [one for lmdb_key, one in found if (store.latest(one.key) or b"").startswith(lmdb_key)], position


def unused_leases(store: Store, ids: range) -> tuple[list[int], range]:
    """Read a slice of the leases with these IDs. Returns those that never expire and have no keys, and the remaining
    IDs.
    """
    leases = store.leases
    read = list(islice(leases.ids_in(ids), SLICE_LEASES))
    endless = (lease.id for lease in map(leases.get, read) if lease is not None and lease.ttl_s >= ENDLESS_S)
    # A lease lists keys that are too long for LMDB apart from the others.
    unused = [one for one in endless if leases.next_short_key(one, b"") is None and not leases.long_keys(one)]
    return unused, range(read[-1] + 1 if read else ids.stop, ids.stop)
