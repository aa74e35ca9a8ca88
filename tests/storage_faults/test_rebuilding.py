"""Real members whose data is damaged, emptied or replaced by an older copy. They return without a command, and nothing is lost.

To *rebuild* is to join again as a new member, and copy the data from the others. A roster is the member table that one
node sends to another. `write` waits for more acknowledged writes of the background load.
"""

from __future__ import annotations

import asyncio
import random
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import raftkv
from raftkv.errors import FailedPrecondition
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.traffic import Traffic
from raftkv.pb import peer_pb2
from raftkv.state.machine.successors import rebuilding
from raftkv.storage import DataDir, Identity
from raftkv.storage.set_aside import list_set_aside, set_aside
from raftkv.transport.discovery import ask_for_roster, forward_change
from tests.failover.load import nodes_agree, write
from tests.small_limits import SEGMENTS, serve_command
from tests.storage_faults import lost_disks
from tests.storage_faults.donor import FLAGS, copy_tree, fill
from tests.storage_faults.places import places_of
from tests.storage_faults.support import wait_for_exit_reason
from tests.storage_faults.test_damaged_nodes import REFUSED, damage_of
from tests.support import wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(
        tmp_path / "cluster", proxy=False, command=serve_command(SEGMENTS), flags=FLAGS, with_reaper=True
    )
    with cluster:
        cluster.up()
        yield cluster


def voters(cluster: LocalCluster) -> dict[str, int]:
    with raftkv.connect(",".join(cluster.endpoints.values()), timeout=20.0) as client:
        return {member.name: member.id for member in client.members() if not member.is_learner}


def start_rebuilt(cluster: LocalCluster, name: str, old: dict[str, int]) -> None:
    """Start a member, and wait until it votes under a new ID."""
    cluster.start([name])
    wait_for(lambda: voters(cluster).get(name, old[name]) != old[name], f"{name} votes again")
    assert len(voters(cluster)) == 3


@pytest.mark.rotated
@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_a_member_with_a_damaged_file_returns_and_nothing_is_lost(cluster: LocalCluster, name: str) -> None:
    rng = random.Random(11)
    fill(cluster, rng)
    with Traffic(list(cluster.endpoints.values()), writers=1, pause_s=0.02, timeout_s=20.0) as traffic:
        traffic.start()
        for number, kind in enumerate(REFUSED, 1):
            while True:  # A new log has no middle part yet.
                cluster.stop(name)
                if places := [place for place in places_of(cluster.data_path(name)) if place.kind == kind]:
                    break
                cluster.start([name])
                write(traffic, 5)
            old = voters(cluster)
            damage_of(rng.choice(places), rng).inflict(cluster.data_path(name))

            start_rebuilt(cluster, name, old)

            assert len(list_set_aside(cluster.data_path(name))) == number
            write(traffic, 5)
        traffic.stop()
        assert traffic.read_back().good
    nodes_agree(cluster)


def test_members_whose_disks_are_emptied_or_restored_return_and_nothing_is_lost(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    with Traffic(list(cluster.endpoints.values()), writers=1, pause_s=0.02, timeout_s=20.0) as traffic:
        traffic.start()
        for name in cluster.names:
            for is_restored in (False, True):
                cluster.stop(name)
                directory = cluster.data_path(name)
                copy_tree(directory, tmp_path / "copy")
                cluster.start([name])
                write(traffic, 5)
                cluster.stop(name)
                old = voters(cluster)
                shutil.rmtree(directory)
                if is_restored:
                    copy_tree(tmp_path / "copy", directory)

                start_rebuilt(cluster, name, old)

                shutil.rmtree(tmp_path / "copy")
                write(traffic, 5)
        traffic.stop()
        assert traffic.read_back().good
    nodes_agree(cluster)


def test_two_of_five_members_whose_disks_are_emptied_at_once_return(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster", nodes=5, proxy=False, with_reaper=True) as cluster:
        cluster.up()
        with Traffic(list(cluster.endpoints.values()), writers=1, pause_s=0.02, timeout_s=20.0) as traffic:
            traffic.start()
            write(traffic, 20)
            leader = cluster.wait_for_leader()
            lost = (leader, next(name for name in cluster.names if name != leader))
            old = voters(cluster)
            cluster.kill(*lost)
            for name in lost:
                shutil.rmtree(cluster.data_path(name))

            cluster.start(lost)

            wait_for(lambda: len(voters(cluster)) == 5, "all members vote")
            assert {name for name, member in voters(cluster).items() if member != old[name]} == set(lost)
            write(traffic, 20)
            traffic.stop()
            assert traffic.read_back().good
        nodes_agree(cluster)


def test_two_of_three_members_whose_disks_are_emptied_at_once_change_nothing(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    """The third has no quorum, and may lack writes that only the two had. With their disks, the cluster continues."""
    with Traffic(list(cluster.endpoints.values()), writers=1, timeout_s=20.0) as traffic:
        traffic.start()
        write(traffic, 20)
        traffic.stop()
        cluster.stop("n1", "n2")
        for name in ("n1", "n2"):
            cluster.data_path(name).rename(tmp_path / name)

        cluster.start(["n1", "n2"], wait=False)

        for name in ("n1", "n2"):
            assert "start them first" in wait_for_exit_reason(cluster, name)
            shutil.rmtree(cluster.data_path(name))
            (tmp_path / name).rename(cluster.data_path(name))
        cluster.start(["n1", "n2"])
        cluster.wait_for_leader()
        assert traffic.read_back().good


def test_random_members_and_disks_are_lost_without_a_command_or_a_lost_write(tmp_path: Path) -> None:
    lost_disks.run(tmp_path / "cluster", rounds=5, seed=1)


def replace_member(cluster: LocalCluster, name: str) -> Identity:
    """Do what a node does first when it has lost its data. Returns the identity of the new member."""

    async def change() -> Identity:
        leader = cluster.wait_for_leader()
        address = f"127.0.0.1:{cluster.state.nodes[leader].peer_port}"
        roster = await ask_for_roster(address, peer_pb2.Roster())
        member = next(one for one in roster.table.members if one.name == name)
        asked = rebuilding(member)
        async with asyncio.timeout(20.0):
            while True:  # A node tries again, too: the cluster version may still be rising.
                try:
                    await forward_change(address, roster.cluster_id, asked, timeout_s=20.0)
                    break
                except FailedPrecondition:
                    await asyncio.sleep(0.1)
        return Identity(roster.cluster_id, asked.rebuild.new.ID, name)

    return asyncio.run(change())


def leave_all(_directory: Path, _new: Identity) -> None:
    """The old data is intact, as after a restart with an older copy."""


def move_a_part(directory: Path, _new: Identity) -> None:
    (directory / "set-aside/earlier").mkdir(parents=True)
    (directory / "state").rename(directory / "set-aside/earlier/state")


def move_all(directory: Path, _new: Identity) -> None:
    set_aside(directory, kind="damaged", reason="")


def create_the_log(directory: Path, new: Identity) -> None:
    set_aside(directory, kind="damaged", reason="")
    DataDir.open(directory, create=new).close()


@pytest.mark.rotated
@pytest.mark.parametrize("do_before_the_crash", [leave_all, move_a_part, move_all, shutil.rmtree, create_the_log])
def test_a_rebuild_that_a_crash_has_interrupted_is_continued(
    cluster: LocalCluster, do_before_the_crash: Callable[..., None]
) -> None:
    with raftkv.connect(",".join(cluster.endpoints.values()), timeout=20.0) as client:
        client.put("k", "v")
    cluster.stop("n2")
    old = voters(cluster)
    new = replace_member(cluster, "n2")
    directory = cluster.data_path("n2")
    do_before_the_crash(*((directory,) if do_before_the_crash is shutil.rmtree else (directory, new)))

    start_rebuilt(cluster, "n2", old)

    assert voters(cluster)["n2"] == new.member_id
    nodes_agree(cluster)
