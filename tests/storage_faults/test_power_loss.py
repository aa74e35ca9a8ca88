"""Power cuts on one node, on a majority, or on all nodes at once: everything that was not synced is lost."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from tests.rigs.disks import disks_at, require_disks
from tests.storage_faults.power_cuts import Summary, run_with_power_cuts

pytestmark = pytest.mark.long


def test_a_simulated_power_cut_loses_unsynced_data_only(tmp_path: Path) -> None:
    """A power cut that loses nothing would prove nothing."""
    require_disks()
    with disks_at([tmp_path / "disk"], tmp_path / "images") as (disk,):
        synced, unsynced = disk.mount_point / "synced", disk.mount_point / "unsynced"
        synced.write_bytes(b"promised")
        os.sync()
        unsynced.write_bytes(b"not promised")

        disk.cut_power()
        disk.unmount()
        disk.mount()

        assert synced.read_bytes() == b"promised"
        assert not unsynced.exists()


def test_no_acknowledged_write_is_lost_by_power_cuts_under_load(tmp_path: Path) -> None:
    """`make power-cuts` runs any number of them."""
    require_disks()
    summary = Summary()

    run_with_power_cuts(tmp_path, ["one", "all", "majority", "all"], random.Random(7), summary)

    assert summary.cuts == {"one": 1, "majority": 1, "all": 2}
