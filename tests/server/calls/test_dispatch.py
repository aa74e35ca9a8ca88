"""The time that a request may take."""

from __future__ import annotations

import pytest

from raftkv.server.calls.dispatch import time_budget_s


@pytest.mark.parametrize(("given_s", "held"), [(5.0, 4.98), (0.02, 0.015), (0.002, 0.0015), (0.0, 0.0), (-1.0, 0.0)])
def test_a_request_may_take_most_of_its_clients_timeout(given_s: float, held: float) -> None:
    """With a short timeout the reserve for the response is smaller: a request of two milliseconds must fit into ten."""
    assert time_budget_s(given_s) == pytest.approx(held)
