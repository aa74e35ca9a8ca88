"""Files of etcd in shapes that a real one rarely writes, and damaged ones."""

from __future__ import annotations

import tracemalloc
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.errors import CorruptionError
from raftkv.state.lease.validate import TTL_MAX_S
from raftkv.state.machine import StateMachine
from raftkv.state.machine.bbolt_file import BboltFile
from raftkv.state.machine.config import StoreLimits
from raftkv.state.machine.etcd_snapshot import convert_etcd_snapshot
from raftkv.state.mvcc.store import Store
from tests.state.machine.bbolt_writer import PAGE_BYTES, bbolt, etcd_buckets, revision, version
from tests.support import memory_directory

SEEDED = settings(deadline=None, database=None, derandomize=True)
SOUND = bbolt(etcd_buckets())
RECORDS = st.dictionaries(st.binary(min_size=1, max_size=8), st.binary(max_size=8) | st.just(bytes(3000)), max_size=40)


def converted(data: bytes, directory: Path) -> Store:
    (directory / "etcd.db").write_bytes(data)
    (directory / "state").mkdir()
    convert_etcd_snapshot(directory / "etcd.db", directory / "state")
    StateMachine.open(directory / "state").close()
    return Store(directory / "state", map_bytes=1 << 20)


@pytest.mark.long
@settings(SEEDED, max_examples=60)
@given(st.dictionaries(st.sampled_from([b"a", b"b", b"c", b"d"]), RECORDS), st.integers(2, 6))
def test_every_shape_of_tree_yields_its_records_in_order(buckets, fanout):
    with memory_directory("bbolt-") as directory, (directory / "db").open("w+b", buffering=0) as file:
        file.write(bbolt(buckets, fanout=fanout))
        found = BboltFile(file, directory)

        for name in (b"a", b"b", b"c", b"d"):
            assert list(found.records(name)) == sorted(buckets.get(name, {}).items())


@pytest.mark.long
@settings(SEEDED, max_examples=300)
@given(
    st.lists(
        st.tuples(st.integers(0, len(SOUND) // PAGE_BYTES - 1), st.integers(0, 160), st.integers(0, 255)),
        min_size=1,
        max_size=3,
    )
)
def test_an_altered_file_is_refused_in_one_line_or_becomes_a_sound_state(changes):
    data = bytearray(SOUND)
    for page, offset, byte in changes:
        data[page * PAGE_BYTES + offset] = byte

    with memory_directory("bbolt-") as directory:
        try:
            store = converted(bytes(data), directory)
        except CorruptionError as error:
            refusal = str(error)
        else:
            with closing(store):
                while store.compactor.compact_some(records=2):
                    store.commit()
            return
    assert refusal.startswith(str(directory / "etcd.db"))
    assert "\n" not in refusal


@settings(SEEDED, max_examples=30)
@given(st.integers(0, len(SOUND) - 1))
def test_a_truncated_file_is_refused(size):
    with memory_directory("bbolt-") as directory, pytest.raises(CorruptionError, match=r"truncated|no valid meta page"):
        converted(SOUND[:size], directory)


def test_a_page_that_is_its_own_child_is_refused(tmp_path):
    data = bytearray(SOUND)
    root = len(data) - PAGE_BYTES
    data[root + 24 : root + 32] = data[root : root + 8]

    with pytest.raises(CorruptionError, match="its pages form no tree"):
        converted(bytes(data), tmp_path)


def test_the_database_of_another_program_is_refused(tmp_path):
    with pytest.raises(CorruptionError, match="lacks the buckets of etcd"):
        converted(bbolt({b"widgets": {}}), tmp_path)


def test_an_unfinished_compaction_counts(tmp_path):
    with closing(converted(SOUND, tmp_path)) as store:
        assert (store.compact_revision, store.revision) == (3, 5)
        assert (store.leases.keys(7), store.leases.get(8)) == ([b"long" * 200], None)


def test_a_revision_that_etcdutl_has_bumped_is_kept(tmp_path):
    buckets = etcd_buckets()
    buckets[b"key"][revision(1005)] = b""
    buckets[b"meta"][b"scheduledCompactRev"] = revision(1005)

    with closing(converted(bbolt(buckets), tmp_path)) as store:
        assert (store.compact_revision, store.revision) == (1005, 1005)


def test_a_key_whose_lease_is_missing_does_not_expire(tmp_path):
    buckets = etcd_buckets() | {b"lease": {}}

    with closing(converted(bbolt(buckets), tmp_path)) as store:
        assert store.leases.get(7).ttl_s == TTL_MAX_S


@pytest.mark.long
def test_memory_does_not_grow_with_the_file(tmp_path):
    keys = {revision(main): version(b"%d" % main, main, value=bytes(2000)) for main in range(2, 4000)}
    (tmp_path / "etcd.db").write_bytes(bbolt(etcd_buckets() | {b"key": keys}, fanout=50))
    (tmp_path / "state").mkdir()

    tracemalloc.start()
    convert_etcd_snapshot(tmp_path / "etcd.db", tmp_path / "state")
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert peak_bytes < (tmp_path / "etcd.db").stat().st_size / 10


def test_a_long_conversion_reports_its_progress(tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv.state.machine.etcd_snapshot._LIMITS", StoreLimits(commit_pages=2))
    (tmp_path / "etcd.db").write_bytes(SOUND)
    (tmp_path / "state").mkdir()
    lines = []

    convert_etcd_snapshot(tmp_path / "etcd.db", tmp_path / "state", progress=lines.append)

    assert "converting etcd's keys: 2 records, 0 MB of at most 0 MB" in lines
