"""The database `meta`, in which the state machine keeps its own records, in the same transaction as the keys.

Each record has a checksum. Reading a damaged one raises CorruptionError.
"""

from __future__ import annotations

from collections.abc import Generator

from raftkv.state.mvcc.schema import seal, unseal
from raftkv.state.mvcc.store import Store


def get(store: Store, key: bytes) -> bytes | None:
    """Return a record, even if it is not committed yet."""
    environment = store.environment
    if store.is_open:
        found = store.txn.get(key, db=environment.meta)
    else:
        with environment.reader() as reader:
            found = reader.txn.get(key, db=environment.meta)
    return None if found is None else unseal(key, found, environment.path)


def committed(store: Store, prefix: bytes) -> list[tuple[bytes, bytes]]:
    """Return the committed records whose key starts with `prefix`, in order."""
    return list(each_committed(store, prefix))


def each_committed(store: Store, prefix: bytes) -> Generator[tuple[bytes, bytes], None, None]:
    """Like `committed`, but only one record is in memory at a time. A transaction stays open until the last one."""
    environment = store.environment
    with environment.reader() as reader, reader.txn.cursor(environment.meta) as cursor:
        if cursor.set_range(prefix):
            for key, value in cursor:
                if not key.startswith(prefix):
                    break
                yield key, unseal(key, value, environment.path)


def put(store: Store, key: bytes, value: bytes) -> None:
    store.txn.put(key, seal(key, value), db=store.environment.meta)
    store.mark_dirty()


def delete(store: Store, key: bytes) -> None:
    """Delete a record, if it exists."""
    store.txn.delete(key, db=store.environment.meta)
    store.mark_dirty()
