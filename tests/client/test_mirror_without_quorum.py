"""A mirror (a dictionary of keys that a watch keeps current) that begins while the cluster has no quorum."""

from __future__ import annotations

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.support import PROGRAM_S, wait_for

pytestmark = pytest.mark.long


def test_a_mirror_can_begin_with_the_state_of_one_node_and_catches_up_later() -> None:
    with LocalCluster.temporary(nodes=2, proxy=False) as cluster:
        cluster.up()
        own, other = cluster.names
        with raftkv.connect(cluster.endpoints[own], timeout=PROGRAM_S) as kv:
            kv.put("config/mode", "blue")
            assert not kv.mirror("config/", allow_stale=True).is_stale
            cluster.kill(other)
            wait_for(lambda: not kv.status().leader, "loss of the leader")

            with pytest.raises(raftkv.RequestError):
                kv.mirror("config/", timeout=0.2)
            config = kv.mirror("config/", allow_stale=True, timeout=3)

            assert (dict(config), config.is_stale) == ({"mode": "blue"}, True)
            cluster.up()
            config.wait(revision=kv.put("config/mode", "green").revision, timeout=PROGRAM_S)
            assert (dict(config), config.is_stale) == ({"mode": "green"}, False)
