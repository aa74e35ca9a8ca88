"""Some seeds of tier seven. `make sim TIER=7` runs as many as there is time for.

`tests.sim.application` describes this tier of the simulator (`tests.sim`).
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.sim.scenario import Result
from tests.sim.tiers import SMALL, run_seed, run_with_drawn_limits

pytestmark = pytest.mark.long

COMPACTED_BEFORE_A_RESTORE = [pytest.param(seed, marks=pytest.mark.rotated) for seed in (567010, 2359060)]


@pytest.mark.parametrize(
    "seed", [*range(9), 5000082, 8000007, 8000061, 9000079, 9000090, 611927, *COMPACTED_BEFORE_A_RESTORE]
)
def test_an_application_gets_its_guarantees(seed: int) -> None:
    result = run_with_drawn_limits(7, seed)

    assert isinstance(result, Result), f"{result.where}{result.replay}"
    assert result.committed > 20


def test_a_seed_of_tier_seven_has_the_same_history_in_another_process() -> None:
    command = [sys.executable, "-m", "tests.sim", "--tier=7", "--replay=4", "--small", "--trace"]

    printed = subprocess.check_output(command, text=True, env=os.environ | {"PYTHONHASHSEED": "7"})

    assert f"fingerprint {run_seed(7, 4, schedule=SMALL).fingerprint}\n" in printed
