"""Before a release: the simulator, the nemesis and the differential test, with seeds that follow from the commit.

A failure prints the command that repeats it. After the repair, add its seed to the fixed ones of its tier or test.

The nemesis injects random faults into real nodes, and the differential test compares raftkv with etcd. `tests.sim`
describes the tiers of the simulator.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.needs import needs
from tests.rotation import new_seed
from tests.sim.__main__ import SEEDS_PER_TASK
from tests.sim.tiers import TIERS, Failure, run_with_drawn_limits

pytestmark = pytest.mark.before_release

MILLION = 1_000_000
"""Some tiers give each of the first three millions of seeds other kinds of clusters."""
TASKS_PER_BLOCK = 5


@pytest.mark.parametrize("block", range(6))
@pytest.mark.parametrize("tier", TIERS)
def test_new_seeds_of_the_simulator_break_no_promise(tier, block):
    first = block % 3 * MILLION + new_seed(f"tier {tier} block {block}")

    results = (run_with_drawn_limits(tier, first + step) for step in range(TASKS_PER_BLOCK * SEEDS_PER_TASK[tier]))
    failures = [f"{one.what}\n  replay: {one.replay}" for one in results if isinstance(one, Failure)]

    assert not failures, "\n".join(failures)


@pytest.mark.parametrize(
    "command",
    [
        "tests.nemesis --rounds 3",
        pytest.param("tests.compat.differential --operations 5000", marks=needs("etcd")),
        pytest.param("tests.state.auth.random_beside_etcd --steps 1000", marks=needs("etcd")),
    ],
    ids=["nemesis", "differential", "users"],
)
def test_a_new_seed_finds_no_fault_of_real_nodes(command):
    words = ["-m", *command.split(), "--seed", str(new_seed(command))]

    done = subprocess.run([sys.executable, *words], cwd=Path(__file__).parents[1], check=False)

    assert done.returncode == 0, f"replay: python {' '.join(words)}"
