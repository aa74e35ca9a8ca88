"""The log writer: grouping, order, and no acknowledgement after a failure.

A *save* is one write of entries and hard state to the log's disk.
"""

from __future__ import annotations

import errno
import random
import threading
from collections.abc import Iterator
from pathlib import Path
from queue import Queue

import pytest

from raftkv.errors import DiskFullError, StorageError
from raftkv.raft.types import HardState, SavedMark
from raftkv.storage import WalWriter
from tests.storage.faulty_files import FaultyFiles
from tests.storage.helpers import disk, entry, open_wal, save, snapshot

DEADLINE_S = 10.0


class Harness:
    """A writer on a disk whose syncs can be delayed or fail."""

    def __init__(self) -> None:
        self.files = disk()
        wal, _ = open_wal(self.files, segment_bytes=64 * 1024)
        self.may_proceed = threading.Event()
        self.may_proceed.set()
        self.arrived: Queue[str] = Queue()  # Operations that wait at the gate.
        self.error: OSError | None = None
        self.files.fail = self._fail
        self.done: Queue[SavedMark] = Queue()
        self.failures: Queue[BaseException] = Queue()
        self.writer = WalWriter(wal, failed=self.failures.put)

    def _fail(self, operation: str, path: Path) -> None:
        if operation in ("sync", "write", "allocate") and not self.may_proceed.is_set():
            self.arrived.put(operation)
            assert self.may_proceed.wait(DEADLINE_S), "nobody opened the gate"
        if self.error is not None and operation == "sync":
            raise self.error

    def save(self, sequence: int, *, must_sync: bool = True) -> None:
        one = save(entry(sequence), sequence=sequence, must_sync=must_sync)
        self.writer.save(one, self.done.put)

    def acknowledged(self, count: int) -> list[int]:
        return [self.done.get(timeout=DEADLINE_S).sequence for _ in range(count)]


@pytest.fixture
def harness() -> Iterator[Harness]:
    harness = Harness()
    yield harness
    harness.may_proceed.set()
    assert harness.writer.close(DEADLINE_S)


def recovered_indexes(files: FaultyFiles) -> list[int]:
    _, recovered = open_wal(files)
    return [e.index for e in recovered.entries]


def test_the_log_writer_acknowledges_a_save_after_its_sync(harness: Harness) -> None:
    harness.may_proceed.clear()
    harness.save(1)
    assert harness.arrived.get(timeout=DEADLINE_S) == "write"
    assert harness.done.empty()

    harness.may_proceed.set()

    assert harness.acknowledged(1) == [1]
    assert harness.files.log[-2:] == ["write 0000000000000001.wal", "sync 0000000000000001.wal"]


def test_saves_queued_during_a_sync_share_the_next_one(harness: Harness) -> None:
    harness.may_proceed.clear()
    harness.save(1)
    harness.arrived.get(timeout=DEADLINE_S)
    for sequence in range(2, 51):
        harness.save(sequence)
    assert harness.writer.backlog == 49
    before = harness.files.operations

    harness.may_proceed.set()

    assert harness.acknowledged(50) == list(range(1, 51))
    assert harness.files.operations == before + 4


def test_the_number_of_saves_in_one_write_is_bounded(harness: Harness) -> None:
    harness.may_proceed.clear()
    harness.save(1)
    harness.arrived.get(timeout=DEADLINE_S)
    for sequence in range(2, 6):
        harness.writer.save(save(entry(sequence, data=bytes(3 * 1024 * 1024)), sequence=sequence), harness.done.put)

    harness.may_proceed.set()

    assert harness.acknowledged(5) == [1, 2, 3, 4, 5]
    assert harness.writer.close(DEADLINE_S)
    assert sum(harness.writer.sync_durations.counts) == 3


def test_saves_that_need_no_sync_are_not_synced(harness: Harness) -> None:
    harness.save(1, must_sync=False)
    assert harness.acknowledged(1) == [1]
    assert harness.files.log[-1] == "write 0000000000000001.wal"

    harness.save(2)

    assert harness.acknowledged(1) == [2]
    assert harness.files.log[-2:] == ["write 0000000000000001.wal", "sync 0000000000000001.wal"]


def test_an_empty_save_is_acknowledged_in_order(harness: Harness) -> None:
    harness.may_proceed.clear()
    harness.save(1)
    harness.arrived.get(timeout=DEADLINE_S)
    harness.writer.save(save(sequence=2), harness.done.put)
    assert harness.done.empty()

    harness.may_proceed.set()

    assert harness.acknowledged(2) == [1, 2]


def test_a_log_compaction_is_carried_out_in_order_with_the_saves(harness: Harness) -> None:
    for sequence in range(1, 6):
        harness.save(sequence)
    harness.writer.compact(snapshot(5))
    harness.save(6)

    assert harness.acknowledged(6) == [1, 2, 3, 4, 5, 6]
    assert harness.writer.close(DEADLINE_S)
    _, recovered = open_wal(harness.files)
    assert recovered.base == snapshot(5)
    assert recovered.entries == [entry(6)]


def test_closing_the_log_writer_carries_out_queued_saves(harness: Harness) -> None:
    harness.may_proceed.clear()
    for sequence in range(1, 11):
        harness.save(sequence)
    harness.arrived.get(timeout=DEADLINE_S)
    harness.may_proceed.set()

    assert harness.writer.close(DEADLINE_S)

    assert harness.acknowledged(10) == list(range(1, 11))
    assert recovered_indexes(harness.files) == list(range(1, 11))
    assert harness.failures.empty()


def test_closing_the_log_writer_on_a_hung_disk_ends_at_the_deadline(harness: Harness) -> None:
    harness.may_proceed.clear()
    harness.save(1)
    harness.arrived.get(timeout=DEADLINE_S)

    assert not harness.writer.close(0.01)
    assert harness.done.empty()


def test_the_log_writer_reports_how_long_a_write_has_been_hanging() -> None:
    now = [100.0]
    harness = Harness()
    assert harness.writer.close(DEADLINE_S)
    wal, _ = open_wal(harness.files)
    harness.writer = WalWriter(wal, failed=harness.failures.put, clock=lambda: now[0])
    assert harness.writer.in_flight_since() is None
    harness.may_proceed.clear()
    harness.save(1)
    harness.arrived.get(timeout=DEADLINE_S)
    now[0] = 103.5

    assert harness.writer.in_flight_since() == 100.0

    harness.may_proceed.set()
    harness.acknowledged(1)
    assert harness.writer.in_flight_since() is None
    assert harness.writer.close(DEADLINE_S)
    assert harness.writer.sync_durations.total_s == 3.5


def test_the_log_writer_acknowledges_nothing_after_a_failed_sync(harness: Harness) -> None:
    """A retry that succeeds proves nothing, because the kernel has marked the pages clean."""
    harness.save(1)
    assert harness.acknowledged(1) == [1]
    harness.error = OSError(errno.EIO, "Input/output error")
    harness.may_proceed.clear()
    harness.save(2)
    harness.arrived.get(timeout=DEADLINE_S)
    harness.save(3)
    harness.may_proceed.set()

    failure = harness.failures.get(timeout=DEADLINE_S)
    harness.error = None
    harness.save(4)
    operations = harness.files.operations
    assert harness.writer.close(DEADLINE_S)

    assert isinstance(failure, StorageError)
    assert "Input/output error" in str(failure)
    assert harness.done.empty()
    assert harness.failures.empty()
    assert harness.files.operations == operations


def test_the_log_writer_reports_a_full_disk_as_such(harness: Harness) -> None:
    harness.error = OSError(errno.ENOSPC, "No space left on device")
    harness.save(1)

    assert isinstance(harness.failures.get(timeout=DEADLINE_S), DiskFullError)
    assert harness.done.empty()


def test_an_invalid_save_stops_the_log_writer(harness: Harness) -> None:
    harness.save(1)
    harness.save(3)

    assert isinstance(harness.failures.get(timeout=DEADLINE_S), AssertionError)


def test_a_callback_that_raises_stops_the_log_writer(harness: Harness) -> None:
    def broken(mark: SavedMark) -> None:
        raise RuntimeError("no loop")

    harness.may_proceed.clear()
    harness.save(1)
    harness.arrived.get(timeout=DEADLINE_S)
    harness.writer.save(save(entry(2), sequence=2), broken)
    harness.save(3)
    harness.may_proceed.set()

    assert str(harness.failures.get(timeout=DEADLINE_S)) == "no loop"
    assert harness.acknowledged(1) == [1]
    assert harness.writer.close(DEADLINE_S)
    assert harness.done.empty()


def test_a_save_after_close_fails_an_assertion(harness: Harness) -> None:
    harness.writer.close(DEADLINE_S)

    with pytest.raises(AssertionError, match="the writer is closed"):
        harness.save(1)
    with pytest.raises(AssertionError, match="the writer is closed"):
        harness.writer.compact(snapshot(1))


def test_every_acknowledged_save_survives_a_power_cut() -> None:
    for seed in range(10):
        harness = Harness()
        rng = random.Random(seed)
        harness.files.crash_at = harness.files.operations + rng.randint(2, 30)
        for sequence in range(1, 40):
            one = save(entry(sequence), hard_state=HardState(1, 1, sequence - 1), sequence=sequence)
            harness.writer.save(one, harness.done.put)
        harness.failures.get(timeout=DEADLINE_S) if harness.writer.close(
            DEADLINE_S
        ) and not harness.failures.empty() else None
        acknowledged = harness.done.qsize()

        assert recovered_indexes(harness.files.after_crash(rng))[:acknowledged] == list(range(1, acknowledged + 1))
