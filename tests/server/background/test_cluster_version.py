"""When the cluster version rises after an upgrade.

docs/glossary.md explains *founder*.
"""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import store_pb2
from raftkv.raft import RoleName
from raftkv.server.background.versions import ClusterVersion
from raftkv.state.auth import Caller
from raftkv.version import CLUSTER_VERSION_MIN
from tests.support import eventually, moved_clock

DAY_S = 86_400.0
NEXT_VERSION = CLUSTER_VERSION_MIN + 1


@pytest.fixture(autouse=True)
def release_with_a_new_version(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not every release adds a cluster version."""
    monkeypatch.setattr("raftkv.server.background.versions.CLUSTER_VERSION", NEXT_VERSION)


class Leader:
    """A cluster of one member with a cluster version."""

    def __init__(self, version: int, *, last_index: int = 9, leader_changes: int = 1) -> None:
        self.version = version
        self.raft = SimpleNamespace(role=RoleName.LEADER, node_id=1, last_index=last_index)
        self.leader_changes = leader_changes
        self.members = [SimpleNamespace(ID=1, name="n1")]
        self.stopped = asyncio.get_running_loop().create_future()
        self.leader_changed = asyncio.Event().wait

    async def submit(self, commands: bytes, _count: int, *, caller: Caller, timeout_s: float) -> None:
        self.version = store_pb2.BatchRequest.FromString(commands).commands[0].raise_version


def versions_of(leader: Any) -> ClusterVersion:
    return ClusterVersion(leader, present=lambda: leader.version, peers=dict, wait_s=lambda: DAY_S)


async def test_an_upgraded_cluster_keeps_its_version_until_the_time_to_go_back_is_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    leader, pass_time = Leader(CLUSTER_VERSION_MIN), moved_clock(monkeypatch)
    running = asyncio.create_task(versions_of(leader).run())
    await asyncio.sleep(0)
    pass_time(DAY_S - 60)
    await asyncio.sleep(0.01)
    assert leader.version == CLUSTER_VERSION_MIN

    pass_time(60)

    await eventually(lambda: leader.version == NEXT_VERSION)
    await running


async def version_after_one_look(leader: Leader, versions: ClusterVersion) -> int:
    running = asyncio.create_task(versions.run())
    await asyncio.sleep(0)
    running.cancel()
    await asyncio.wait([running])
    return leader.version


@pytest.mark.parametrize(
    ("last_index", "leader_changes", "expected"),
    [(0, 1, NEXT_VERSION), (0, 2, 1), (9, 1, 1)],
    ids=["a founder", "a member that has joined", "a member that replays its log"],
)
async def test_only_the_first_leader_of_a_cluster_does_not_wait(last_index, leader_changes, expected):
    leader = Leader(1, last_index=last_index, leader_changes=leader_changes)

    assert await version_after_one_look(leader, versions_of(leader)) == expected


@pytest.mark.parametrize(
    ("peers", "expected"),
    [
        ({2: NEXT_VERSION}, NEXT_VERSION),
        ({2: CLUSTER_VERSION_MIN}, CLUSTER_VERSION_MIN),
        ({}, CLUSTER_VERSION_MIN),
    ],
    ids=["upgraded", "last release", "absent"],
)
async def test_the_version_rises_only_if_every_member_is_known_to_support_it(peers, expected):
    leader = Leader(CLUSTER_VERSION_MIN)
    leader.members.append(SimpleNamespace(ID=2, name="n2"))
    versions = ClusterVersion(leader, present=lambda: leader.version, peers=lambda: peers)

    assert await version_after_one_look(leader, versions) == expected
