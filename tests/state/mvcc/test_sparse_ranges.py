"""Reads skip deleted keys after one scan, and find the same keys as a walk over the whole index.

A *sparse* range consists mostly of deleted keys, and the store keeps a list of its existing ones. A response is
*wanted* if a client of this member waits for it.
"""

import random
import tracemalloc
from contextlib import closing
from itertools import zip_longest

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.mvcc import index_entries, selection, sparse_ranges, work_limit
from raftkv.state.mvcc import store as store_module
from raftkv.state.mvcc.reading import read_range, read_range_slices
from raftkv.state.mvcc.selection import select_slices, select_whole
from raftkv.state.mvcc.store import Store
from tests.state.machine.test_responses import OPTIONS
from tests.state.mvcc.support import apply_delete, apply_txn

DELETED = 5000
PREFIX = {"key": b"k", "range_end": b"l"}
BY_CHANGE = rpc.RangeRequest(**PREFIX, sort_target="MOD", sort_order="DESCEND")


def key(number):
    return b"k%05d" % number


def put(store, *keys):
    store.put_all([(one, b"", 0) for one in keys])
    store.end_write()


def delete(store, start, end=b""):
    return apply_delete(store, rpc.DeleteRangeRequest(key=start, range_end=end), wanted=True).deleted


def listed(store, **options):
    response = read_range(store, rpc.RangeRequest(**PREFIX, min_mod_revision=1, **options))
    return [one.key for one in rpc.RangeResponse.FromString(response).kvs]


@pytest.fixture
def store(tmp_path):
    with closing(Store(tmp_path, map_bytes=1 << 26)) as store:
        store.enable_long_keys()
        yield store


@pytest.fixture
def used(store):
    put(store, *map(key, range(DELETED)))
    delete(store, b"k", b"l")
    store.commit()
    return store


@pytest.fixture
def read(monkeypatch):
    """The keys whose versions were read from the index."""
    keys = []
    for module, name in ((index_entries, "_latest_versions"), (selection, "look_up")):
        real = getattr(module, name)
        monkeypatch.setattr(module, name, lambda store, some, real=real: keys.extend(some) or real(store, some))
    return keys


@pytest.mark.parametrize(
    "request_",
    [
        *(rpc.RangeRequest(**PREFIX, **options) for options in OPTIONS),
        *(rpc.TxnRequest(success=[{"request_range": PREFIX | options}]) for options in OPTIONS),
        rpc.TxnRequest(compare=[PREFIX | {"result": "GREATER"}]),
        rpc.TxnRequest(success=[{"request_delete_range": PREFIX}]),
    ],
)
def test_deleted_keys_are_read_once_while_keys_come_and_go(used, read, request_):
    rng, living, counts = random.Random(0), [], []
    for _ in range(100):
        living.append(key(rng.randrange(2 * DELETED)))
        put(used, living[-1])
        if len(living) > 3:
            delete(used, living.pop(rng.randrange(4)))
        read.clear()
        if isinstance(request_, rpc.TxnRequest):
            apply_txn(used, request_, wanted=True)
        else:
            read_range(used, request_)
        counts.append(len(read))

    assert counts[0] >= DELETED
    assert max(counts[1:]) <= 5


def test_a_key_that_returns_is_seen_and_old_revisions_stay_readable(used):
    assert listed(used) == []

    put(used, key(7))

    assert listed(used) == [key(7)]
    assert not apply_txn(used, rpc.TxnRequest(compare=[PREFIX]), wanted=True).succeeded
    assert delete(used, b"k", b"l") == 1
    assert [len(listed(used, revision=revision)) for revision in (5, 4, 3, 2)] == [0, 1, 0, DELETED]


def test_reads_at_different_revisions_share_the_first_scan(used, read):
    reads = []
    for number in range(0, DELETED, 500):
        put(used, key(number))
        reads.append(read_range_slices(used, BY_CHANGE, slice_keys=100))
        delete(used, key(number))

    pieces = zip(*zip_longest(*reversed(reads), fillvalue=b""), strict=True)

    found = [one.key for parts in pieces for one in rpc.RangeResponse.FromString(b"".join(parts)).kvs]
    assert found[::-1] == [key(number) for number in range(0, DELETED, 500)]
    assert len(read) < DELETED * 1.1


def test_hundreds_of_different_ranges_share_one_scan_unless_they_name_a_revision(used, read, monkeypatch):
    monkeypatch.setattr(work_limit, "KEYS_MAX", DELETED)
    ranges = [{"key": key(2000 - 5 * number), "range_end": key(3000 + 5 * number)} for number in range(400)]

    apply_txn(used, rpc.TxnRequest(success=[{"request_range": one} for one in ranges]), wanted=True)
    assert len(read) < 2 * DELETED

    read.clear()
    with pytest.raises(ResourceExhausted):
        apply_txn(
            used, rpc.TxnRequest(success=[{"request_range": one | {"revision": 1}} for one in ranges]), wanted=True
        )
    assert len(read) < 2 * DELETED


def test_a_deletion_that_is_rolled_back_hides_no_key(store):
    put(store, *map(key, range(100)))
    store.commit()
    delete(store, b"k", b"l")
    assert listed(store) == []

    store.abort()

    assert len(listed(store)) == 100


def test_a_range_whose_keys_have_all_returned_frees_its_memory(used):
    listed(used)
    put(used, *map(key, range(DELETED)))

    assert len(listed(used)) == DELETED
    assert used.derived.sparse_ranges.size < 10_000


def test_new_keys_neither_exceed_the_memory_limit_nor_displace_a_short_list(monkeypatch):
    monkeypatch.setattr(sparse_ranges, "MEMORY_BYTES_MAX", 1 << 20)
    ranges = sparse_ranges.SparseRanges()
    ranges.add(b"a", b"b", [b"a/lock"], [], [], 1)
    ranges.add(b"k", b"l", [], [], [], 1)
    tracemalloc.start()
    try:
        for number in range(40_000):
            ranges.created(key(number * 7919 % 40_000))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert 1 << 19 < peak_bytes < 1 << 20
    assert ranges.at(b"a", b"b")[0].keys == [b"a/lock"]


@pytest.mark.parametrize("seed", range(12))
def test_skipping_finds_the_same_keys_as_a_walk_at_any_revision(store, monkeypatch, seed):
    rng = random.Random(seed)
    monkeypatch.setattr(selection, "FEW_KEYS", rng.choice([1, 4]))
    monkeypatch.setattr(store_module, "DEFERRED_KEYS_MIN", rng.choice([2, 2000]))
    small = {"MEMORY_BYTES_MAX": 8000, "LIST_BYTES_MAX": 400, "RETIRED_KEYS": 2, "RECENT_REVISIONS": 5}
    for name in rng.sample(sorted(small), 2):
        monkeypatch.setattr(sparse_ranges, name, small[name])
    names = [key(number) + rng.choice([b""] * 9 + [b"." * 600 * (seed % 2)]) for number in range(60)]
    names += [name + b"\0" for name in names[::7]]

    def change():
        luck = rng.randrange(20)
        if luck < 8:
            put(store, *rng.sample(names, rng.choice([1, 3])))
        elif luck < 17:
            delete(store, *sorted(rng.sample(names, rng.choice([1, 1, 2]))))
        elif luck < 19:
            store.write_deferred()
            store.compactor.compact_some(records=20)
        elif store.revision - 20 > max(0, store.compact_revision):
            store.compact_to(store.revision - 20)

    for _ in range(400):
        start, end = rng.choice([b"", *names]), rng.choice([b"\0", b"l", rng.choice(names)])
        revision = max(1, store.revision - rng.choice([0, 0, 1, 3, 15]))
        (expected,) = select_slices(store, start, end, revision, 1000, with_deleted=True)
        whole = select_whole(store, start, None if end == b"\0" else end, revision, 12)
        found = []
        with store.compactor.pinned(revision):
            for piece in select_slices(store, start, end, revision, rng.choice([2, 9, 100])):
                found += piece.found
                change()
        assert found == expected.found
        assert whole is None or whole.found == found
    store.derived.sparse_ranges.clear()
    assert store.derived.sparse_ranges.size == 0
