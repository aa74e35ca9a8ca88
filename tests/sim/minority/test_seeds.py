"""Some seeds of tier four. `make sim TIER=4` runs as many as there is time for.

A *blank* member is a new one that does not have the cluster's users yet. `tests.sim.minority` describes this tier of
the simulator (`tests.sim`). docs/glossary.md explains *spare*.
"""

from __future__ import annotations

import itertools

import pytest

from raftkv.server.calls import ranges
from tests.sim.known_bugs import BUGS
from tests.sim.minority.run import Run

pytestmark = pytest.mark.long

REGRESSIONS = {
    130: "a replaced leader has a full link",
    296: "only one follower still receives from the leader",
    326: "the leader is 100 ms away",
    353: "a distant member starts with a long election timeout",
    22: "a blank member with a slow disk gets a renewal before it knows the leader",
    382: "only the leader has a long election timeout",
    758: "a replaced leader does not learn of its successor, while a renewal waits",
    1118: "the power fails while a member stores a snapshot",
    1345: "a slow disk finishes a snapshot after the member was cut off",
    1448: "a follower returns into a flood, beside a spare",
}
# A seed shows a planted bug only if it passes without the bug.
SEEDS = sorted({*range(30), *REGRESSIONS, *(known.seed for known in BUGS if known.tier == 4)})


@pytest.mark.rotated
@pytest.mark.parametrize("seed", SEEDS)
def test_a_healthy_quorum_serves_beside_members_with_lasting_faults(seed: int) -> None:
    assert Run(seed).run().acknowledged > 10


@pytest.mark.rotated
@pytest.mark.parametrize("seed", [0, 5])
def test_equal_seeds_of_lasting_faults_produce_equal_runs(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    first = Run(seed, trace=[]).run()
    monkeypatch.setattr(ranges, "monotonic", itertools.count().__next__)  # As if the real host stalled all the time.

    assert Run(seed).run() == first
