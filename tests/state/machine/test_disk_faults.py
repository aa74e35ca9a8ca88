"""The disk fails, or the process dies, at each system call in turn: committed data must survive.

strace injects the faults below LMDB. Without strace these tests are skipped with that reason.

`batch` builds a log entry from commands, and `apply` applies commands as the next one.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.state.machine import StateMachine
from tests.needs import needs
from tests.rigs.strace import require_strace
from tests.state.machine.support import all_key_values, apply, batch, open_machine, put

pytestmark = needs("strace")

COMMITTER = """
import os, sys
from pathlib import Path
from tests.state.machine.support import batch, open_machine, put
from tests.rigs.strace import require_strace
from tests.needs import needs

pytestmark = needs("strace")

machine = open_machine(Path(sys.argv[1]))
os.write(int(sys.argv[2]), b"r")
for index in range(machine.applied_index + 1, machine.applied_index + 9):
    machine.apply([batch(index, put(b"n", b"%d" % index), put(b"k%d" % (index % 5), b"x" * 3000))])
    machine.commit()
    os.write(int(sys.argv[2]), b"c")
machine.close()
"""

INSTALLER = """
import os, sys
from pathlib import Path
from raftkv.state.machine import read_seal
from tests.state.machine.support import open_machine
from tests.rigs.strace import require_strace
from tests.needs import needs

pytestmark = needs("strace")

snapshot = Path(sys.argv[1] + ".snapshot")
machine = open_machine(Path(sys.argv[1]))
os.write(int(sys.argv[2]), b"r")
machine.install(snapshot, read_seal(snapshot).meta)
os.write(int(sys.argv[2]), b"i")
machine.close()
"""


def run_with_fault(script: str, state: Path, fault: str) -> tuple[int, str]:
    """Run a script on a state directory with strace's `inject=fault`. Returns its exit code and its output."""
    strace = require_strace()
    reading, writing = os.pipe()
    with open(reading, "rb") as reports:
        command = [
            strace,
            "-f",
            "-qq",
            "-o",
            "/dev/null",
            "-e",
            f"inject={fault}",
            sys.executable,
            "-c",
            script,
            str(state),
            str(writing),
        ]
        done = subprocess.run(command, pass_fds=[writing], capture_output=True, text=True, check=False)
        os.close(writing)
        reported = reports.read().decode()
    return done.returncode, reported + done.stderr


@pytest.mark.rotated
@pytest.mark.parametrize(
    "call", [("pwrite64", 2), ("pwrite64", 10), ("pwrite64", 3), ("pwrite64", 17), ("fdatasync", 1), ("fdatasync", 5)]
)
def test_a_kill_at_any_disk_call_loses_no_commit(tmp_path: Path, call: tuple[str, int]) -> None:
    """The first pwrite64 creates the index in memory."""
    state = tmp_path / "state"
    open_machine(state).close()

    _, reported = run_with_fault(COMMITTER, state, f"{call[0]}:signal=KILL:when={call[1]}")

    assert reported.startswith("r")
    assert reported.count("c") < 8
    machine = open_machine(state)
    assert machine.applied_index >= reported.count("c")
    assert machine.revision == 1 + 2 * machine.applied_index
    if machine.applied_index:
        assert all_key_values(machine)[b"n"] == b"%d" % machine.applied_index
    apply(machine, put(b"goes on"))
    machine.close()


@pytest.mark.rotated
@pytest.mark.parametrize("call", [1, 3, 6])
def test_a_failed_sync_never_counts_as_a_commit(tmp_path: Path, call: int) -> None:
    """The node stops, and earlier commits are there."""
    state = tmp_path / "state"
    open_machine(state).close()

    code, reported = run_with_fault(COMMITTER, state, f"fdatasync:error=EIO:when={call}+")

    assert code != 0
    assert "StorageError: cannot commit" in reported
    machine = open_machine(state)
    assert machine.applied_index >= reported.split("Traceback")[0].count("c")
    assert machine.revision == 1 + 2 * machine.applied_index
    machine.close()


@pytest.mark.rotated
@pytest.mark.parametrize(
    ("call", "index"),
    [
        (("rename", 1), 1),
        (("truncate", 1), 1),
        (("fsync", 1), 1),
        (("rename", 2), 1),
        (("fsync", 2), 29),
    ],
)
def test_a_killed_snapshot_install_leaves_the_old_or_the_new_state(
    tmp_path: Path, call: tuple[str, int], index: int
) -> None:
    state = tmp_path / "state"
    old = open_machine(state)
    apply(old, put(b"old"))
    old.close()
    donor = open_machine(tmp_path / "donor")
    donor.apply([batch(index, put(b"new%d" % index)) for index in range(1, 30)])
    donor.prepare_snapshot()(Path(f"{state}.snapshot"))
    states = {1: {b"old": b"v"}, 29: all_key_values(donor)}
    donor.close()

    _, reported = run_with_fault(INSTALLER, state, f"{call[0]}:signal=KILL:when={call[1]}")

    assert reported == "r"
    machine = StateMachine.open(state)
    assert all_key_values(machine) == states[machine.applied_index]
    assert machine.applied_index == index
    apply(machine, put(b"goes on"))
    machine.close()
