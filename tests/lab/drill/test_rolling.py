"""A rolling restart under load, seen by clients with the default deadline."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.lab.drill.rolling import PREFIX, rolling_restart, upgrade
from raftkv.lab.errors import LabError
from raftkv.system.process import processes_with
from tests.lab.conftest import MakeCluster

pytestmark = pytest.mark.long

SCRIPT = Path(__file__).parents[3] / "cluster" / "local.py"


def running(cluster: LocalCluster) -> LocalCluster:
    cluster.up()
    return cluster


def test_a_rolling_restart_under_load_fails_no_request(make_cluster: MakeCluster) -> None:
    """Connections break while writes are in progress. The client must send them again without applying them twice."""
    cluster = running(make_cluster(nodes=3))
    pids = {name: cluster.pid(name) for name in cluster.names}

    done = subprocess.run(
        [sys.executable, str(SCRIPT), "rolling-restart", "--load", "50", "--dir", str(cluster.directory)],
        capture_output=True,
        text=True,
        check=False,
        timeout=150,
    )

    assert done.returncode == 0, done.stdout + done.stderr
    found = re.search(r"([\d,]+) requests .*, (\d+) failed", done.stdout)
    assert found is not None, done.stdout
    assert int(found[1].replace(",", "")) > 300
    assert found[2] == "0"
    for finding in ("; 0 acknowledged writes lost", "is linearizable", "the same data"):
        assert finding in done.stdout
    assert all(cluster.pid(name) not in (None, pid) for name, pid in pids.items())
    with raftkv.connect(",".join(cluster.endpoints.values())) as kv:
        assert kv.count(prefix=PREFIX) == 0


async def test_a_rolling_restart_refuses_a_cluster_with_a_dead_node(make_cluster: MakeCluster) -> None:
    cluster = running(make_cluster(nodes=3))
    cluster.stop("n2")

    with pytest.raises(LabError, match=r"n2 .* cannot be reached"):
        await rolling_restart(cluster, load=0, tell=lambda _: None)

    assert cluster.pid("n1") is not None


def test_an_upgrade_starts_every_node_with_the_new_command(make_cluster: MakeCluster) -> None:
    cluster = running(make_cluster(nodes=3))
    command = ["env", "MARK=replaced", *SERVE]

    done = subprocess.run(
        [sys.executable, str(SCRIPT), "upgrade", "--to", shlex.join(command), "--kill-leader", "--load", "50"],
        env=os.environ | {"RAFTKV_LOCAL_DIR": str(cluster.directory)},
        capture_output=True,
        text=True,
        check=False,
        timeout=150,
    )

    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(
        r"killing (n\d), the leader\n\1 runs again with its command; (?!\1)n\d is the leader", done.stdout
    ), done.stdout
    assert ", 0 failed;" in done.stdout
    assert [node.command for node in cluster.state.nodes.values()] == [command] * 3
    assert len(processes_with("MARK", "replaced")) == 3


async def test_a_failed_upgrade_restarts_the_node_with_the_old_command(make_cluster: MakeCluster) -> None:
    cluster = running(make_cluster(nodes=3))
    told: list[str] = []

    with pytest.raises(
        LabError, match=r"(?s)n\d exited with status 1.*runs with its former command again: .*raftkv serve"
    ):
        await upgrade(cluster, ["false"], load=0, tell=told.append)

    assert len(told) == 1
    assert all(node.state == "running" for node in cluster.status())
    with raftkv.connect(",".join(cluster.endpoints.values())) as kv:
        assert kv.count(prefix=PREFIX) == 0


async def test_an_upgrade_to_a_missing_command_stops_no_node(make_cluster: MakeCluster) -> None:
    with pytest.raises(LabError, match="the new command 'no-such-raftkv' does not exist"):
        await upgrade(make_cluster(nodes=3), ["no-such-raftkv", "serve"], load=0, tell=lambda _: None)
