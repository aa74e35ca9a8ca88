"""Estimates the share of old versions in the stored data from a sample, without reading the whole database."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from raftkv.pb.stored_values import user_key_of
from raftkv.state.mvcc.lmdb_library import lmdb_errors
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, REVISION, REVISION_BYTES, VERSION
from raftkv.state.mvcc.store import Store

SAMPLES: Final = 200


def prepare_history_share(store: Store) -> Callable[[], float]:
    """Return a function that estimates the share of old versions in the stored bytes. Call it once, on any thread.

    Raises:
        ResourceExhausted: too many snapshots or hashes of the state are in progress.
    """
    store.commit_index()
    gaps = store.gaps
    revisions, versions, reader = store.environment.revisions, store.environment.index.short_keys, store.reader()

    def run() -> float:
        with (
            reader,
            lmdb_errors("sample the history"),
            reader.txn.cursor(revisions) as values,
            reader.index_txn.cursor(versions) as index,
        ):
            if not values.first():
                return 0.0
            first = REVISION.unpack(values.key())[0]
            values.last()
            last = REVISION.unpack(values.key())[0]
            sizes, choose = {True: 0, False: 0}, random.Random(last)
            positions = gaps.position_of(first), gaps.position_of(last)
            for _ in range(SAMPLES):
                values.set_range(REVISION.pack(gaps.revision_at(choose.randint(*positions)), 0))
                stored = values.value()
                key = user_key_of(stored)
                # Skip keys that are too long for LMDB, because they are in another index.
                if len(key) <= KEY_BYTES_MAX:
                    newest = index.value() if index.set_key(key) and index.last_dup() else b""
                    is_current = newest[:REVISION_BYTES] == values.key() and VERSION.unpack(newest)[3] > 0
                    sizes[is_current] += len(stored)
            return sizes[False] / max(1, sum(sizes.values()))

    return run
