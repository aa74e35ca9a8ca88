"""After each kind of change, a store with filled caches gives the same responses as one that was never read.

A *derived* structure is a cache in memory that follows from the store's keys.
"""

from contextlib import closing

import pytest

from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.mvcc_pb2 import KeyValue
from raftkv.state.mvcc import store as store_module
from raftkv.state.mvcc.reading import read_range
from raftkv.state.mvcc.store import Store

JOBS = b"q/jobs/"
RANGE = {"key": JOBS, "range_end": b"q/jobs0"}
READS = [
    rpc.RangeRequest(**RANGE, **options)
    for options in (
        {"min_mod_revision": 1},
        {},
        {"count_only": True},
        *({"limit": 1, "sort_target": "CREATE", "sort_order": order} for order in ("ASCEND", "DESCEND")),
    )
]


def job(number):
    return JOBS + b"%05d" % number


def puts(*numbers):
    return [(job(number), b"new", 0) for number in numbers]


def delete(store, numbers):
    store.delete_all(list(map(job, numbers)), iter(()), is_range=True)


def delete_deferred(store):
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(store_module, "DEFERRED_KEYS_MIN", 10)
        delete(store, range(3000, 3020))


def add_history(store):
    revision = store.revision + 1
    store.add_history(KeyValue(key=job(7), create_revision=revision, mod_revision=revision, version=1), 0)
    store.end_history(revision, 0)


CHANGES = {
    "create": lambda store: store.put(*puts(7)[0]),
    "overwrite": lambda store: store.put(*puts(3050)[0]),
    "create several": lambda store: store.put_all(puts(7, 9)),
    "overwrite several": lambda store: store.put_each(puts(3050, 3051)),
    "delete": lambda store: store.delete(job(3000), 0),
    "delete several": lambda store: delete(store, range(3000, 3020)),
    "delete with deferred tombstones": delete_deferred,
    "abort": Store.abort,
    "add history": add_history,
}


def fill(store):
    """Leave 300 jobs behind many deleted ones. The last deletion is not committed."""
    store.put_each(puts(*range(3300)))
    delete(store, range(2990))
    store.end_write()
    store.commit()
    delete(store, range(2990, 3000))
    store.end_write()
    store.write_deferred()


def responses(store):
    return [read_range(store, request) for request in READS]


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_a_change_reaches_every_derived_structure(tmp_path, change):
    for name in "used", "unread":
        (tmp_path / name).mkdir()
    with (
        closing(Store(tmp_path / "used", map_bytes=1 << 26)) as used,
        closing(Store(tmp_path / "unread", map_bytes=1 << 26)) as unread,
    ):
        fill(used)
        fill(unread)
        for _ in range(3):
            responses(used)
        derived = used.derived
        assert all([derived.blocks, derived.creation_orders, derived.sparse_ranges.starts])
        assert derived.free_jobs.first(JOBS, 1) == [b"03000"]

        for store in used, unread:
            change(store)
            store.end_write()

        expected = responses(unread)
        assert responses(used) == expected
        jobs = [one.key.removeprefix(JOBS) for one in rpc.RangeResponse.FromString(expected[0]).kvs]
        assert derived.free_jobs.first(JOBS, 3) == jobs[:3]


@pytest.mark.parametrize("kept", ["blocks", "creation_orders", "sparse_ranges", "writer_candidates", None])
def test_a_batch_of_puts_reaches_a_structure_that_is_the_only_one_in_use(tmp_path, kept):
    with closing(Store(tmp_path, map_bytes=1 << 26)) as store:
        fill(store)
        for _ in range(3):
            responses(store)
        store.derived.writer_candidates.add(JOBS, [])
        for name in {"blocks", "creation_orders", "sparse_ranges", "writer_candidates"} - {kept}:
            getattr(store.derived, name).clear()

        assert store.derived.follows_overwrites() == (kept in ("blocks", "writer_candidates"))
        assert store.derived.follows_creation_of([b"a", b"b"]) == (kept is not None)
        for key in job(1), b"q/taken/1", b"q/jobs.due/1":
            assert store.derived.follows_creation_of([b"a", key])
