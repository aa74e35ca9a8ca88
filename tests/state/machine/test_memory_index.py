"""The index is built from the values, whenever the file is opened, replaced or rolled back.

`upkeep` does the state machine's deferred work, such as compaction.
"""

from __future__ import annotations

import errno
import os
import random
from pathlib import Path

import lmdb
import pytest

from raftkv.errors import CorruptionError, DiskFullError, StorageError
from raftkv.pb import store_pb2
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.version import CLUSTER_VERSION
from tests.state.lease.support import grant
from tests.state.machine.support import all_key_values, apply, compact, crash_and_reopen, delete, open_machine, put

LONG = b"long" * 200


def filled(path: Path, **limits) -> StateMachine:
    machine = open_machine(path, compact_records=10, **limits)
    apply(machine, store_pb2.Command(raise_version=CLUSTER_VERSION), grant(7))
    apply(machine, *(put(b"k%d" % (number % 100), b"%d" % number) for number in range(500)))
    apply(machine, put(LONG, lease=7), put(LONG + b"er"), delete(b"k1", b"k2"), delete(LONG + b"er"), compact(300))
    return machine


def settled(machine: StateMachine) -> StateMachine:
    while machine.upkeep.do_some():
        pass
    machine.commit()
    return machine


@pytest.mark.long
@pytest.mark.parametrize("has_memfd", [True, False])
def test_a_snapshot_and_a_defragmentation_get_a_new_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_memfd: bool
) -> None:
    if not has_memfd:
        monkeypatch.setattr("raftkv.state.mvcc.memory_index.memory_file", lambda _: None)
    machine = filled(tmp_path / "state")
    expected = machine.hash_kv()
    meta = settled(machine).prepare_snapshot()(tmp_path / "snapshot")

    machine.install(tmp_path / "snapshot", meta)
    assert machine.hash_kv() == expected
    machine.defragment()
    assert machine.hash_kv() == expected
    assert sorted(os.listdir(tmp_path / "state")) == ["data.mdb", "lock.mdb"]
    machine.close()


@pytest.mark.long
def test_a_full_map_builds_the_index_again_and_spares_a_hash_in_progress(tmp_path: Path) -> None:
    machine = settled(filled(tmp_path, map_bytes=1 << 20))
    before, expected = machine.prepare_hash(), machine.hash_kv()
    apply(machine, put(b"k0", b"later"))
    machine._make_room(RuntimeError())
    assert before() == expected

    apply(machine, *(put(b"large%d" % number, bytes(100_000)) for number in range(50)))

    assert all_key_values(machine).keys() >= {b"k0", b"large49", LONG}
    machine.close()


def test_a_disk_that_is_too_full_for_a_new_index_ends_the_state_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_space(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    machine = settled(filled(tmp_path))
    old, expected = machine._store.environment.index, all_key_values(machine)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", no_space)
        with pytest.raises(StorageError, match="cannot create the index") as raised:
            machine._make_room(DiskFullError("cannot commit"))

    assert not isinstance(raised.value, DiskFullError), "the caller would go on without an index"
    with pytest.raises(lmdb.Error, match="closed"):
        old.env.info()  # Two indexes would take twice the memory.
    machine = crash_and_reopen(machine, tmp_path)
    assert all_key_values(machine) == expected
    machine.close()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_a_damaged_value_is_found_without_an_index_on_disk(tmp_path: Path, seed: int) -> None:
    settled(filled(tmp_path)).close()
    rng = random.Random(seed)
    with lmdb.open(str(tmp_path), max_dbs=8, map_size=1 << 24) as environment:
        values = environment.open_db(b"revisions")
        with environment.begin(write=True, db=values) as txn:
            revision, stored = rng.choice(list(txn.cursor()))
            at = rng.randrange(len(stored))
            if seed % 4:
                txn.put(revision, stored[:at] + bytes([stored[at] ^ 1 << rng.randrange(8)]) + stored[at + 1 :])
            else:
                txn.delete(revision)

    with pytest.raises(CorruptionError, match=DATA_FILE):
        open_machine(tmp_path)


@pytest.mark.long
def test_puts_on_random_keys_write_little_more_than_their_values(tmp_path: Path) -> None:
    """Also while their history is removed. With the index in the file, each would write about two pages."""

    def written() -> int:
        return int(Path("/proc/thread-self/io").read_text().split()[3])

    machine, rng = open_machine(tmp_path, map_bytes=1 << 27), random.Random(1)
    settled(machine)
    for number in range(60):
        if number == 20:
            before = written()
        apply(machine, *(put(b"k%d" % rng.randrange(5_000), bytes(256)) for _ in range(500)))
        if number % 20 == 19:
            apply(machine, compact(machine.revision))
        machine.upkeep.before_job()
        machine.commit()

    assert machine.operation_counts.compacted > 10_000
    assert (written() - before) / (40 * 500) < 1_000
    machine.close()
