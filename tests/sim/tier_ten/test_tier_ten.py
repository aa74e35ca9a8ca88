"""Some seeds of tier ten. `make sim TIER=10` runs as many as there is time for."""

from __future__ import annotations

import pytest

from tests.sim.known_bugs import BUGS
from tests.sim.tier_ten.run import CALM_EVERY, Run

pytestmark = pytest.mark.long

# A seed shows a planted bug only if it passes without the bug.
SEEDS = sorted({*range(10), *(known.seed for known in BUGS if known.tier == 10)})


@pytest.mark.rotated
@pytest.mark.parametrize("seed", SEEDS)
def test_confirmed_renewals_keep_their_promise_behind_a_backlog(seed: int) -> None:
    result = Run(seed).run()

    # Where only one member is slow, every renewal there can be uncertain.
    assert result.reads > 0 or seed % CALM_EVERY


def test_equal_seeds_of_tier_ten_produce_equal_runs() -> None:
    assert Run(1, trace=[]).run() == Run(1).run()
