"""The upgrade from release 0.5, whose leader can let the store's time stand still."""

from __future__ import annotations

import threading
import time

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.versions.clusters import connect, make_leader, restart_with, settle, wait_for_cluster_version
from tests.versions.releases import Version, only

pytestmark = pytest.mark.long

# The release gets into this state only by a race, after a restart of all members.
STANDING_STILL = """
import runpy
from raftkv.node.store_time import StoreTime
propose = StoreTime.propose
StoreTime.propose = lambda self, view, *rest: view.wall_ms or propose(self, view, *rest)
runpy.run_module("raftkv", run_name="__main__")
"""
STILL_S = 3.0


@only("5495868")
def test_no_ttl_is_shortened_if_the_leader_is_upgraded_last(released: Version, today: Version, tmp_path) -> None:
    command = [*released.python, "-c", STANDING_STILL, "serve"]
    with LocalCluster.create(tmp_path / "cluster", nodes=3, proxy=False, command=command, with_reaper=True) as cluster:
        cluster.up()
        wait_for_cluster_version(cluster.endpoints.values(), released.cluster_version)
        with connect(cluster) as kv:
            kv.put("old", "", ttl=7200)
            leader = settle(cluster)
            restart_with(cluster, today, *(name for name in cluster.names if name != leader))
            make_leader(cluster, leader)
            threading.Event().wait(STILL_S)
            sent = time.monotonic()
            kv.put("new", "", ttl=3600)

            restart_with(cluster, today, leader)

            assert kv.time_to_live("new") + 1.5 >= 3600 - (time.monotonic() - sent)
