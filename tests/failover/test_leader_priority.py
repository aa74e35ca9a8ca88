"""`--leader-priority` on real members. `tests/sim/minority/test_placement.py` has the other cases.

`load` keeps writing during its block, and then checks that no acknowledged write is missing. `write` waits for a
number of further writes.
"""

import subprocess
import sys

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.faults import move_leader
from raftkv.lab.drill.target import discover
from tests.failover.conftest import LONG_TIMEOUT_FLAGS
from tests.failover.load import load, write
from tests.support import wait_for

pytestmark = pytest.mark.long

RAFTKV = [sys.executable, "-m", "raftkv"]


def test_leadership_returns_to_the_preferred_member_after_a_drill_and_no_request_fails():
    with LocalCluster.temporary(nodes=3, proxy=False, flags=LONG_TIMEOUT_FLAGS) as cluster:
        cluster.use_command("n2", [*RAFTKV, "serve", "--leader-priority=7"])
        cluster.up()
        target = discover(list(cluster.endpoints.values()))
        former = move_leader(target, cluster.wait_for_leader())
        if former == "n2":
            former = move_leader(target, "n2")

        with load(cluster, writers=1) as traffic:
            wait_for(lambda: cluster.wait_for_leader() == "n2", timeout_s=90)
            write(traffic, 20)
            counts = traffic.counts

        assert (counts.refused, counts.unknown) == (0, 0)
        why = subprocess.check_output([*RAFTKV, "--endpoints", cluster.endpoint("n2"), "why"], text=True)
        assert f"{former} transferred leadership (n2 has leader priority 7, and {former} has 0)" in why
