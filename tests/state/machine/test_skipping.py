"""An entry that cannot be applied is named in the error, and treated as empty only on request.

`batch` builds a log entry from commands.
"""

import zlib
from contextlib import closing

import lmdb
import pytest

from raftkv.errors import ConfigError, CorruptionError, DiskFullError
from raftkv.raft.messages import AppendRequest
from raftkv.raft.types import Entry, EntryKind
from raftkv.server.skipped_entries import skipping
from raftkv.state.machine.backlog import Backlog
from raftkv.state.machine.members import after_entries
from raftkv.state.machine.skipping import EntryError, Skips, original_checksum
from raftkv.state.mvcc.store import Store
from raftkv.transport.events import Received
from tests.state.machine.support import (
    BOOTSTRAP,
    OWN_PROPOSER,
    all_key_values,
    batch,
    crash_and_reopen,
    open_machine,
    put,
)

BAD = Entry(2, 1, EntryKind.COMMANDS, b"\xff\xff")
LOG = [batch(1, put(b"a")), BAD, batch(3, put(b"b"))]
NAME = f"2:{zlib.crc32(BAD.data):08x}"


@pytest.fixture
def machine(tmp_path):
    machine = open_machine(tmp_path)
    yield machine
    machine.close(commit=False)


def apply_on_loop(machine, entries):
    machine.lend()
    machine.apply_small(entries, OWN_PROPOSER)


def read_backlog(_machine, entries):
    backlog = Backlog(0, OWN_PROPOSER)
    for entry in entries:
        backlog.add(entry)


def apply_on_thread(machine, entries):
    machine.apply(entries)


def fail_puts(monkeypatch, error):
    def fail(*_):
        raise error

    monkeypatch.setattr(Store, "put", fail)


@pytest.mark.parametrize("apply", [apply_on_thread, apply_on_loop, read_backlog])
def test_the_error_names_the_entry_that_cannot_be_parsed(machine, apply):
    with pytest.raises(EntryError, match=rf"entry 2 \(DecodeError.*docs/recovery.md#.* --skip-entry {NAME}$"):
        apply(machine, LOG)


@pytest.mark.parametrize("apply", [apply_on_thread, apply_on_loop])
@pytest.mark.parametrize("bug", [AssertionError("two\nlines"), RecursionError(), lmdb.BadValsizeError("key")], ids=repr)
def test_the_error_names_the_entry_that_meets_a_bug(machine, monkeypatch, apply, bug):
    fail_puts(monkeypatch, bug)

    with pytest.raises(EntryError, match=rf"^cannot apply log entry 1 \({type(bug).__name__}.* --skip-entry 1:"):
        apply(machine, LOG[:1])


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (CorruptionError("a page"), CorruptionError),
        (lmdb.CorruptedError("a page"), CorruptionError),
        (DiskFullError("full"), DiskFullError),
    ],
)
def test_a_failure_of_the_disk_is_not_blamed_on_the_entry(machine, monkeypatch, error, expected):
    fail_puts(monkeypatch, error)

    with pytest.raises(expected):
        machine.apply(LOG[:1])


def test_a_state_keeps_its_skipped_entries_across_a_restart(tmp_path):
    machine = open_machine(tmp_path)
    machine.apply(Skips.parse(NAME).emptied(LOG))
    machine.commit()

    with closing(crash_and_reopen(machine, tmp_path)) as machine:
        assert all_key_values(machine).keys() == {b"a", b"b"}
        for flag in ("", NAME):
            assert Skips.parse(flag).for_state(machine.applied_index, machine.records.skipped) == Skips.parse(NAME)


def test_a_skipped_change_of_members_leaves_the_member_table(machine):
    entry = Entry(1, 1, EntryKind.MEMBERSHIP, b"\xff", BOOTSTRAP.membership)
    table = machine.records.table

    machine.apply(Skips.parse(f"1:{zlib.crc32(entry.data):08x}").emptied([entry]))

    assert machine.applied_index == 1
    assert machine.records.table == table == after_entries(table, [entry])


def test_an_applied_entry_cannot_be_skipped():
    with pytest.raises(ConfigError, match="entry 2 is already applied"):
        Skips.parse(NAME).for_state(2, ())


@pytest.mark.parametrize("flag", ["2:00000000", f"1{NAME[1:]}"])
def test_another_index_or_checksum_skips_nothing(flag):
    assert Skips.parse(flag).emptied(LOG) == LOG


@pytest.mark.parametrize("flag", ["2", "0:00000000", "2:xyz", "-1:00000000"])
def test_a_malformed_flag_is_refused(flag):
    with pytest.raises(ConfigError, match="allowed: INDEX:CHECKSUM"):
        Skips.parse(flag)


def test_a_received_entry_is_emptied_and_keeps_its_checksum_for_comparing_histories():
    events = []

    skipping(Skips.parse(NAME), events.append)(Received([AppendRequest(1, 2, 1, 0, 0, 0, False, tuple(LOG))]))

    first, emptied, last = events[0].messages[0].entries
    assert [first, last] == LOG[::2]
    assert emptied.data != BAD.data
    assert original_checksum(emptied) == original_checksum(BAD)
