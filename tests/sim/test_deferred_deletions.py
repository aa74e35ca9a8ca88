"""Members that apply deletions in steps agree with each other, through crashes, snapshots and elections.

`tests.sim` describes the simulator and its tiers.
"""

from __future__ import annotations

import pytest

from tests.sim.tiers import SMALL, Failure, run_seed

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", range(4))
def test_members_that_defer_every_deletion_pass_the_simulator(seed: int) -> None:
    result = run_seed(2, seed, schedule=SMALL)

    assert not isinstance(result, Failure), result.what
