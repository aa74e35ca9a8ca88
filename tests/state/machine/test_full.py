"""A full database map or a full disk loses no applied entry, and no caller gets two responses.

`upkeep` does the state machine's deferred work, such as compaction. `wanted` names the proposer whose batches get
responses. `batch` builds a log entry from commands, and `apply` applies commands as the next one.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.errors import DiskFullError
from raftkv.state.mvcc.environment import Environment
from tests.needs import needs
from tests.state.machine.support import (
    OWN_PROPOSER,
    all_key_values,
    apply,
    batch,
    compact,
    crash_and_reopen,
    get,
    open_machine,
    put,
)

TINY_MAP = 1 << 20


@pytest.mark.long
def test_the_database_map_grows_under_load(tmp_path: Path) -> None:
    """From one megabyte to thirty, with some commits. Usually the map grows early, after a commit."""
    machine = open_machine(tmp_path, map_bytes=TINY_MAP)

    for number in range(300):
        apply(machine, *[put(b"k%d.%d" % (number, one), b"x" * 10_000) for one in range(10)])
        if number % 7 == 0:
            machine.commit()

    assert len(all_key_values(machine)) == 3000
    machine.close()
    machine = open_machine(tmp_path, map_bytes=TINY_MAP)
    assert len(all_key_values(machine)) == 3000
    machine.close()


def test_a_database_map_that_fills_during_a_batch_loses_no_command(tmp_path: Path) -> None:
    machine = open_machine(tmp_path / "tiny", map_bytes=TINY_MAP)
    roomy = open_machine(tmp_path / "roomy", map_bytes=1 << 26)
    entries = [
        batch(index, *[put(b"k%d" % one, b"%d" % index * 3000) for one in range(20)], put(b"n%d" % index))
        for index in range(1, 60)
    ]
    answers = []

    for entry in entries:  # Never committed, so everything is applied again each time the map is full.
        answers += machine.apply([entry], wanted=OWN_PROPOSER)

    assert answers == roomy.apply(entries, wanted=OWN_PROPOSER)
    assert machine.hash_kv() == roomy.hash_kv()
    machine.commit()
    machine = crash_and_reopen(machine, tmp_path / "tiny", map_bytes=TINY_MAP)
    assert machine.hash_kv() == roomy.hash_kv()
    assert machine.is_applied(*OWN_PROPOSER, 59)
    machine.close()
    roomy.close()


def test_a_database_map_that_fills_during_compaction_loses_nothing(tmp_path: Path) -> None:
    machine = open_machine(tmp_path, map_bytes=TINY_MAP, compact_records=50)
    for number in range(30):
        apply(machine, *[put(b"key%d" % one, b"%d" % number * 100) for one in range(100)])
    apply(machine, compact(machine.revision))
    expected = machine.hash_kv()

    while machine.upkeep.do_some():
        pass
    machine.commit()

    assert machine.swept_revision == machine.compact_revision
    assert machine.hash_kv() == expected
    machine.close()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of four megabytes."""
    mount_point = tmp_path / "disk"
    mount_point.mkdir()
    if os.geteuid() != 0:
        pytest.skip("only root can mount a small tmpfs")
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", str(mount_point)], capture_output=True, check=False
    )
    if mounted.returncode != 0:
        pytest.skip("mounting a tmpfs is not allowed here")
    yield mount_point
    subprocess.run(["umount", "-l", str(mount_point)], check=True)


@needs("mount")
def test_a_full_disk_is_reported_and_loses_no_commit(small_disk: Path) -> None:
    """The commit fails, the state stays readable, and the same commit succeeds once there is space."""
    ballast = small_disk / "ballast"
    machine = open_machine(small_disk / "state", map_bytes=1 << 26)
    apply(machine, put(b"a", b"first"))
    machine.commit()
    ballast.write_bytes(b"\0" * (2 << 20))
    apply(machine, *[put(b"k%d" % number, b"x" * 100_000) for number in range(30)])

    with pytest.raises(DiskFullError):
        machine.commit()

    assert machine.durable_index == 1
    assert get(machine, b"k29") == b"x" * 100_000
    assert get(machine, b"a") == b"first"
    with pytest.raises(DiskFullError):
        machine.commit()
    ballast.unlink()
    machine.commit()
    assert machine.durable_index == 2
    machine = crash_and_reopen(machine, small_disk / "state", map_bytes=1 << 26)
    assert get(machine, b"k29") == b"x" * 100_000
    machine.close()


@needs("mount")
def test_a_commit_succeeds_if_space_returns_during_its_rollback(small_disk: Path, monkeypatch) -> None:
    ballast, roll_back = small_disk / "ballast", Environment.roll_back
    machine = open_machine(small_disk / "state", map_bytes=1 << 26)
    ballast.write_bytes(bytes(2 << 20))
    apply(machine, *[put(b"k%d" % number, b"x" * 100_000) for number in range(30)])
    monkeypatch.setattr(Environment, "roll_back", lambda self: (roll_back(self), ballast.unlink()))

    machine.commit()

    assert not ballast.exists()
    machine = crash_and_reopen(machine, small_disk / "state", map_bytes=1 << 26)
    assert len(all_key_values(machine)) == 30
    machine.close()


@needs("mount")
def test_a_crash_on_a_full_disk_keeps_the_last_commit(small_disk: Path) -> None:
    machine = open_machine(small_disk / "state", map_bytes=1 << 26)
    apply(machine, put(b"a", b"first"))
    machine.commit()
    apply(machine, *[put(b"k%d" % number, b"x" * 100_000) for number in range(60)])
    with pytest.raises(DiskFullError):
        machine.commit()

    machine = crash_and_reopen(machine, small_disk / "state", map_bytes=1 << 26)

    assert machine.applied_index == 1
    assert all_key_values(machine) == {b"a": b"first"}
    machine.close()


@needs("mount")
def test_a_snapshot_that_does_not_fit_on_the_disk_leaves_no_file(small_disk: Path, tmp_path: Path) -> None:
    machine = open_machine(tmp_path / "state", map_bytes=1 << 26)
    apply(machine, *[put(b"k%d" % number, b"x" * 100_000) for number in range(60)])

    with pytest.raises(DiskFullError):
        machine.prepare_snapshot()(small_disk / "snapshot")

    assert not (small_disk / "snapshot").exists()
    apply(machine, put(b"more"))
    machine.close()


@needs("mount")
def test_a_defragmentation_that_does_not_fit_on_the_disk_changes_nothing(small_disk: Path) -> None:
    machine = open_machine(small_disk / "state", map_bytes=1 << 26)
    apply(machine, *[put(b"k%d" % number, b"x" * 100_000) for number in range(25)])

    with pytest.raises(DiskFullError):
        machine.defragment()

    assert not list((small_disk / "state").glob("incoming*"))
    assert get(machine, b"k24") == b"x" * 100_000
    apply(machine, put(b"more"))
    machine.commit()
    machine = crash_and_reopen(machine, small_disk / "state", map_bytes=1 << 26)
    assert len(all_key_values(machine)) == 26
    machine.close()
