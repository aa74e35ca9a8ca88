"""A data file that contains its index is converted completely or not at all. `tests/old_data` opens every release."""

import os
import signal
import subprocess
import sys
from contextlib import closing
from itertools import count

import pytest

from raftkv.offline.stored_data import read_stored_data
from raftkv.state.machine import StateMachine, read_seal
from raftkv.state.machine.export import read_export
from raftkv.state.machine.restoring import snapshot_status
from raftkv.state.mvcc.checking import contains_index
from raftkv.state.mvcc.offline_summary import summarize
from tests.old_data.files import old_state, unpack
from tests.rigs.strace import under_strace

OPEN = """
import sys, pathlib
from raftkv.state.machine import StateMachine
StateMachine.open(pathlib.Path(sys.argv[1])).close(commit=False)
"""


def hash_after_opening(state):
    with closing(StateMachine.open(state)) as machine:
        return machine.hash_kv().hash


def test_the_conversion_keeps_short_and_long_keys_and_happens_once(tmp_path, caplog):
    caplog.set_level("INFO")
    data = old_state(tmp_path)
    before = summarize(data)
    assert contains_index(data)

    for _ in range(2):
        StateMachine.open(tmp_path).close(commit=False)

    assert not contains_index(data)
    assert summarize(data) == before
    assert caplog.text.count("converting") == 1


def test_a_received_snapshot_with_an_index_is_converted(tmp_path):
    unpack("0.3", tmp_path, "snapshot.db")
    expected = snapshot_status(tmp_path / "snapshot.db").summary.hash
    os.truncate(tmp_path / "snapshot.db", read_export(tmp_path / "snapshot.db").data_bytes)
    data = old_state(tmp_path / "state", member="lagging/n3")

    with closing(StateMachine.open(data.parent)) as machine:
        machine.install(tmp_path / "snapshot.db", read_seal(tmp_path / "snapshot.db").meta)
        assert machine.hash_kv().hash == expected

    assert hash_after_opening(data.parent) == expected


def test_reading_the_directory_of_a_stopped_member_does_not_convert_it(tmp_path):
    expected = unpack("0.3", tmp_path, "lagging/n2")["saved"]

    assert read_stored_data(tmp_path / "lagging/n2").revision >= expected["revision"]
    assert contains_index(tmp_path / "lagging/n2/state/data.mdb")


@pytest.mark.long
@pytest.mark.parametrize("fault", ["signal=KILL", "error=ENOSPC"])
@pytest.mark.parametrize("calls", ["pwrite64", "writev", "fdatasync"])
def test_a_crash_or_a_full_disk_at_any_write_of_the_conversion_loses_nothing(tmp_path, calls, fault):
    for number in count(1):
        data = old_state(tmp_path / str(number))
        expected = summarize(data).hash
        strace, *command = under_strace(
            [sys.executable, "-c", OPEN, str(data.parent)], f"{calls}:{fault}:when={number}"
        )

        done = subprocess.run([strace, "-P", data, *command], capture_output=True, text=True)

        assert hash_after_opening(data.parent) == expected
        if done.returncode == 0:
            break
        assert done.returncode == -signal.SIGKILL or f"DiskFullError: cannot convert {data}" in done.stderr
    assert number > 1, "no fault was injected"
