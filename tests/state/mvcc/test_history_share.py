"""The estimate of the share of old versions (history) in the stored data."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.state.mvcc.history_share import prepare_history_share
from raftkv.state.mvcc.store import Store


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = Store(tmp_path, map_bytes=1 << 26)
    yield store
    store.close()


def share_after(store: Store, *values: tuple[bytes, bytes | None]) -> float:
    """Write these values, each in its own revision. None deletes the key."""
    for key, value in values:
        if value is None:
            store.delete_all([key], {})
        else:
            store.put(key, value, 0)
        store.end_write()
    store.commit()
    return prepare_history_share(store)()


def test_the_share_of_history_counts_replaced_and_deleted_values(store: Store) -> None:
    assert share_after(store, *((b"key %d" % number, b"x" * 1000) for number in range(50))) == 0.0
    assert 0.3 < share_after(store, *((b"hot", b"x" * 1000) for _ in range(50))) < 0.7
    assert share_after(store, *((b"key %d" % number, None) for number in range(50)), (b"hot", None)) == 1.0


def test_the_share_of_history_of_an_empty_store_is_zero(store: Store) -> None:
    assert share_after(store) == 0.0


def test_revisions_without_records_do_not_hide_the_history(store: Store) -> None:
    store.put_each([(b"lasting %d" % number, b"x" * 100, 0) for number in range(1000)])
    store.skip_compacted(10**6)

    assert share_after(store, *((b"long" * 200, b"x") for _ in range(250))) == pytest.approx(0.5, abs=0.1)


def test_one_large_deletion_counts_with_all_its_keys(store: Store) -> None:
    keys = [b"%04d" % number for number in range(3000)]
    store.put_each([(key, b"", 0) for key in keys])
    store.delete_all(keys[:1500], iter(()))
    store.end_write()

    assert share_after(store) == pytest.approx(2 / 3, abs=0.1)


def test_a_file_that_cannot_be_opened_fails_only_the_estimate(store: Store, tmp_path: Path) -> None:
    (tmp_path / "data.mdb").rename(tmp_path / "moved")

    with pytest.raises(ResourceExhausted):
        prepare_history_share(store)
