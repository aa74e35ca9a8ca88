"""Seeds in which whole zones fail. `make sim FIRST=1000000` runs more.

`tests.sim` describes the simulator and its tiers.
"""

import pytest

from tests.sim.tiers import Failure, run_with_drawn_limits
from tests.sim.zones import FIRST_ZONED_SEED

ROTATED = [pytest.param(tier, block, marks=pytest.mark.rotated) for tier in (1, 2) for block in range(1, 7)]


@pytest.mark.parametrize(("tier", "block"), [(1, 0), *ROTATED])
def test_each_zone_can_fail_after_random_faults_of_zones(tier, block):
    for number in range(4 * block, 4 * block + 4):
        result = run_with_drawn_limits(tier, FIRST_ZONED_SEED + number)

        assert not isinstance(result, Failure), f"{result.what}\nreplay: {result.replay}"
