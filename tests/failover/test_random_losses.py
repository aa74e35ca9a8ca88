"""Spares replace voters that are lost at random.

A *spare* is a learner that the leader promotes by itself in place of a lost voter.
"""

from __future__ import annotations

import pytest

from tests.failover.random_losses import many_losses

pytestmark = pytest.mark.long


def test_random_losses_of_processes_and_disks_lose_no_write_and_no_change_is_undone() -> None:
    found = many_losses(rounds=6, seed=3)

    assert found["acknowledged"] > 0
    assert (found["lost"], found["complaints"]) == (0, [])
