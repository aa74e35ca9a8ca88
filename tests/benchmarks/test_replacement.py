"""The benchmark of spares: a few of its random rounds."""

from __future__ import annotations

import pytest

from benchmarks.replacement import many_losses

pytestmark = pytest.mark.long


def test_random_losses_of_processes_and_disks_lose_no_write_and_no_change_is_undone() -> None:
    found = many_losses(rounds=6, seed=3)

    assert found["acknowledged"] > 0
    assert (found["lost"], found["complaints"]) == (0, [])
