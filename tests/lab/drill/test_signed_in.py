"""A drill of a cluster with authentication needs sufficient permissions.

A drill (`raftkv drill`) injects faults into a running cluster.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.server.gateway.http import Http
from tests.support import wait_for

pytestmark = pytest.mark.long

ROOT = {"name": "root", "password": "secret"}


def test_only_root_may_run_a_drill(tmp_path: Path) -> None:
    with LocalCluster.temporary(proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        http = Http(f"http://{cluster.endpoint('n1')}")
        wait_for(lambda: http.post("/v3/auth/user/add", ROOT).status == 200)
        assert http.post("/v3/auth/role/add", {"name": "root"}).status == 200
        assert http.post("/v3/auth/user/grant", {"user": "root", "role": "root"}).status == 200
        assert http.post("/v3/auth/enable", {}).status == 200
        endpoints = ",".join(cluster.endpoints.values())

        def drill(*flags: str) -> subprocess.CompletedProcess[str]:
            command = [sys.executable, "-m", "raftkv", "--endpoints", endpoints, *flags, "drill", "--fault", "transfer"]
            return subprocess.run(command, capture_output=True, text=True, timeout=120)

        def restart(*flags: str) -> subprocess.CompletedProcess[str]:
            command = [sys.executable, "-m", "raftkv", *flags, "cluster", "rolling-restart"]
            where = ["--load", "50", "--dir", str(cluster.directory)]
            return subprocess.run([*command, *where], capture_output=True, text=True, timeout=120)

        not_asked, restarted = restart(), restart("--user", "root:secret")
        nobody, stranger, root = drill(), drill("--user", "root:wrong"), drill("--user", "root:secret")

    assert (nobody.returncode, stranger.returncode, root.returncode) == (1, 1, 0), (nobody, stranger, root)
    assert "user name is empty" in nobody.stderr
    assert stranger.stderr.startswith("Error: root cannot sign in: etcdserver: authentication failed")
    assert "passed" in root.stdout
    assert (not_asked.returncode, restarted.returncode) == (1, 0), (not_asked, restarted)
