"""Packing frees the pages that compaction has thinned out, changes no record, and leaves dense pages alone.

To *pack* is to rewrite the records of sparse LMDB pages onto fewer pages. The *effort* says how much of that is
worthwhile. `raftkv.state.mvcc.compaction` defines *walk* and *scan*.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.state.mvcc.compaction import scan
from raftkv.state.mvcc.compaction.packer import PackingLevel
from raftkv.state.mvcc.lmdb_file import leaf_bytes
from raftkv.state.mvcc.store import Store
from tests.state.mvcc.test_compaction import MAP_BYTES, remove_compacted, stored


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with closing(Store(tmp_path, map_bytes=MAP_BYTES)) as store:
        yield store


def thin_out(store: Store, value_bytes: int, *, lasting: int, of: int, count: int = 3000) -> None:
    """Write values, of which `lasting` in each `of` stay, and remove the others."""
    keys = (b"own/%05d" % number if number % of < lasting else b"beat" for number in range(count))
    store.put_each([(key, bytes(value_bytes), 0) for key in keys])
    store.compact_to(store.revision)
    remove_compacted(store)
    store.commit()


def pack(store: Store, effort: PackingLevel | None) -> None:
    store.packer.effort = effort
    while store.packer.pack_some():
        pass
    store.commit()


def leaves(store: Store) -> int:
    return int(store.txn.stat(store.environment.revisions)["leaf_pages"])


@pytest.mark.parametrize(("value_bytes", "per_page"), [(600, 6), (1000, 3), (1500, 2)])
def test_survivors_fill_their_pages(store: Store, value_bytes: int, per_page: int) -> None:
    thin_out(store, value_bytes, lasting=1, of=7, count=6000)
    before = stored(store)

    pack(store, PackingLevel.HIGH)

    assert stored(store) == before
    assert leaves(store) < 1.15 * len(before[1]) / per_page


@pytest.mark.parametrize(
    ("lasting", "effort", "is_packed"),
    [
        (17, PackingLevel.HIGH, True),
        (17, PackingLevel.MEDIUM, False),
        (13, PackingLevel.MEDIUM, True),
        (13, PackingLevel.LOW, False),
        (7, PackingLevel.LOW, True),
        (7, None, False),
    ],
)
def test_the_effort_decides_how_sparse_a_page_may_stay(
    store: Store, lasting: int, effort: PackingLevel | None, is_packed: bool
) -> None:
    thin_out(store, 150, lasting=lasting, of=20)

    pack(store, effort)

    assert bool(store.packer.pages_packed) is is_packed


@pytest.mark.parametrize("value_bytes", [10, 256, 1400, 2100])
def test_a_dense_store_is_not_written_again(store: Store, value_bytes: int) -> None:
    thin_out(store, value_bytes, lasting=1, of=1)

    store.packer.begin_full_pass()
    pack(store, PackingLevel.HIGH)

    assert store.packer.pages_packed == 0


def test_large_values_are_not_copied_to_save_a_few_leaves(store: Store) -> None:
    thin_out(store, 9000, lasting=1, of=3, count=1500)

    pack(store, PackingLevel.HIGH)

    assert store.packer.pages_packed == 0


def test_a_few_deleted_values_cause_no_search(store: Store) -> None:
    thin_out(store, 600, lasting=999, of=1000)
    store.packer.effort = PackingLevel.HIGH

    assert not store.packer.is_due()


def test_a_crash_during_a_pass_loses_nothing_and_a_short_store_resumes_it(tmp_path: Path) -> None:
    with closing(Store(tmp_path, map_bytes=MAP_BYTES)) as store:
        thin_out(store, 600, lasting=1, of=4)
        before, sparse = stored(store), leaves(store)
        store.packer.pack_some()
        store.commit()
        assert store.packer.pack_some()

    with closing(Store(tmp_path, map_bytes=MAP_BYTES)) as store:
        assert (stored(store), store.packer.is_due()) == (before, False)
        pack(store, PackingLevel.MEDIUM)

        assert stored(store) == before
        assert leaves(store) < sparse / 2


def test_a_file_that_cannot_be_opened_ends_the_pass(
    store: Store, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    thin_out(store, 600, lasting=1, of=4)
    (tmp_path / "data.mdb").rename(tmp_path / "moved")

    assert (store.packer.pack_some(), store.packer.is_due()) == (False, False)
    assert "sparse pages stay" in caplog.text


@pytest.mark.parametrize("beyond", [0, 1])
def test_the_size_from_which_a_value_has_its_own_pages_is_that_of_lmdb(store: Store, beyond: int) -> None:
    page_bytes, revisions = store.environment.page_bytes, store.environment.revisions
    size = beyond + max(range(page_bytes), key=lambda size: (leaf_bytes(16, size, page_bytes), size))

    store.txn.put(bytes(16), bytes(size), db=revisions)

    assert store.txn.stat(revisions)["overflow_pages"] == beyond


@pytest.mark.parametrize("entries_per_record", [1000, 0], ids=["scan", "walk"])
def test_keys_that_once_had_many_versions_keep_no_page_of_the_index_each(store, monkeypatch, entries_per_record):
    monkeypatch.setattr(scan, "ENTRIES_PER_RECORD", entries_per_record)
    sizes = []
    for group in range(6):
        for _ in range(50):
            store.put_each([(b"%d/%d" % (group, key), b"", 0) for key in range(40)])
        store.compact_to(store.revision)
        remove_compacted(store)
        store.commit()
        sizes.append(store.environment.use(store.txn, store.index_txn).memory_bytes)

    assert sizes[5] - sizes[2] < 3 * 40 * 1000
