"""The start of a member whose database lacks the last entries of its log, or whose disk has moved.

`simulate` runs a test on a simulated cluster, in virtual time. `hosts` runs real nodes on numbered hosts.
"""

from __future__ import annotations

import asyncio
import shutil

import pytest

from raftkv.startup.bootstrap import first_member
from raftkv.state.machine import StateMachine
from tests.history.scripts import PAIR, simulate, until
from tests.sim.infrastructure.episodes import write

pytestmark = pytest.mark.long


def test_a_restored_member_of_a_pair_asks_a_record_that_only_its_log_names():
    async def script(cluster):
        restored, other = cluster.hosts
        other.crash()
        await write(cluster, restored)
        copy = cluster.disks.copy(restored.disk)
        shutil.rmtree(copy / "state")
        StateMachine.open(copy / "state", create=first_member(restored.config).bootstrap).close()
        other.start()
        await cluster.heal("a restart")
        restored.crash()
        await write(cluster, other)
        cluster.cut(restored)
        restored.disk = copy
        restored.start()
        await until(lambda: restored.node)
        node = restored.node
        await asyncio.sleep(5)
        assert not node.leader_changes

    assert "its data might be an older copy" in simulate(script, PAIR)


def test_members_can_join_after_force_new_cluster_on_another_host(hosts):
    hosts.up((1, 2), *hosts.three)
    hosts.put(1, "stock", "100")
    hosts.stop(1, 2)

    hosts.up(4, "--name", "n1", "--force-new-cluster")
    hosts.up(3, "--join", hosts.client_urls[4])

    assert hosts.get(3, "stock") == "100"
