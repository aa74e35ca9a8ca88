"""Snapshot files are created while entries are applied, checked completely, and installed as a whole or not at all.

`upkeep` does the state machine's deferred work, such as compaction.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftkv.errors import CorruptionError
from raftkv.raft.types import Membership, SnapshotMeta
from raftkv.state.machine import Bootstrap, StateMachine, read_seal, verify_snapshot
from raftkv.state.machine.snapshot import INCOMING_FILE, stage
from tests.state.machine.support import BOOTSTRAP, all_key_values, apply, compact, delete, get, open_machine, put
from tests.support import WAIT_S


def filled(path: Path, count: int = 50) -> StateMachine:
    machine = open_machine(path)
    for number in range(count):
        apply(machine, put(b"k%d" % (number % 20), b"%d" % number), delete(b"k%d" % (number % 7)))
    return machine


def test_a_snapshot_contains_the_whole_state(tmp_path: Path) -> None:
    machine = filled(tmp_path / "one")
    apply(machine, compact(30))
    machine.upkeep.do_some()
    other = open_machine(tmp_path / "two")
    apply(other, put(b"old"))

    meta = machine.prepare_snapshot()(tmp_path / "snapshot")
    other.install(tmp_path / "snapshot", meta)

    assert meta == SnapshotMeta(51, 1, BOOTSTRAP.membership)
    assert (other.applied_index, other.durable_index, other.revision) == (51, 51, machine.revision)
    assert other.hash_kv() == machine.hash_kv()
    assert other.compact_revision == 30
    assert all_key_values(other, 40) == all_key_values(machine, 40)
    assert not (tmp_path / "snapshot").exists()
    for one in (machine, other):
        apply(one, put(b"next"))
    assert other.hash_kv() == machine.hash_kv()
    machine.close()
    other.close()
    other = open_machine(tmp_path / "two")
    assert get(other, b"next") == b"v"
    other.close()


def test_a_snapshot_does_not_change_while_entries_are_applied(tmp_path: Path) -> None:
    machine = filled(tmp_path / "one")
    expected = machine.hash_kv()

    snapshot = machine.prepare_snapshot()
    thread = threading.Thread(target=snapshot, args=[tmp_path / "snapshot"])
    thread.start()
    for number in range(500):
        apply(machine, put(b"k%d" % (number % 20), b"later"))
        if number % 100 == 0:
            machine.commit()
    thread.join()

    other = open_machine(tmp_path / "two")
    other.install(tmp_path / "snapshot", snapshot.meta)
    assert other.applied_index == 50
    assert other.hash_kv() == expected
    machine.close()
    other.close()


def test_the_database_map_grows_only_after_a_snapshot_has_ended(tmp_path: Path) -> None:
    """Enlarging the map under a reader is undefined behaviour, so the apply thread waits."""
    machine = open_machine(tmp_path / "one", map_bytes=1 << 20)
    apply(machine, put(b"a"))
    snapshot = machine.prepare_snapshot()
    filler = threading.Timer(0.2, snapshot, args=[tmp_path / "snapshot"])
    filler.start()

    for number in range(40):
        apply(machine, put(b"k%d" % number, b"x" * 100_000))

    filler.join()
    assert verify_snapshot(tmp_path / "snapshot").meta.index == 1
    assert len(all_key_values(machine)) == 41
    machine.close()


def test_an_unneeded_snapshot_can_be_closed(tmp_path: Path) -> None:
    machine = filled(tmp_path / "one", 1)
    unneeded = machine.prepare_snapshot()  # The garbage collector would close it, too.

    unneeded.close()

    closing = threading.Thread(target=machine.close, daemon=True)  # It waits forever for an open reader.
    closing.start()
    closing.join(WAIT_S)
    assert not closing.is_alive()


def test_the_trailer_of_a_snapshot_describes_the_file(tmp_path: Path) -> None:
    machine = filled(tmp_path / "one", 3)
    meta = machine.prepare_snapshot()(tmp_path / "snapshot")

    seal = verify_snapshot(tmp_path / "snapshot")

    assert (seal.cluster_id, seal.meta) == (BOOTSTRAP.cluster_id, meta)
    assert read_seal(tmp_path / "snapshot") == seal
    machine.close()


@pytest.mark.parametrize("keep", [0, 10, 0.3, 0.9, -1, -40, -64, -100])
def test_a_truncated_snapshot_is_refused_and_the_old_state_stays(tmp_path: Path, keep: float) -> None:
    machine = filled(tmp_path / "one", 3)
    meta = machine.prepare_snapshot()(tmp_path / "snapshot")
    size = (tmp_path / "snapshot").stat().st_size
    os.truncate(tmp_path / "snapshot", size + int(keep) if keep < 0 else int(keep * size) if keep < 1 else int(keep))
    other = open_machine(tmp_path / "two")
    apply(other, put(b"mine"))

    with pytest.raises(CorruptionError):
        other.install(tmp_path / "snapshot", meta)

    assert all_key_values(other) == {b"mine": b"v"}
    apply(other, put(b"more"))
    machine.close()
    other.close()


@pytest.mark.parametrize("place", [0.0, 0.5, 0.999, 1.0])
def test_a_flipped_bit_in_a_snapshot_is_detected(tmp_path: Path, place: float) -> None:
    machine = filled(tmp_path / "one", 3)
    machine.prepare_snapshot()(tmp_path / "snapshot")
    content = bytearray((tmp_path / "snapshot").read_bytes())
    content[int(place * (len(content) - 1))] ^= 4
    (tmp_path / "snapshot").write_bytes(content)

    with pytest.raises(CorruptionError):
        verify_snapshot(tmp_path / "snapshot")
    machine.close()


def test_a_snapshot_that_was_damaged_after_its_verification_is_refused(tmp_path: Path) -> None:
    machine, other = filled(tmp_path / "one", 3), open_machine(tmp_path / "two")
    apply(other, put(b"mine"))
    meta = machine.prepare_snapshot()(tmp_path / "snapshot")
    with (tmp_path / "snapshot").open("r+b") as file:
        file.write(b"damage")

    with pytest.raises(CorruptionError, match="digest"):
        other.install(tmp_path / "snapshot", meta, is_verified=True)

    assert all_key_values(other) == {b"mine": b"v"}
    machine.close()
    other.close()


def test_a_snapshot_of_another_cluster_or_index_is_refused(tmp_path: Path) -> None:
    strangers = Bootstrap(cluster_id=9, members=[], membership=Membership(voters=frozenset({1})))
    stranger = StateMachine.open(tmp_path / "stranger", create=strangers)
    foreign = stranger.prepare_snapshot()(tmp_path / "foreign")
    machine = filled(tmp_path / "one", 3)
    meta = machine.prepare_snapshot()(tmp_path / "snapshot")
    other = open_machine(tmp_path / "two")

    with pytest.raises(CorruptionError, match="not cluster c1"):
        other.install(tmp_path / "foreign", foreign)
    with pytest.raises(CorruptionError, match="not cluster c1"):
        other.install(tmp_path / "snapshot", SnapshotMeta(meta.index + 1, meta.term, meta.membership))

    assert other.applied_index == 0
    for one in (stranger, machine, other):
        one.close()


def test_an_older_snapshot_never_replaces_a_newer_state(tmp_path: Path) -> None:
    machine = filled(tmp_path / "one", 3)
    meta = machine.prepare_snapshot()(tmp_path / "snapshot")
    apply(machine, put(b"later"))

    with pytest.raises(AssertionError, match="snapshot at 3 behind applied 4"):
        machine.install(tmp_path / "snapshot", meta)
    machine.close()


def test_a_crash_before_the_new_state_is_renamed_keeps_the_old_one(tmp_path: Path) -> None:
    machine = filled(tmp_path / "one", 3)
    machine.prepare_snapshot()(tmp_path / "snapshot")
    other = open_machine(tmp_path / "two")
    apply(other, put(b"mine"))
    other.close()

    stage(tmp_path / "snapshot", tmp_path / "two", read_seal(tmp_path / "snapshot"))
    other = open_machine(tmp_path / "two")

    assert all_key_values(other) == {b"mine": b"v"}
    assert not (tmp_path / "two" / INCOMING_FILE).exists()
    machine.close()
    other.close()


def test_a_crash_after_the_new_state_was_renamed_keeps_it(tmp_path: Path) -> None:
    """The lock file of the old environment must not harm the new data file."""
    machine = filled(tmp_path / "one", 3)
    expected = machine.hash_kv()
    machine.prepare_snapshot()(tmp_path / "snapshot")
    other = open_machine(tmp_path / "two")
    apply(other, put(b"mine"))
    other.close()
    stage(tmp_path / "snapshot", tmp_path / "two", read_seal(tmp_path / "snapshot"))
    (tmp_path / "two" / INCOMING_FILE).replace(tmp_path / "two" / "data.mdb")

    other = open_machine(tmp_path / "two")

    assert other.hash_kv() == expected
    machine.close()
    other.close()


def test_a_truncated_state_file_is_reported_and_not_changed(tmp_path: Path) -> None:
    machine = filled(tmp_path / "one", 3)
    apply(machine, put(b"big", b"x" * 100_000))
    machine.close()
    data = tmp_path / "one" / "data.mdb"
    os.truncate(data, 3 * 4096)

    with pytest.raises(CorruptionError, match="truncated"):
        open_machine(tmp_path / "one")
    assert data.stat().st_size == 3 * 4096


def test_a_garbled_state_file_is_reported(tmp_path: Path) -> None:
    machine = filled(tmp_path / "one", 3)
    machine.close()
    data = tmp_path / "one" / "data.mdb"
    data.write_bytes(b"\x07" * data.stat().st_size)

    with pytest.raises(CorruptionError):
        open_machine(tmp_path / "one")


READER = """
import lmdb, sys
environment = lmdb.open(sys.argv[1], readonly=True, max_dbs=16)
print("open", flush=True)
sys.stdin.read()
"""


@contextmanager
def open_elsewhere(path: Path) -> Iterator[None]:
    """Open the state in another process without reading, as `mdb_stat` does."""
    command = [sys.executable, "-c", READER, str(path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as reader:
        assert reader.stdin is not None
        assert reader.stdout is not None
        assert reader.stdout.readline() == "open\n"
        yield
        reader.stdin.close()


@pytest.mark.long
@pytest.mark.parametrize("commits", [1, 2])
@pytest.mark.parametrize("how", ["defragment", "install"])
def test_a_snapshot_can_be_installed_while_another_process_reads_the_state(
    tmp_path: Path, how: str, commits: int
) -> None:
    """The transaction number must come from the new data file: the metadata that LMDB uses depends on whether it is
    odd.
    """
    machine = open_machine(tmp_path / "one")
    for number in range(commits):
        apply(machine, put(b"k%d" % number))
        machine.commit()
    wanted = all_key_values(machine)

    with open_elsewhere(tmp_path / "one"):
        if how == "defragment":
            machine.defragment()
        else:
            meta = machine.prepare_snapshot()(tmp_path / "snapshot")
            machine.install(tmp_path / "snapshot", meta)
        assert all_key_values(machine) == wanted
        apply(machine, put(b"later"))
        machine.close()

        machine = open_machine(tmp_path / "one")
        assert all_key_values(machine) == wanted | {b"later": b"v"}
        machine.close()
