"""The write-ahead log: saves survive a restart; replacing, resetting, compacting and recycling.

A *save* is one write of entries and hard state to the log's disk. A log's *base* is the last entry that was compacted
away.
"""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from raftkv.errors import DiskFullError, StorageError
from raftkv.raft.ready import Save
from raftkv.raft.types import Entry, EntryKind, HardState, Membership, SnapshotMeta
from raftkv.storage import Recovered, Wal, WalOptions
from tests.storage.faulty_files import FaultyFiles
from tests.storage.helpers import WAL, Model, disk, entry, log_files, open_wal, salts, save, snapshot


def reopen(wal: Wal, files: FaultyFiles, **options: int) -> tuple[Wal, Recovered]:
    wal.close()
    return open_wal(files, **options)


def test_a_new_log_is_empty() -> None:
    _, recovered = open_wal(disk())

    assert recovered == Recovered(HardState(), SnapshotMeta(), [])


def test_saved_entries_are_recovered_after_a_restart() -> None:
    files = disk()
    wal, _ = open_wal(files)
    membership = Membership(frozenset({1, 2}), frozenset({2, 3}), frozenset({4}), frozenset({3}))
    entries = [entry(1), Entry(2, 1, EntryKind.MEMBERSHIP, b"table", membership), Entry(3, 2)]
    wal.append([save(*entries, hard_state=HardState(2, 2**64 - 1, 1))])
    wal.sync()

    _, recovered = reopen(wal, files)

    assert recovered == Recovered(HardState(2, 2**64 - 1, 1), SnapshotMeta(), entries)


def test_the_log_works_on_a_real_file_system(tmp_path: Path) -> None:
    model = Model()
    for round_ in range(5):
        wal, recovered = Wal.open(tmp_path / "wal", options=WalOptions(segment_bytes=4096))
        assert recovered == model.state
        for _ in range(20):
            saves = [save(entry(model.last_index + 1, data=bytes(100)), hard_state=HardState(1, 1, model.last_index))]
            wal.append(saves)
            model.append(saves)
        wal.sync()
        wal.compact(snapshot(round_ * 20))
        model.compact(snapshot(round_ * 20))
        wal.close()
    assert {path.suffix for path in (tmp_path / "wal").iterdir()} <= {".wal", ".spare"}


def test_appended_entries_replace_all_from_their_first_index() -> None:
    files = disk()
    wal, _ = open_wal(files)
    wal.append([save(*(entry(i) for i in range(1, 9)))])
    wal.append([save(entry(4, term=2), entry(5, term=2))])

    _, recovered = reopen(wal, files)

    assert [str(e) for e in recovered.entries] == ["1@1", "2@1", "3@1", "4@2", "5@2"]


def test_entries_in_earlier_segments_can_be_replaced() -> None:
    files = disk()
    wal, _ = open_wal(files)
    for i in range(1, 40):
        wal.append([save(entry(i, data=bytes(60)))])
    assert wal.segment_count > 3
    wal.append([save(entry(2, term=2))])

    _, recovered = reopen(wal, files)

    assert [str(e) for e in recovered.entries] == ["1@1", "2@2"]


def test_one_append_writes_several_saves_in_order() -> None:
    files = disk()
    wal, _ = open_wal(files)
    wal.append([save(entry(1), entry(2)), save(entry(2, term=2), hard_state=HardState(2)), save(entry(3, term=2))])

    _, recovered = reopen(wal, files)

    assert recovered == Recovered(HardState(2), SnapshotMeta(), [entry(1), entry(2, term=2), entry(3, term=2)])


def test_a_reset_log_starts_after_the_snapshot() -> None:
    files = disk()
    wal, _ = open_wal(files)
    wal.append([save(entry(1), entry(2), hard_state=HardState(1, 1, 1))])
    wal.append([save(entry(101, term=3), reset_to=snapshot(100, term=3), hard_state=HardState(3, 0, 100))])

    _, recovered = reopen(wal, files)

    assert recovered == Recovered(HardState(3, 0, 100), snapshot(100, term=3), [entry(101, term=3)])


def test_a_reset_removes_older_segments() -> None:
    files = disk()
    wal, _ = open_wal(files)
    for i in range(1, 100):
        wal.append([save(entry(i, data=bytes(60)))])
    before = wal.segment_count
    wal.append([save(reset_to=snapshot(500))])
    assert wal.segment_count >= before  # Not before the reset is durable.

    wal.sync()

    assert wal.segment_count == 1
    _, recovered = reopen(wal, files)
    assert recovered == Recovered(HardState(), snapshot(500), [])


def test_a_log_compaction_keeps_the_entries_after_its_base() -> None:
    files = disk()
    wal, _ = open_wal(files)
    wal.append([save(*(entry(i) for i in range(1, 9)), hard_state=HardState(1, 2, 5))])
    wal.compact(snapshot(5))

    _, recovered = reopen(wal, files)

    assert recovered == Recovered(HardState(1, 2, 5), snapshot(5), [entry(6), entry(7), entry(8)])


def test_a_log_compacted_up_to_its_last_entry_accepts_more() -> None:
    files = disk()
    wal, _ = open_wal(files)
    wal.append([save(entry(1), entry(2))])
    wal.compact(snapshot(2))
    wal.append([save(entry(3))])

    _, recovered = reopen(wal, files)

    assert recovered == Recovered(HardState(), snapshot(2), [entry(3)])


def test_compacting_to_an_older_base_writes_nothing() -> None:
    files = disk()
    wal, _ = open_wal(files)
    wal.append([save(*(entry(i) for i in range(1, 9)))])
    wal.compact(snapshot(5))
    written = wal.bytes_written

    wal.compact(snapshot(4))

    assert wal.bytes_written == written
    assert wal.base == snapshot(5)


@pytest.mark.long
def test_a_log_that_is_compacted_stays_bounded_on_disk() -> None:
    files = disk()
    wal, _ = open_wal(files, segment_bytes=1024, spares=1)
    for i in range(1, 2000):
        wal.append([save(entry(i, data=bytes(60)), hard_state=HardState(1, 1, i))])
        wal.sync()
        if i % 20 == 0:
            wal.compact(snapshot(i - 5))
        assert wal.bytes_on_disk <= 6 * 1024
        assert sum(map(len, files.contents().values())) == wal.bytes_on_disk

    _, recovered = reopen(wal, files)

    assert recovered.base == snapshot(1975)
    assert recovered.hard_state == HardState(1, 1, 1999)
    assert [e.index for e in recovered.entries] == list(range(1976, 2000))


def test_the_hard_state_survives_the_removal_of_its_segment() -> None:
    files = disk()
    wal, _ = open_wal(files)
    wal.append([save(hard_state=HardState(7, 3, 0))])
    for i in range(1, 200):
        wal.append([save(entry(i, term=7, data=bytes(60)))])
    wal.compact(snapshot(199, term=7))
    assert wal.segment_count == 1

    _, recovered = reopen(wal, files)

    assert recovered.hard_state == HardState(7, 3, 0)


@pytest.mark.parametrize("count", range(12))
def test_old_records_in_a_recycled_segment_are_ignored(count: int) -> None:
    """All saves have one size, so the old records are exactly where new ones would follow."""
    files = disk()
    wal, _ = open_wal(files)
    files.mkdir(WAL)
    index = 0
    while wal.segment_count < 2:
        index += 1
        wal.append([save(entry(index, data=b"old"))])
    wal.compact(snapshot(index))
    old_names = log_files(files)
    while log_files(files) == old_names:  # Until the recycled segment is in use.
        index += 1
        wal.append([save(entry(index, data=b"new"))])
    assert b"old" in files.contents()[str(log_files(files)[-1])]
    for _ in range(count):
        index += 1
        wal.append([save(entry(index, data=b"new"))])
    wal.sync()

    twin = files.copy()  # As after a kill: there is no mark after the last record.
    _, recovered = open_wal(twin)

    assert recovered.entries[-1].index == index
    assert {e.data for e in recovered.entries} <= {b"old", b"new"}
    assert [e.index for e in recovered.entries] == list(range(recovered.base.index + 1, index + 1))


def test_dropped_segments_are_recycled_up_to_a_limit() -> None:
    files = disk()
    wal, _ = open_wal(files, spares=2)
    for i in range(1, 100):
        wal.append([save(entry(i, data=bytes(60)))])
    wal.compact(snapshot(99))

    assert [name for name in files.listdir(WAL) if name.endswith(".spare")] == [
        "0000000000000001.spare",
        "0000000000000002.spare",
    ]
    created = files.log.count("allocate unfinished.tmp")
    for i in range(100, 110):
        wal.append([save(entry(i, data=bytes(60)))])
    assert wal.segment_count == 2
    assert files.log.count("allocate unfinished.tmp") == created


def test_a_save_larger_than_a_segment_gets_one_of_its_own() -> None:
    files = disk()
    wal, _ = open_wal(files, segment_bytes=1024)
    wal.append([save(entry(1))])
    wal.append([save(entry(2, data=bytes(10_000)))])
    wal.append([save(entry(3))])

    _, recovered = reopen(wal, files)

    assert [len(e.data) for e in recovered.entries] == [4, 10_000, 4]


def test_the_segment_size_may_change_between_runs() -> None:
    files = disk()
    model = Model()
    for size in (512, 4096, 1024):
        wal, recovered = open_wal(files, segment_bytes=size)
        assert recovered == model.state
        for _ in range(30):
            saves = [save(entry(model.last_index + 1, data=bytes(60)))]
            wal.append(saves)
            model.append(saves)
        wal.compact(snapshot(model.last_index - 5))
        model.compact(snapshot(model.last_index - 5))
        wal.close()


def test_opening_the_log_syncs_the_writes_of_a_killed_process() -> None:
    """These writes were only in the page cache. Acknowledging them before a sync would allow a power cut to remove
    them.
    """
    files = disk()
    wal, _ = open_wal(files)
    wal.append([save(entry(1), hard_state=HardState(1, 1, 0))])

    _, recovered = open_wal(files)  # No close and no sync: the process was killed, but not the host.

    assert recovered.entries == [entry(1)]
    file = files.directories[WAL].durable[log_files(files)[0].name]
    assert file.data == file.durable


def test_the_log_writes_nothing_after_an_error() -> None:
    files = disk()
    wal, _ = open_wal(files)
    wal.append([save(entry(1), must_sync=False)])

    def broken(operation: str, path: Path) -> None:
        if operation == "sync":
            raise OSError(errno.EIO, "Input/output error")

    files.fail = broken
    with pytest.raises(StorageError, match="/node/wal: Input/output error"):
        wal.sync()
    files.fail = lambda operation, path: None
    operations = files.operations

    for attempt in (wal.sync, lambda: wal.append([save(entry(2))]), lambda: wal.compact(snapshot(1))):
        with pytest.raises(StorageError, match="cannot be used any more: /node/wal: Input/output error"):
            attempt()
    wal.close()
    assert files.operations == operations


def test_a_full_disk_raises_disk_full_and_loses_no_entry() -> None:
    files = disk()
    wal, _ = open_wal(files)
    model = Model()

    def full(operation: str, path: Path) -> None:
        if operation == "allocate":
            raise OSError(errno.ENOSPC, "No space left on device")

    files.fail = full

    def fill_up() -> None:
        for i in range(1, 100):
            wal.append([save(entry(i, data=bytes(60)))])
            wal.sync()
            model.append([save(entry(i, data=bytes(60)))])

    with pytest.raises(DiskFullError, match="No space left"):
        fill_up()
    wal.close()
    assert not files.handles

    files.fail = lambda operation, path: None
    _, recovered = open_wal(files)
    assert recovered == model.state
    assert len(model.entries) > 3


@pytest.mark.parametrize("record_bytes", [300, 20_000])
def test_records_rarely_write_to_new_blocks_of_a_file(record_bytes: int) -> None:
    """The first write to a block changes the metadata of the file system, so its sync takes twice as long."""
    files = disk()
    wal, _ = open_wal(files, segment_bytes=4 << 20)
    written, extended = 0, 0
    write = files.write

    def record_write(handle: int, data: bytes | bytearray, offset: int) -> None:
        nonlocal written, extended
        extended += offset + len(data) > written
        written = max(written, offset + len(data))
        write(handle, data, offset)

    files.write = record_write  # type: ignore[method-assign]
    for index in range(1, 101):
        wal.append([save(entry(index, data=bytes(record_bytes)))])

    assert extended <= 1 + 100 * record_bytes / 400_000


@pytest.mark.parametrize("must_sync", [True, False])
def test_an_entry_is_durable_when_it_is_written_but_a_commit_index_is_not(must_sync: bool) -> None:
    """Writing and syncing in one system call is faster than in two."""
    files = disk()
    wal, _ = open_wal(files)

    wal.append([save(entry(1, data=b"written"), must_sync=must_sync)])

    file = files.directories[WAL].names[log_files(files)[0].name]
    assert b"written" in file.data
    assert (b"written" in file.durable) is must_sync


def test_a_closed_log_refuses_writes_and_can_be_closed_again() -> None:
    files = disk()
    wal, _ = open_wal(files)
    wal.close()
    wal.close()

    with pytest.raises(StorageError, match="closed"):
        wal.append([save(entry(1))])
    assert not files.handles


@pytest.mark.parametrize(
    "bad",
    [
        pytest.param(save(entry(3)), id="a gap"),
        pytest.param(save(entry(2), entry(4)), id="a gap inside"),
        pytest.param(save(hard_state=HardState(1, 1, 0)), id="a term taken back"),
        pytest.param(save(hard_state=HardState(2, 3, 0)), id="a vote taken back"),
        pytest.param(save(entry(10), reset_to=snapshot(10)), id="an entry the snapshot covers"),
    ],
)
def test_an_invalid_save_fails_an_assertion(bad: Save) -> None:
    wal, _ = open_wal(disk())
    wal.append([save(entry(1), hard_state=HardState(2, 1, 0))])

    with pytest.raises(AssertionError):
        wal.append([bad])


def test_a_log_segment_without_a_random_salt_is_refused() -> None:
    with pytest.raises(AssertionError, match="salt"):
        Wal.open(WAL, files=disk(), new_salt=lambda: bytes(8))
    assert salts(1)() != salts(2)()


@pytest.mark.parametrize(("name", "value"), [("segment_bytes", 100), ("spare_segments_max", -1)])
def test_a_log_option_out_of_range_is_named(name: str, value: int) -> None:
    with pytest.raises(ValueError, match=f"{name} {value}"):
        WalOptions(**{name: value})
