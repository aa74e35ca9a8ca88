"""The pace of compaction: requests wait only briefly, and more is removed than added.

A *round* is one pass that removes compacted records from the disk. A slice is one bounded step of long work. `upkeep`
does the state machine's deferred work, such as compaction. `raftkv.state.mvcc.compaction` defines *walk*, *scan* and
*sweep*. `batch` builds a log entry from commands, and `apply` applies commands as the next one.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.state.machine import StateMachine
from raftkv.state.machine.compaction_pace import BUSY_JOBS_MAX, OWED_SLICES_MAX
from raftkv.state.mvcc import store
from raftkv.state.mvcc.compaction import compactor, scan
from raftkv.state.mvcc.compaction.compactor import SWEEP_FACTOR
from tests.state.machine.support import apply, batch, compact, delete, open_machine, put

SLICE = 20
KEYS = 50


def write(machine: StateMachine, count: int) -> None:
    """A job that writes this many records, after the slices of compaction that are due before it."""
    machine.upkeep.before_job()
    commands = [put(b"k%d" % (number % KEYS)) for number in range(count)]
    machine.apply([batch(machine.applied_index + 1, *commands)])


def compact_now(machine: StateMachine) -> None:
    machine.upkeep.before_job()
    machine.apply([batch(machine.applied_index + 1, compact(machine.revision))])


def not_removed(machine: StateMachine) -> int:
    """Revisions that the compaction has not reached; each write here has its own revision."""
    return machine.revision - max(machine.swept_revision, 1)


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 10, 500], ids=lambda size: f"jobs of {size}")
def test_compaction_keeps_up_with_a_constant_load(tmp_path: Path, size: int) -> None:
    """Jobs always arrive before the thread is idle, and each compaction ends before a limited amount was written."""
    machine = open_machine(tmp_path, compact_records=SLICE, map_bytes=1 << 26)
    slack = OWED_SLICES_MAX * SLICE + 2 * size  # The job before the slices, and the one after them.
    while machine.upkeep.do_some():
        pass
    for _ in range(3):
        while not_removed(machine) < 2_000:
            write(machine, size)
        compact_now(machine)
        compacted, history = machine.revision, not_removed(machine)

        while machine.swept_revision < machine.compact_revision:
            write(machine, size)

        written = machine.revision - compacted
        assert written <= history / 1.25 + slack
    machine.close()


@pytest.mark.parametrize(("entries_per_record", "size"), [(-1000, 1_000), (1000, 5_000)], ids=["walk", "scan"])
def test_compaction_keeps_up_with_large_values(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, entries_per_record: int, size: int
) -> None:
    monkeypatch.setattr(compactor, "SLICE_BYTES", 10_000)
    monkeypatch.setattr(scan, "ENTRIES_PER_RECORD", entries_per_record)
    machine = open_machine(tmp_path, compact_records=SLICE)
    while machine.upkeep.do_some():
        pass
    apply(machine, *(put(b"k%d" % (number % KEYS), bytes(size)) for number in range(2_000)))
    compact_now(machine)

    while machine.swept_revision < machine.compact_revision:
        write(machine, 10)

    assert machine.revision - machine.compact_revision < 2_000
    machine.close()


def busy_machine(directory: Path, *, value: bytes = b"v", has_spare_space: bool = True) -> StateMachine:
    """A store of 3,000 keys that was just written at a high rate. 200 compacted records are due for removal."""
    machine = open_machine(directory, compact_records=SLICE, map_bytes=1 << 26)
    machine.upkeep.space_measured(has_spare=has_spare_space)
    apply(machine, *(put(b"old%d" % number, value) for number in range(3_000)))
    compact_now(machine)
    while machine.upkeep.do_some():
        pass
    write(machine, 200)
    compact_now(machine)
    return machine


def test_under_many_writes_a_small_round_waits_until_it_covers_two_fifths_of_the_records(tmp_path: Path) -> None:
    machine = busy_machine(tmp_path)
    before = machine.revision

    while not machine.operation_counts.compacted:
        write(machine, 100)
        machine.upkeep.when_idle()
        compact_now(machine)

    assert 1_800 < machine.revision - before < 3_500
    machine.close()


def test_a_waiting_round_begins_soon_after_the_writes_end(tmp_path: Path) -> None:
    machine = busy_machine(tmp_path)
    pauses = 0

    while machine.upkeep.before_job():
        machine.upkeep.when_idle()
        pauses += 1

    assert machine.swept_revision == machine.compact_revision
    assert BUSY_JOBS_MAX / 2 < pauses < 2 * BUSY_JOBS_MAX
    machine.close()


def test_a_round_stops_waiting_even_if_no_further_compaction_comes(tmp_path: Path) -> None:
    machine = busy_machine(tmp_path)

    for _ in range(30):
        write(machine, 100)

    assert machine.swept_revision == machine.compact_revision
    machine.close()


def test_a_physical_compaction_ends_the_wait_on_every_member_that_applies_it(tmp_path: Path) -> None:
    machine = busy_machine(tmp_path)
    write(machine, 20)
    apply(machine, compact(machine.revision, physical=True))

    for _ in range(30):
        write(machine, 20)

    assert machine.swept_revision == machine.compact_revision
    machine.close()


@pytest.mark.long
@pytest.mark.parametrize(
    ("value", "has_spare_space"), [(b"v", False), (bytes(5_000), True)], ids=["little space", "large values"]
)
def test_a_round_does_not_wait_if_space_is_short_or_nothing_is_gained(
    tmp_path: Path, value: bytes, has_spare_space: bool
) -> None:
    machine = busy_machine(tmp_path, value=value, has_spare_space=has_spare_space)

    for _ in range(30):
        write(machine, 20)

    assert machine.swept_revision == machine.compact_revision
    machine.close()


def test_a_request_waits_for_at_most_one_slice_of_a_compaction(tmp_path: Path) -> None:
    """This holds as long as jobs write less than one slice removes."""
    machine = open_machine(tmp_path, compact_records=SLICE)
    write(machine, 1_000)
    compact_now(machine)
    while machine.swept_revision < machine.compact_revision:
        before = machine.operation_counts.compacted
        write(machine, 10)
        assert machine.operation_counts.compacted - before <= SWEEP_FACTOR * SLICE
    machine.close()


def test_writes_before_a_compaction_do_not_speed_it_up(tmp_path: Path) -> None:
    """Otherwise clients would have to wait for most of the compaction at once."""
    machine = open_machine(tmp_path, compact_records=SLICE)
    for _ in range(10):
        write(machine, 500)
    compact_now(machine)

    machine.upkeep.before_job()

    assert machine.operation_counts.compacted <= SWEEP_FACTOR * SLICE
    assert machine.upkeep.compact_due()
    machine.close()


def test_a_compaction_finishes_under_a_load_of_reads(tmp_path: Path) -> None:
    machine = open_machine(tmp_path, compact_records=SLICE)
    write(machine, 1_000)
    compact_now(machine)

    reads = 0
    while machine.upkeep.before_job():
        reads += 1

    assert machine.swept_revision == machine.compact_revision
    assert reads <= 1_000
    machine.close()


def test_removed_revisions_count_towards_the_next_commit(tmp_path: Path) -> None:
    machine = open_machine(tmp_path, compact_records=SLICE, commit_pages=100)
    for _ in range(2):
        apply(machine, *(put(b"k%d" % number) for number in range(1_000)))
    compact_now(machine)
    machine.commit()

    while not machine.commit_due():
        assert machine.upkeep.do_some()

    assert 600 < machine.operation_counts.compacted < 1_000
    machine.close()


def test_a_request_after_a_large_deletion_waits_for_one_slice_of_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "DEFERRED_KEYS_MIN", 100)
    monkeypatch.setattr("raftkv.state.machine.upkeep.DELETIONS_AT_A_TIME", 10)
    machine = open_machine(tmp_path, commit_interval_s=0.0)
    machine.apply([batch(1, *(put(b"k%03d" % number) for number in range(200)))])
    machine.upkeep.before_job()
    machine.commit()

    machine.apply([batch(2, delete(b"k", b"l"))])
    slices = 0
    while not machine.commit_due():
        machine.upkeep.before_job()
        slices += 1
    machine.commit()

    assert slices == 20
    assert machine.revision == 202
    machine.close()
