"""A node that is killed at a disk system call restarts with everything it acknowledged. `make crash-points` tries every
call.

A *donated* snapshot comes from another, longer history, and is installed during the run.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.rigs.strace import require_strace
from tests.storage_faults.crash_points import crash_at, crash_points
from tests.storage_faults.driver import ENTRIES_A_TERM, TERMS, donate

pytestmark = pytest.mark.long

EVERY = 16
PROMISES_ALL = 1 + TERMS * (3 + ENTRIES_A_TERM) + 3


def test_no_acknowledged_write_is_lost_by_a_kill_at_any_disk_call(tmp_path: Path) -> None:
    require_strace()
    donated = tmp_path / "donated"
    donate(donated)
    (tmp_path / "counted").mkdir()
    points = crash_points(tmp_path / "counted", every=EVERY)
    assert sum(map(len, points.values())) >= 8, points

    for call, numbers in points.items():
        for number in numbers:
            directory = tmp_path / f"{call}{number}"
            promises = crash_at(directory, donated, call, number)
            assert promises <= PROMISES_ALL
            shutil.rmtree(directory)
