"""Some seeds of tier ten. `make sim TIER=10` runs as many as there is time for.

It checks lease renewals on members with a backlog of entries to apply. `tests.sim.renewals` describes this tier of the
simulator (`tests.sim`). `raftkv.node.requests.measured_costs` defines *shape* and *window*.
"""

from __future__ import annotations

import pytest

from raftkv.node.requests.measured_costs import MeasuredCosts
from tests.sim.known_bugs import BUGS
from tests.sim.renewals.run import CALM_EVERY, SHAPES_EVERY, SHAPES_FROM, Run

pytestmark = pytest.mark.long

# A seed shows a planted bug only if it passes without the bug.
SEEDS = sorted({*range(10), *(known.seed for known in BUGS if known.tier == 10)})


@pytest.mark.rotated
@pytest.mark.parametrize("seed", SEEDS)
def test_confirmed_renewals_keep_their_promise_behind_a_backlog(seed: int) -> None:
    result = Run(seed).run()

    # Where only one member is slow, every renewal there can be uncertain.
    assert result.reads > 0 or seed % CALM_EVERY


@pytest.mark.parametrize("seed", [1, SHAPES_FROM])
def test_equal_seeds_of_tier_ten_produce_equal_runs(seed: int) -> None:
    assert Run(seed, trace=[]).run() == Run(seed).run()


def test_the_simulated_cpu_clock_opens_and_closes_windows(monkeypatch) -> None:
    learn, changes = MeasuredCosts.learn, set()

    def observed(windows: MeasuredCosts, shapes, *results) -> None:
        (shape,) = shapes.by_position.values()
        was_open = windows.is_open(shapes.user, shape)
        learn(windows, shapes, *results)
        changes.add((was_open, windows.is_open(shapes.user, shape)))

    monkeypatch.setattr(MeasuredCosts, "learn", observed)
    for seed in (one for one in range(200) if one % SHAPES_EVERY >= SHAPES_FROM):
        Run(seed).run()
        if {(False, True), (True, False)} <= changes:
            return
    pytest.fail(f"only {changes}")
