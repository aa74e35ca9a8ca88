"""The findings of doctor for a cluster that is weeks old, and commands that resolve them.

The doctor is the health check `raftkv doctor`. A drill (`raftkv drill`) injects faults into a running cluster. The
flight record is a node's own list of elections and failures.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.cli.conftest import Command
from tests.diagnosis.doctor.apart_serve import COMMAND
from tests.failover.conftest import LONG_TIMEOUT_FLAGS
from tests.support import wait_for

pytestmark = pytest.mark.long

WEEKS_S = 40 * 86_400


def grow_older(record: Path) -> None:
    """Move all events of a flight record into the past by weeks."""
    for file in record.iterdir():
        text = re.sub(r'(?<="at":)[\d.]+', lambda found: f"{float(found[0]) - WEEKS_S:.4f}", file.read_text())
        file.write_text(text)


@pytest.mark.usefixtures("busy_host")
def test_following_the_advice_of_doctor_makes_an_old_cluster_healthy(raftkv: Command, tmp_path: Path) -> None:
    with LocalCluster.temporary(command=COMMAND, proxy=False, flags=LONG_TIMEOUT_FLAGS, parent=tmp_path) as cluster:
        cluster.up()
        cluster.stop(*cluster.names)
        for name in cluster.names:
            grow_older(cluster.data_path(name) / "flight")
        cluster.up()
        endpoints = ("--endpoints", ",".join(cluster.endpoints.values()))

        def findings() -> list[str]:
            return [finding["check"] for finding in json.loads(raftkv(*endpoints, "doctor", "--json").out)["findings"]]

        wait_for(lambda: findings() == ["backup", "drill"])
        first = f"--endpoints={next(iter(cluster.endpoints.values()))}"
        assert raftkv(first, "snapshot", "save", str(tmp_path / "backup")).code == 0
        wait_for(lambda: findings() == ["drill"])
        assert raftkv(*endpoints, "drill", "--fault", "transfer").code == 0
        wait_for(lambda: findings() == [])
        cluster.stop(*cluster.names)
        cluster.up()
        wait_for(lambda: findings() == [])  # The nodes have recorded it.
