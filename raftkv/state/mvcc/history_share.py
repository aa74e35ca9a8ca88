"""Estimates the share of old versions in the stored data from a sample, without reading the whole database.

The sample is drawn from the pages. Random revisions would be a poor sample: after a compaction, most of them have no
record, and one deletion can have more records than all other revisions.

Source: Knuth, "Estimating the efficiency of backtrack programs": a random path counts as often as there were choices.
"""

from __future__ import annotations

import random
import struct
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Final

from raftkv.errors import TOO_MANY_REQUESTS, CorruptionError, ResourceExhausted, StorageError
from raftkv.pb.stored_values import user_key_of
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.lmdb_file import Meta, PageFile
from raftkv.state.mvcc.lmdb_library import lmdb_errors
from raftkv.state.mvcc.long_keys import digest_of
from raftkv.state.mvcc.memory_index import VERSION_BYTES
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, REVISION_BYTES, TOMBSTONE, VERSION_COUNT
from raftkv.state.mvcc.store import Store

SAMPLES: Final = 400
"""The standard error is then at most 2.5 % of the stored data, if the values have similar sizes."""


def prepare_history_share(store: Store) -> Callable[[], float]:
    """Return a function that estimates the share of old versions in the stored bytes. Call it once, on any thread.

    Raises:
        ResourceExhausted: too many snapshots or hashes of the state are in progress, or no file can be opened.
    """
    store.commit_index()
    path, revisions, index = store.environment.path / DATA_FILE, store.environment.revisions, store.environment.index
    with _opened(path) as file:
        meta = file.meta
    reader = store.reader()

    def is_current(revision: bytes, key: bytes) -> bool:
        database, index_key = (
            (index.short_keys, key) if len(key) <= KEY_BYTES_MAX else (index.long_index, digest_of(key))
        )
        with reader.index_txn.cursor(database) as versions:
            newest: bytes = versions.value() if versions.set_key(index_key) and versions.last_dup() else b""
        return newest[:REVISION_BYTES] == revision and newest[VERSION_COUNT] != TOMBSTONE

    def run() -> float:
        sizes = {True: 0, False: 0}
        with reader, lmdb_errors("sample the history"), _opened(path, meta) as file:
            for revision, weight in _sample(file).items():
                stored = reader.txn.get(revision, b"", db=revisions)
                if not stored:
                    raise file.damaged(f"a lookup does not find the record {revision!r}")
                sizes[is_current(revision, user_key_of(stored))] += weight * (len(stored) + VERSION_BYTES)
        return sizes[False] / max(1, sum(sizes.values()))

    return run


def _opened(path: Path, meta: Meta | None = None) -> PageFile:
    try:
        return PageFile(path, meta)
    except CorruptionError:
        raise
    except StorageError as error:  # Clients can take all file descriptors, which must not stop the node.
        raise ResourceExhausted(TOO_MANY_REQUESTS) from error


def _sample(file: PageFile) -> dict[bytes, int]:
    """Return the keys of random records, each with a weight. Raises CorruptionError and StorageError."""
    choose, page_at = random.Random(file.meta.transaction), cache(file.unchecked_page)
    weights: dict[bytes, int] = {}
    try:
        tree = file.unchecked_tree(b"revisions")
        for _ in range(SAMPLES if tree.entries else 0):
            number, weight = tree.root, 1
            for _ in range(tree.depth - 1):
                branch = page_at(number)
                number = branch.child(choose.randrange(len(branch.keys)))
                weight *= len(branch.keys)
            keys = file.unchecked_page(number).keys
            key = choose.choice(keys)
            weights[key] = weights.get(key, 0) + weight * len(keys)
    except (ValueError, IndexError, struct.error) as error:
        raise file.damaged(f"a page cannot be decoded ({error})") from error
    return weights
