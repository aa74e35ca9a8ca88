"""Spares replace voters that are gone, in real clusters under load.

A *spare* is a learner that the leader promotes by itself in place of a lost voter. The doctor is the health check
`raftkv doctor`. `load` keeps writing during its block, and then checks that no acknowledged write is missing. `write`
waits for a number of further writes.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.failover.load import load, write
from tests.failover.test_members import members
from tests.support import wait_for

pytestmark = pytest.mark.long

REPLACE_VOTERS_FLAGS = ("--voters", "3", "--replace-after", "2s")


def voters(cluster: LocalCluster) -> set[str]:
    return {name for name, member in members(cluster).items() if not member.is_learner}


def test_three_voters_with_two_spares_survive_three_members_that_die_one_after_another(tmp_path: Path) -> None:
    with LocalCluster.create(
        tmp_path / "cluster", nodes=5, proxy=False, flags=REPLACE_VOTERS_FLAGS, with_reaper=True
    ) as cluster:
        cluster.up()
        wait_for(lambda: len(voters(cluster)) == 3, "two of five become spares")
        dead: list[str] = []
        with load(cluster) as traffic:
            for _ in range(3):
                wait_for(lambda: voters(cluster).isdisjoint(dead), "lost voters are replaced")
                dead.append(cluster.wait_for_leader())
                cluster.kill(dead[-1])
                write(traffic, 50)
            cluster.start(dead)
        wait_for(lambda: len(voters(cluster)) == 3, "members that return become spares")


def test_doctor_says_which_spare_has_replaced_a_dead_voter(tmp_path: Path) -> None:
    with LocalCluster.create(
        tmp_path / "cluster", nodes=4, proxy=False, flags=REPLACE_VOTERS_FLAGS, with_reaper=True
    ) as cluster:
        cluster.up()
        wait_for(lambda: len(voters(cluster)) == 3, "one of four becomes a spare")
        (spare,) = set(cluster.names) - voters(cluster)
        dead = cluster.wait_for_leader()
        cluster.kill(dead)

        def told() -> str:
            command = [sys.executable, "-m", "raftkv", "--endpoints", cluster.endpoint(spare), "doctor"]
            return subprocess.run(command, capture_output=True, text=True, check=False).stdout

        wait_for(lambda: f"; {spare} replaced it as a voter " in told(), "doctor names the spare")
