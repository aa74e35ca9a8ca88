"""The budget of `raftkv bench`: how many bytes a run may write without filling the store or displacing its data.

Evictable keys are those that a full store may delete. `raftkv.lab.bench.allowance` defines *ceiling*.
"""

from dataclasses import replace

import pytest

from raftkv.lab.bench.allowance import (
    COMPACTING_SHARE,
    EVICTING_SHARE,
    FULL_SHARE,
    HALVING_SHARE,
    URGENT_SHARE,
    Costs,
    allowance_of,
    displacing_allowance,
    must_displace,
)
from raftkv.server.space.plan import Action, Facts, History, next_action
from tests.lab.bench.test_traffic import PLAN


@pytest.mark.parametrize(
    ("size", "might_halve", "wanted", "budget"),
    [
        (100, False, None, 300),
        (800, False, None, 0),
        (40, True, None, 60),
        (200, True, None, 0),
        (200, True, 400, 400),
        (200, False, 900, 500),
    ],
)
def test_the_budget_of_a_run_in_a_store_of_1000_bytes(size, might_halve, wanted, budget):
    assert allowance_of(size, 1000, might_halve=might_halve, wanted_bytes=wanted).budget_bytes == budget


@pytest.mark.parametrize(("history", "share"), [(History.SHORT, HALVING_SHARE), (History.LIMITED, FULL_SHARE)])
def test_a_server_frees_no_space_at_the_ceiling_but_soon_above_it(history, share):
    def action(size_bytes):
        return next_action(
            Facts(size_bytes=size_bytes, limit_bytes=1000, history=history, leads=True, has_evictable=True)
        )

    assert action(1000 * share) == Action.NONE != action(1200 * share)


@pytest.mark.parametrize(
    ("size", "keys", "wanted", "must"),
    [
        (780, 1, None, True),
        (695, 10, 50, True),
        (685, 10, 12, False),
        (685, 10, 50, False),
        (685, 10, None, True),
        (650, 10, 900, False),
        (0, 600, 900, False),
    ],
)
def test_history_is_displaced_only_if_the_room_below_70_percent_is_used_up(size, keys, wanted, must):
    assert must_displace(size, 1000, keys, wanted) is must


@pytest.mark.parametrize(
    ("settings", "might_evict", "wanted", "budget"),
    [
        ({}, False, None, 0),
        ({}, False, 500, 500),
        ({}, True, 500, 0),
        ({"rate": 0}, False, 40, 40),
        ({"rate": 0}, False, 500, 50),
        ({"rate": 20}, False, 500, 50),
        ({"keys": 49}, False, 500, 50),
        ({"workload": "d"}, False, 500, 50),
    ],
)
def test_the_budget_of_a_run_in_a_store_that_stays_at_94_percent(settings, might_evict, wanted, budget):
    plan = replace(PLAN, **{"workload": "a", "keys": 10, "rate": 5} | settings)

    allowance = displacing_allowance(940, 1000, plan, Costs(1, 2), might_evict=might_evict, wanted_bytes=wanted)

    assert allowance.budget_bytes == budget


def test_a_run_in_a_cache_that_stays_at_77_percent_ends_before_evictions():
    assert displacing_allowance(770, 1000, PLAN, Costs(1, 2), might_evict=True, wanted_bytes=500).budget_bytes == 20


@pytest.mark.parametrize(
    ("share", "history_share", "harm"),
    [(EVICTING_SHARE, 0, Action.EVICT), (COMPACTING_SHARE, 0.5, Action.COMPACT), (URGENT_SHARE, 0.5, Action.HALVE)],
)
def test_a_server_evicts_keys_or_drops_history_only_above_the_limit_of_a_run(share, history_share, harm):
    limit = 2 << 30
    facts = Facts(limit_bytes=limit, leads=True, history_bytes=history_share * limit, evictable_bytes=limit / 5)
    facts = replace(facts, has_evictable=harm is Action.EVICT)

    actions = [next_action(replace(facts, size_bytes=(share + more) * limit)) for more in (0, 0.02)]

    assert [harm in action for action in actions] == [False, True]
