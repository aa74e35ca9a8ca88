"""Long reads let the kernel read ahead in the data file, and nothing else does."""

import re
import sys
from pathlib import Path

import pytest

from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.history import ChangeReader
from raftkv.state.mvcc.store import Store
from tests.state.machine.support import apply, open_machine, put

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows the advice of a map")


def reads_ahead(store):
    name = re.escape(str((store.environment.path / DATA_FILE).resolve()))
    (flags,) = re.findall(rf" {name}\n.*?VmFlags:(.*?)\n", Path("/proc/self/smaps").read_text(), re.DOTALL)
    return "rr" not in flags.split()


@pytest.fixture
def machine(tmp_path):
    (tmp_path / "with a space").mkdir()
    (tmp_path / "link").symlink_to("with a space")
    machine = open_machine(tmp_path / "link")
    apply(machine, *(put(b"key %03d" % number) for number in range(100)))
    yield machine
    machine.close()


@pytest.fixture
def seen(monkeypatch):
    """Record for each slice whether the kernel would have read ahead."""
    found = []
    values, records = Store.values, ChangeReader._records

    def noted_values(store, *arguments):
        found.append(reads_ahead(store))
        return values(store, *arguments)

    def noted_records(reader, store, *arguments):
        found.append(reads_ahead(store))
        return records(reader, store, *arguments)

    monkeypatch.setattr(Store, "values", noted_values)
    monkeypatch.setattr(ChangeReader, "_records", noted_records)
    return found


def list_keys(machine, limit=0):
    machine.range(RangeRequest(key=b"a", range_end=b"z", limit=limit))


def read_history(machine, revision=2, *, is_live=False):
    machine.changes(ChangeReader(revision, is_live=is_live), records=500, size=1 << 20, previous=False)


@pytest.mark.parametrize("read", [list_keys, read_history])
def test_the_kernel_reads_ahead_during_a_long_read_only(machine, seen, read):
    read(machine)

    assert seen == [True]
    assert not reads_ahead(machine._store)


def test_short_reads_and_new_changes_do_not_read_ahead(machine, seen):
    list_keys(machine, limit=3)
    read_history(machine, machine.revision - 3)
    read_history(machine, is_live=True)

    assert seen == [False] * 3


def test_the_map_is_found_again_after_it_has_grown(machine, seen):
    read_history(machine)
    machine.commit()
    machine._store.environment.grow()

    read_history(machine)

    assert seen == [True, True]


def test_a_file_that_does_not_fit_into_the_cache_is_not_read_ahead(machine, seen, monkeypatch):
    monkeypatch.setattr("raftkv.state.mvcc.environment.memory_limit_bytes", lambda: 4096)

    list_keys(machine)

    assert seen == [False]
