"""Short runs of `benchmarks.disaster`, which destroys and restores clusters, and checks its own results.

In a *take-over*, the database that the backup keeps current becomes a new cluster.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.disaster import __main__ as disaster
from tests.needs import needs

pytestmark = pytest.mark.long


def test_a_take_over_loses_only_what_it_announces_and_the_old_disks_list_it() -> None:
    disaster.fires(disaster.parse(["fires", "--count", "1", "--rate", "300", "--seconds", "0.5"]))


def test_restores_match_the_cluster_across_an_election_a_compaction_and_a_killed_backup() -> None:
    assert disaster.points(disaster.parse(["points", "--count", "10"]))["timelines"] == 1


@needs("minio")
def test_a_backup_runs_verifies_and_restores_while_requests_to_s3_fail():
    assert disaster.prove(disaster.parse(["errors", "--rate", "100"]))["failed"]


def test_the_backup_continues_after_kills_at_its_first_steps() -> None:
    """This proof has a process of its own, because it leaves a fork server running."""
    command = [sys.executable, "-m", "benchmarks.disaster", "kills", "--count", "2"]

    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)

    assert '"steps": 2' in done.stdout, done.stderr
