"""Some seeds of tier three. `make sim TIER=3` runs as many as there is time for.

`tests.sim.infrastructure` describes this tier of the simulator (`tests.sim`).
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import AUTO_LAYOUTS
from tests.sim.infrastructure.episodes import all_volumes_are_mounted_late
from tests.sim.infrastructure.run import (
    FIRST_AUTO_SEED,
    FIRST_DEFAULT_SEED,
    FIRST_GROWN_SEED,
    AutoRun,
    DefaultRun,
    GrownRun,
    Run,
)
from tests.sim.tiers import Failure, run_seed

pytestmark = pytest.mark.long

SEEDS_PER_TEST = 10


@pytest.mark.rotated
@pytest.mark.parametrize("block", range(6))
def test_lost_and_copied_disks_break_no_invariant_and_the_cluster_heals(block: int) -> None:
    results = [run_seed(3, seed) for seed in range(block * SEEDS_PER_TEST, (block + 1) * SEEDS_PER_TEST)]

    assert [f"{one.what}\nreplay: {one.replay}" for one in results if isinstance(one, Failure)] == []
    assert sum(result.acknowledged for result in results) > 100
    assert sum(result.changes for result in results) > 0, "no member was rebuilt"


@pytest.mark.rotated
@pytest.mark.parametrize("block", range(4))
def test_empty_disks_create_no_second_cluster_with_auto(block):
    first = FIRST_AUTO_SEED + block * 7
    results = [run_seed(3, seed) for seed in range(first, first + 7)]

    assert [f"{one.what}\nreplay: {one.replay}" for one in results if isinstance(one, Failure)] == []


@pytest.mark.parametrize("seed", [FIRST_GROWN_SEED + number for number in (1, 3, 9, 17)])
def test_a_call_of_an_added_member_prevents_a_second_cluster_after_it_has_stopped(seed):
    assert GrownRun(seed).run().acknowledged


@pytest.mark.parametrize("seed", range(FIRST_DEFAULT_SEED, FIRST_DEFAULT_SEED + 4))
def test_lost_and_copied_disks_break_no_invariant_with_the_default_flags(seed):
    assert DefaultRun(seed).run().acknowledged


def test_the_same_seeds_create_a_second_cluster_with_new(monkeypatch):
    monkeypatch.setattr(AutoRun, "layouts", [replace(one, state="new") for one in AUTO_LAYOUTS])

    with pytest.raises(Violation, match=r"no second cluster is created|acknowledged writes stay"):
        [AutoRun(seed).run() for seed in range(FIRST_AUTO_SEED, FIRST_AUTO_SEED + 7)]


@pytest.mark.rotated
@pytest.mark.parametrize("seed", [1, 2])
def test_equal_seeds_produce_equal_traces(seed: int) -> None:
    first, second = [], []

    results = [Run(seed, trace=trace).run() for trace in (first, second)]

    assert first == second
    assert len(first) > 50
    assert results[0] == results[1] == Run(seed).run()


@pytest.mark.rotated
@pytest.mark.parametrize("seed", [1416, 2528])
def test_members_with_the_real_data_continue_after_all_volumes_were_late(seed: int) -> None:
    trace = []

    run = Run(seed, trace=trace)
    run.mild = (all_volumes_are_mounted_late,)
    run.run()

    assert any("ALL VOLUMES ARE MOUNTED LATE" in line for line in trace)


def test_a_member_that_knows_no_voters_yet_can_be_told_of_its_removal() -> None:
    assert not isinstance(run_seed(3, 1351), Failure)


def test_a_leader_that_dials_its_own_copy_of_the_same_term_keeps_its_history() -> None:
    assert not isinstance(run_seed(3, 20842), Failure)


def test_a_removed_member_does_not_copy_from_peers_that_were_removed_with_it():
    assert not isinstance(run_seed(3, 21762), Failure)


def test_a_disk_is_filled_although_two_members_have_crashed_before_the_first_cluster_version():
    assert not isinstance(run_seed(3, 2595648), Failure)
