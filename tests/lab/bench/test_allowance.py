import pytest

from raftkv.lab.bench.allowance import FULL_SHARE, HALVING_SHARE, allowance_of
from raftkv.server.space.plan import Action, Facts, History, next_action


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
        return next_action(Facts(size_bytes=size_bytes, limit_bytes=1000, history=history, leads=True))

    assert action(1000 * share) == Action.NONE != action(1200 * share)
