"""Two, three and four real nodes with a tie-breaker: half of the voters may be killed, then half of the rest.

The tie-breaker is a *record* outside the cluster that acts as one more vote.
"""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.support import wait_for

pytestmark = pytest.mark.long


def shown(cluster: LocalCluster, field: str) -> Any:
    """A field of `raftkv tie-breaker show`; None if no node answers."""
    endpoints = ",".join(cluster.endpoints.values())
    command = [sys.executable, "-m", "raftkv", "--endpoints", endpoints, "tie-breaker", "show", "-w", "json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return json.loads(done.stdout)[field] if done.stdout else None


def successors(cluster: LocalCluster) -> list[str]:
    """The members that vote and can reach the record, if half of the voters may fail."""
    return shown(cluster, "successors") or []


def both_may_fail(cluster: LocalCluster) -> bool:
    return successors(cluster) == ["n1", "n2"]


def test_either_of_two_nodes_may_be_killed_and_after_its_return_the_other_one() -> None:
    with LocalCluster.temporary(nodes=2, proxy=False, tie_breaker="") as pair:
        pair.up()
        with raftkv.connect(list(pair.endpoints.values())) as kv:
            for number, victim in enumerate(("n1", "n2", "n1")):
                wait_for(lambda: both_may_fail(pair), "pair that may lose either node")
                kv.put(f"before/{number}", victim)

                pair.kill(victim)

                kv.put(f"after/{number}", victim, timeout=30)
                pair.start([victim])
            wait_for(lambda: both_may_fail(pair), "pair that may lose either node")
            assert kv.count(prefix="before/") == kv.count(prefix="after/") == 3


def test_three_nodes_may_be_killed_one_after_another_until_one_is_left() -> None:
    """The cluster shrinks to two voters after the first loss."""
    with LocalCluster.temporary(nodes=3, proxy=False, tie_breaker="", flags=("--replace-after", "1s")) as cluster:
        cluster.up()
        with raftkv.connect(list(cluster.endpoints.values())) as kv:
            kv.put("before", "1")
            # A new cluster uses its tie-breaker as soon as every member has reported its version.
            wait_for(lambda: shown(cluster, "address"), "tie-breaker")
            cluster.kill("n3")
            wait_for(lambda: both_may_fail(cluster), "cluster that has shrunk to two voters")

            cluster.kill(cluster.wait_for_leader())

            kv.put("after", "1", timeout=30)
            assert kv.get("before") is not None


def test_four_nodes_may_lose_two_at_once_and_then_one_more() -> None:
    with LocalCluster.temporary(nodes=4, proxy=False, tie_breaker="") as cluster:
        cluster.up()
        with raftkv.connect(list(cluster.endpoints.values())) as kv:
            wait_for(lambda: len(successors(cluster)) == 4, "cluster that may lose half of its nodes")
            cluster.kill("n1", "n2")
            kv.put("two are left", "1", timeout=30)
            wait_for(lambda: successors(cluster) == ["n3", "n4"], "pair that may lose either node")

            cluster.kill("n3")

            kv.put("one is left", "1", timeout=30)
            assert kv.count() == 2
