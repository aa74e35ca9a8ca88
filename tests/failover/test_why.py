"""`raftkv why` on real nodes: it names the old leader, the new one and the outage, also while nodes are still dead."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from typing import Any

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.failover.conftest import Start
from tests.support import wait_for

pytestmark = pytest.mark.long

COMMAND_S = 30.0
ENDED = "its previous run was killed or crashed"


def why(cluster: LocalCluster, *arguments: str, asking: str = "") -> str:
    """Run the command with one endpoint or with all."""
    endpoints = cluster.endpoint(asking) if asking else ",".join(cluster.endpoints.values())
    command = [sys.executable, "-m", "raftkv", "why", "--endpoints", endpoints, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_S)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def failovers(cluster: LocalCluster, *, asking: str = "") -> list[dict[str, Any]]:
    answer = json.loads(why(cluster, "--json", asking=asking))
    return list(answer["failovers"])


def told(cluster: LocalCluster, *, asking: str = "") -> list[tuple[str, str, str]]:
    """Cause, previous and next leader of each failover. A busy host may cause more failovers than the test."""
    return [(one["cause"], one["previous"], one["leader"]) for one in failovers(cluster, asking=asking)]


def test_why_explains_a_leaders_death_before_and_after_its_restart(start_cluster: Start) -> None:
    cluster = start_cluster()
    dead = cluster.wait_for_leader()
    witness = next(name for name in cluster.names if name != dead)
    killed_at = time.time()

    cluster.kill(dead)
    heir = cluster.wait_for_leader(other_than=dead)
    wait_for(lambda: ("died", dead, heir) in told(cluster, asking=witness), "the failover is on record")

    text = why(cluster, asking=witness)
    assert f"{dead} died; {heir} became leader in term " in text
    assert f"no record of {dead}: {cluster.endpoint(dead)}: connection refused" in text
    assert "reconnect refused" in text
    failover = next(one for one in failovers(cluster, asking=witness) if one["cause"] == "died")
    assert failover["began_at"] >= killed_at - 0.1
    assert failover["led_at"] <= time.time()
    assert 0 < failover["outage_ms"] <= (time.time() - killed_at) * 1000

    cluster.restart(dead)
    # On a busy host, a node might not send its record in time.
    wait_for(lambda: "no record of" not in (text := why(cluster)) and ENDED in text, "the dead node tells of its end")


def test_why_distinguishes_a_stopped_a_paused_and_a_cut_off_leader(start_cluster: Start) -> None:
    cluster = start_cluster(proxy=True)

    stopped = cluster.wait_for_leader()
    cluster.stop(stopped)
    cluster.start([stopped])
    heir = cluster.wait_for_leader(other_than=stopped)
    wait_for(lambda: ("stopped", stopped, heir) in told(cluster), "the hand-over is told")

    hung = cluster.wait_for_leader()
    cluster.pause(hung)
    heir = cluster.wait_for_leader(other_than=hung)
    cluster.resume(hung)
    wait_for(lambda: ("hung", hung, heir) in told(cluster), "the hang is told by the one who hung")

    cut = cluster.wait_for_leader()
    others = [name for name in cluster.names if name != cut]
    cluster.partition([[cut], others])
    wait_for(lambda: cluster.leader() in others, "another leader")
    heir = cluster.wait_for_leader(other_than=cut)
    cluster.heal()
    wait_for(lambda: ("cut off", cut, heir) in told(cluster), "the cut is told")


def test_why_reads_the_data_directories_when_all_nodes_are_dead(start_cluster: Start) -> None:
    cluster = start_cluster()
    leader = cluster.wait_for_leader()
    cluster.kill(leader)
    heir = cluster.wait_for_leader(other_than=leader)
    wait_for(lambda: ("died", leader, heir) in told(cluster), "the failover is on record")
    cluster.kill(*(name for name in cluster.names if name != leader))

    directories = [word for name in cluster.names for word in ("--data-dir", str(cluster.data_path(name)))]
    command = [sys.executable, "-m", "raftkv", "why", *directories]
    text = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_S, check=True).stdout

    assert f"{leader} died; {heir} became leader in term " in text
