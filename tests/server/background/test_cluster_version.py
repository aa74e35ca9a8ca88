"""When the cluster version rises after an upgrade."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import store_pb2
from raftkv.raft import RoleName
from raftkv.server.background.versions import ClusterVersion
from raftkv.state.auth import Caller
from raftkv.version import CLUSTER_VERSION, ONE_HISTORY
from tests.support import eventually, moved_clock

DAY_S = 86_400.0


class Leader:
    """A cluster of one member with a cluster version."""

    def __init__(self, version: int) -> None:
        self.version = version
        self.raft = SimpleNamespace(role=RoleName.LEADER, node_id=1)
        self.members = [SimpleNamespace(ID=1, name="n1")]
        self.stopped = asyncio.get_running_loop().create_future()
        self.marks = 0

    def mark_term(self) -> None:
        self.marks += 1

    async def submit(self, commands: bytes, _count: int, *, caller: Caller, timeout_s: float) -> None:
        self.version = store_pb2.BatchRequest.FromString(commands).commands[0].raise_version


def versions_of(leader: Any) -> ClusterVersion:
    return ClusterVersion(leader, present=lambda: leader.version, peers=dict, wait_s=lambda: DAY_S)


async def test_an_upgraded_cluster_keeps_its_version_until_the_time_to_go_back_is_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    leader, pass_time = Leader(ONE_HISTORY - 1), moved_clock(monkeypatch)
    running = asyncio.create_task(versions_of(leader).run())
    await asyncio.sleep(0)
    pass_time(DAY_S - 60)
    await asyncio.sleep(0.01)
    assert leader.version == ONE_HISTORY - 1

    pass_time(60)

    await eventually(lambda: leader.version == CLUSTER_VERSION)
    await running
    assert leader.marks == 1


async def test_a_new_cluster_has_the_highest_version_at_once() -> None:
    leader = Leader(1)

    await versions_of(leader).run()

    assert leader.version == CLUSTER_VERSION


@pytest.mark.parametrize(
    ("present", "absent_supports", "expected"),
    [(1, CLUSTER_VERSION, CLUSTER_VERSION), (1, 1, 1), (ONE_HISTORY, CLUSTER_VERSION, ONE_HISTORY)],
    ids=["new cluster", "never connected", "an upgrade might be undone"],
)
async def test_only_a_new_cluster_counts_the_version_of_a_member_that_has_left(present, absent_supports, expected):
    leader = Leader(present)
    leader.members.append(SimpleNamespace(ID=2, name="n2"))
    versions = ClusterVersion(
        leader, present=lambda: leader.version, peers=dict, former_peers=lambda: {2: absent_supports}
    )

    running = asyncio.create_task(versions.run())
    await asyncio.sleep(0)
    running.cancel()
    await asyncio.wait([running])

    assert leader.version == expected
