"""A batch that was proposed twice takes effect once, whatever happens in between.

A batch is identified by its *origin* (the proposing member), that member's *incarnation* (the number of its start),
and a sequence number. `wanted` names the proposer whose batches get responses. `batch` builds a log entry from
commands.
"""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from raftkv.errors import CorruptionError
from raftkv.state.machine.origins import OriginRecord, Origins
from tests.state.machine.support import OWN_PROPOSER, batch, crash_and_reopen, get, open_machine, put


def test_a_repeated_batch_is_applied_once(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)

    first = machine.apply([batch(1, put(b"a", b"1"), sequence=1)], wanted=OWN_PROPOSER)
    machine.apply([batch(2, put(b"a", b"2"), sequence=2)], wanted=OWN_PROPOSER)
    again = machine.apply([batch(3, put(b"a", b"1"), sequence=1)], wanted=OWN_PROPOSER)

    assert [one.sequence for one in first] == [1]
    assert again == []
    assert get(machine, b"a") == b"2"
    assert (machine.revision, machine.applied_index) == (3, 3)
    machine.close()


def test_a_duplicate_batch_is_detected_after_a_restart_or_a_crash(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    entry = batch(1, put(b"a"), sequence=5)
    machine.apply([entry])
    machine.close()
    machine = open_machine(tmp_path)
    machine.apply([batch(2, put(b"a"), sequence=5)])
    assert machine.revision == 2

    machine.apply([batch(3, put(b"b"), sequence=6)])  # The crash lost it with its record, so it must be applied again.
    machine = crash_and_reopen(machine, tmp_path)
    assert machine.applied_index == 1
    machine.apply([batch(2, put(b"a"), sequence=5), batch(3, put(b"b"), sequence=6)])
    assert machine.revision == 3
    machine.close()


def test_a_duplicate_batch_is_detected_after_a_snapshot(tmp_path: Path) -> None:
    machine = open_machine(tmp_path / "one")
    machine.apply([batch(1, put(b"a"), sequence=5)])
    meta = machine.prepare_snapshot()(tmp_path / "snapshot")
    other = open_machine(tmp_path / "two")
    other.install(tmp_path / "snapshot", meta)

    other.apply([batch(2, put(b"a"), sequence=5)], wanted=OWN_PROPOSER)

    assert other.revision == 2
    assert other.is_applied(*OWN_PROPOSER, 5)
    assert not other.is_applied(*OWN_PROPOSER, 6)
    machine.close()
    other.close()


def test_batches_of_an_earlier_run_of_a_node_are_ignored() -> None:
    origins = Origins()

    assert origins.accept(1, 2, sequence=1, settled_below=0)
    assert not origins.accept(1, 1, sequence=7, settled_below=0)
    assert origins.accept(1, 3, sequence=1, settled_below=0)
    assert not origins.is_applied(1, 2, 1)


def test_duplicates_are_detected_separately_for_each_node() -> None:
    origins = Origins()

    assert origins.accept(1, 1, sequence=1, settled_below=0)
    assert origins.accept(2, 1, sequence=1, settled_below=0)


def test_acknowledged_batches_need_no_record_each() -> None:
    origins = Origins()

    for sequence in range(1, 1000):
        assert origins.accept(1, 1, sequence, settled_below=max(0, sequence - 3))

    ((_, record),) = origins.take_changed()
    assert len(record.applied) <= 4
    assert not origins.accept(1, 1, 500, settled_below=0)


def test_batches_of_a_node_may_arrive_in_any_order() -> None:
    """A forwarded proposal can overtake another one. Each is applied once."""
    chooser = random.Random(4)
    arrivals = list(range(1, 60)) * 3
    chooser.shuffle(arrivals)
    origins = Origins()

    applied = [sequence for sequence in arrivals if origins.accept(1, 1, sequence, settled_below=0)]

    assert sorted(applied) == list(range(1, 60))


def test_a_record_of_applied_batches_survives_encoding() -> None:
    record = OriginRecord(3, 9, {2**64 - 1, 12, 10})

    assert OriginRecord.decode(record.encode()) == record
    assert OriginRecord(3, 9, {10, 12, 2**64 - 1}).encode() == record.encode()


@pytest.mark.parametrize("data", [b"", b"x" * 15, b"x" * 17])
def test_a_damaged_record_of_applied_batches_is_detected(data: bytes) -> None:
    with pytest.raises(CorruptionError):
        OriginRecord.decode(data)
