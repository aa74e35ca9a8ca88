"""Some seeds of tier five. `make sim TIER=5` runs as many as there is time for.

`tests.sim.ttls` describes this tier of the simulator (`tests.sim`).
"""

from __future__ import annotations

import pytest

from tests.sim.known_bugs import BUGS
from tests.sim.ttls.run import Run

pytestmark = pytest.mark.long

# A seed shows a planted bug only if it passes without the bug.
SEEDS = sorted({*range(10), *(known.seed for known in BUGS if known.tier == 5)})


@pytest.mark.rotated
@pytest.mark.parametrize("seed", SEEDS)
def test_keys_and_leases_end_on_time_across_outages(seed: int) -> None:
    assert Run(seed).run().acknowledged > 2


def test_equal_seeds_of_tier_five_produce_equal_runs() -> None:
    assert Run(0, trace=[]).run() == Run(0).run()


def test_no_key_ends_early_if_a_leader_restarts_just_after_a_hang():
    assert Run(1130).run().acknowledged > 2
