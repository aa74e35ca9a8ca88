"""Routine work of an operator or a deployment tool.

`hosts` runs real nodes on numbered hosts.
"""

import pytest

pytestmark = pytest.mark.long


def test_a_pair_serves_through_a_rolling_restart_that_waits_only_for_readyz(hosts):
    hosts.up((1, 2), *hosts.pair)
    hosts.wait_for_pair()
    hosts.stop(1)
    hosts.put(2, "stock", "100")

    hosts.up(1, *hosts.pair, probe="readyz")
    hosts.stop(2)

    assert hosts.get(1, "stock") == "100"


def test_move_leader_names_a_leader_that_it_cannot_reach(hosts):
    hosts.up((1, 2), *hosts.three, "--advertise-client-urls", hosts.client_urls[4])
    hosts.cli("--endpoints", f"{hosts.client_urls[1]},{hosts.client_urls[2]}", "move-leader", "--to", "n1")

    assert "the leader n1 does not answer at" in hosts.cli("move-leader", at=2, code=1)
