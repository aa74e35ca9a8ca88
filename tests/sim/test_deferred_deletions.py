"""Members that apply deletions in steps agree with each other, through crashes, snapshots and elections."""

from __future__ import annotations

import pytest

from raftkv.state.machine import application
from raftkv.state.mvcc import commands, store, work_limit
from tests.sim.tiers import Failure, run_seed

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", range(4))
def test_members_that_defer_every_deletion_pass_the_simulator(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(store, "DEFERRED_KEYS_MIN", 1)
    monkeypatch.setattr(commands, "SLICES_PER_STEP", 1)
    monkeypatch.setattr(work_limit, "STEP_KEYS", 1)
    monkeypatch.setattr(application, "OPERATIONS_PER_STEP", 1)

    result = run_seed(2, seed)

    assert not isinstance(result, Failure), result.what
