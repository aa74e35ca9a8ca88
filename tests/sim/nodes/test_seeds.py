"""Some seeds of tier two. `make sim TIER=2` runs as many as there is time for.

`tests.sim.nodes` describes this tier of the simulator (`tests.sim`).
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys

import pytest

from tests.sim.nodes.run import Run
from tests.sim.scenario import Result
from tests.sim.swarm import SHORT_LINK_SEEDS
from tests.sim.tiers import SMALL, Failure, run_seed

pytestmark = pytest.mark.long

SEEDS_PER_TEST = 5
TRACED = 20
"""A seed with crashes, snapshots and membership changes."""


@pytest.mark.rotated
@pytest.mark.parametrize("block", range(8))
def test_random_faults_break_no_invariant_and_the_cluster_recovers(block: int) -> None:
    for seed in range(block * SEEDS_PER_TEST, (block + 1) * SEEDS_PER_TEST):
        result = run_seed(2, seed)
        assert not isinstance(result, Failure), f"{result.what}\nreplay: {result.replay}"


def test_random_faults_break_no_invariant_while_entries_share_append_requests() -> None:
    for seed in SHORT_LINK_SEEDS[:SEEDS_PER_TEST]:
        result = run_seed(2, seed)
        assert not isinstance(result, Failure), f"{result.what}\nreplay: {result.replay}"


def test_a_membership_change_between_other_entries_of_one_save_is_no_takeover() -> None:
    result = run_seed(2, 403)

    assert isinstance(result, Result), result
    assert result.changes > 0


def test_a_run_ends_although_a_snapshot_is_open_during_a_commit_with_new_entries():
    assert isinstance(run_seed(2, 43), Result)


def test_two_voters_that_are_removed_at_once_do_not_pass_the_leadership_back_and_forth():
    result = run_seed(2, 1012)

    assert isinstance(result, Result), result


def test_followers_catch_up_from_the_kept_log_in_tiny_append_requests_after_threads_were_slow():
    result = run_seed(2, 100478, schedule=SMALL)

    assert isinstance(result, Result), result


def test_equal_seeds_produce_equal_traces() -> None:
    first, second = [], []

    results = [Run(TRACED, trace=trace).run() for trace in (first, second)]

    assert first == second
    assert len(first) > 500
    assert results[0] == results[1]
    assert results[0] == Run(TRACED).run(), "looking at a run changed it"


def test_a_seed_produces_the_same_bytes_in_another_process() -> None:
    trace: list[str] = []
    Run(TRACED, trace=trace).run()
    here = hashlib.sha256("\n".join(trace).encode()).hexdigest()
    script = f"""
import hashlib
from tests.sim.nodes.run import Run
trace = []
Run({TRACED}, trace=trace).run()
print(hashlib.sha256("\\n".join(trace).encode()).hexdigest())
"""

    for hash_seed in ("1", "2"):
        there = subprocess.run(
            [sys.executable, "-c", script],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
            timeout=300,
        )
        assert there.stdout.strip() == here


def test_simulated_runs_contain_elections_writes_and_snapshots() -> None:
    """A run in which nothing happens would prove nothing."""
    results = [result for seed in range(100, 125) if isinstance(result := run_seed(2, seed), Result)]

    assert len(results) == 25
    assert sum(result.terms_led for result in results) > 30
    assert sum(result.acknowledged for result in results) > 300
    assert sum(result.reads for result in results) > 100
    assert sum(result.changes for result in results) > 2
    assert sum(result.installs for result in results) > 3
