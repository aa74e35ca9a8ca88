"""A snapshot that is read at the pace of another host never holds up the store."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.state.machine import StateMachine
from raftkv.state.machine.snapshot import SnapshotReader, verify_snapshot
from raftkv.state.mvcc.environment import CopyAbortedError
from tests.state.machine.support import apply, open_machine, put

MIB = 1 << 20


def fill(machine: StateMachine, mebibytes: int = 20) -> None:
    for _ in range(mebibytes):
        apply(machine, put(b"k", bytes(MIB)))
        machine.commit()


@pytest.fixture
def filled(tmp_path: Path) -> Iterator[StateMachine]:
    with closing(open_machine(tmp_path / "state", map_bytes=16 * MIB)) as machine:
        fill(machine, 6)
        yield machine


def test_a_snapshot_without_a_file_is_whole_although_the_store_changes(filled: StateMachine, tmp_path: Path) -> None:
    with closing(SnapshotReader(filled.prepare_snapshot())) as reader:
        first = reader.read(1000)
        fill(filled, 2)
        (tmp_path / "copy").write_bytes(first + reader.read(10 * MIB))

    assert verify_snapshot(tmp_path / "copy").meta.index == 6


@pytest.mark.parametrize("work", [fill, StateMachine.defragment], ids=["growth", "defragmentation"])
def test_the_store_aborts_a_stalled_snapshot_instead_of_waiting(filled: StateMachine, work: Callable) -> None:
    with closing(SnapshotReader(filled.prepare_snapshot())) as reader:
        reader.read(0)

        work(filled)

        with pytest.raises(CopyAbortedError):
            reader.read(10 * MIB)
