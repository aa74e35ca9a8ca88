"""Random requests compared with a model for a short time. `python -m tests.state.auth.random_requests` runs for
longer.
"""

from __future__ import annotations

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.state.auth.random_requests import run

pytestmark = pytest.mark.long


def test_random_requests_have_exactly_their_users_permissions_through_failovers() -> None:
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        cluster.up()

        found = run(cluster, requests=3_000, per_change=300, kill_every=5, seed=7)

    assert (found.unauthorized, found.locked_out) == ([], []), found
    assert found.judged > 2_500
    assert found.refused > 500
    assert found.kills == 2
