"""A node that acknowledges before the sync must lose writes in every power cut. Otherwise the tests of power cuts prove
nothing.

`write` waits for more acknowledged writes of the background load.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.traffic import Traffic
from tests.failover.load import write
from tests.rigs.disks import Disk, disks_at, require_disks
from tests.storage_faults.lying_serve import COMMAND, lies_path
from tests.storage_faults.power_cuts import cut

pytestmark = pytest.mark.long

ROUNDS = 2


def lose_power(cluster: LocalCluster, disks: dict[str, Disk], traffic: Traffic, *, lying: bool) -> int:
    """Write, cut the power of all nodes, and start them again. Returns the number of acknowledged writes that are
    lost.
    """
    names = cluster.names
    for name in names if lying else ():
        lies_path(cluster.data_path(name)).touch()
    cluster.up()
    traffic.start()
    write(traffic, 300)
    cut(cluster, disks, names)
    for name in names:
        lies_path(cluster.data_path(name)).unlink(missing_ok=True)
    cluster.up()
    traffic.stop()
    lost = traffic.read_back().lost
    cluster.stop(*names)
    return len(lost)


def test_a_node_that_acknowledges_before_the_sync_is_caught_by_a_power_cut(tmp_path: Path) -> None:
    require_disks()
    cluster = LocalCluster.create(tmp_path / "cluster", proxy=False, command=COMMAND, with_reaper=True)
    names = cluster.names
    with disks_at([cluster.data_path(name) for name in names], tmp_path / "images") as mounted, cluster:
        disks = dict(zip(names, mounted, strict=True))
        cluster.up()
        with Traffic(list(cluster.endpoints.values()), pause_s=0.0, timeout_s=5.0) as traffic:
            # First with real syncs, so that the next cut loses acknowledged writes and not the directory itself.
            lost = lose_power(cluster, disks, traffic, lying=False)
            assert lost == 0
            for _ in range(ROUNDS):
                lost_before, lost = lost, lose_power(cluster, disks, traffic, lying=True)

                assert lost >= lost_before + 100, f"{lost} writes lost, {lost_before} of them before"
