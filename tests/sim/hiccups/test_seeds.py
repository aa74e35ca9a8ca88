"""Some seeds of tier six. `make sim TIER=6` runs as many as there is time for.

A *hiccup* is a short pause of a process, a disk or a link. `tests.sim.hiccups` describes this tier of the simulator
(`tests.sim`).
"""

from __future__ import annotations

import pytest

from tests.sim.hiccups.run import Run
from tests.sim.known_bugs import BUGS

pytestmark = pytest.mark.long

# A seed shows a planted bug only if it passes without the bug.
SEEDS = sorted({*range(10), 129, 319, *(known.seed for known in BUGS if known.tier == 6)})


@pytest.mark.rotated
@pytest.mark.parametrize("seed", SEEDS)
def test_a_hiccup_causes_no_error(seed: int) -> None:
    assert Run(seed).run().acknowledged > 2


def test_equal_seeds_of_tier_six_produce_equal_runs() -> None:
    assert Run(0, trace=[]).run() == Run(0).run()
