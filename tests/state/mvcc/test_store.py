"""Writes of several keys at a time."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.lease import commands as leases
from raftkv.state.mvcc import meta
from raftkv.state.mvcc.hashing import StateHash, hash_now
from raftkv.state.mvcc.reading import read_range
from raftkv.state.mvcc.schema import COUNTERS_KEY
from raftkv.state.mvcc.store import Put, Store

FIRST_LEASE, SECOND_LEASE = 7, -(2**63)
NEW: list[Put] = [(b"a", b"1", 0), (b"b", b"", FIRST_LEASE), (b"c" * 200, bytes(20_000), SECOND_LEASE), (b"d", b"4", 0)]
CHANGED: list[Put] = [(b"d", b"", SECOND_LEASE), (b"b", b"5", 0), (b"e", b"6", FIRST_LEASE)]
REPEATED: list[Put] = [(b"a", b"7", FIRST_LEASE), (b"f", b"8", 0), (b"a", b"9", 0), (b"f", b"10", SECOND_LEASE)]
LONG: list[Put] = [(b"a", b"11", 0), (b"g" * 600, b"12", FIRST_LEASE), (b"b", b"13", 0)]


def stored_after(path: Path, writes: list[list[Put]], *, together: bool) -> tuple[StateHash, bytes | None, int]:
    """The hash of the contents, the counters with the hashes of indexes and leases, and the number of keys."""
    store = Store(path, map_bytes=1 << 24)
    for lease in (FIRST_LEASE, SECOND_LEASE):
        leases.grant(store, rpc.LeaseGrantRequest(ID=lease, TTL=60))
    keys = rpc.RangeRequest(key=b"a", range_end=b"z", count_only=True)
    for puts in writes:
        read_range(store, keys)  # The store caches this count, and keeps it up to date.
        if together:
            store.put_all(puts)
        else:
            for put in puts:
                store.put(*put)
        store.end_write()
    count = rpc.RangeResponse.FromString(read_range(store, keys)).count
    hashed = hash_now(store, 0)
    store.commit()
    counters = meta.get(store, COUNTERS_KEY)
    store.close()
    return hashed, counters, count


@pytest.mark.parametrize("writes", [[NEW], [NEW, CHANGED], [NEW, REPEATED], [NEW, LONG, CHANGED]])
def test_puts_of_one_write_are_stored_as_if_made_one_by_one(tmp_path: Path, writes: list[list[Put]]) -> None:
    """The data must not depend on which way a member takes."""
    together = stored_after(tmp_path / "together", writes, together=True)

    assert together == stored_after(tmp_path / "one by one", writes, together=False)
