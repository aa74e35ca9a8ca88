"""`--force-new-cluster`: one member continues when the others are lost for good.

A *force* is such a start. It *jumps*: it bumps the revision, as a restore does.
"""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest

import raftkv
from raftkv.config import ServerConfig
from raftkv.errors import ConfigError
from raftkv.node import recover_raft
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft import RaftConfig
from raftkv.raft.types import Entry, EntryKind, Membership
from raftkv.startup.force_new_cluster import DONE_FILE, force_new_cluster
from raftkv.state.machine import Bootstrap, StateMachine
from raftkv.state.replicated_limits import JUMP_BASE
from raftkv.storage import DataDir, Identity, Wal
from raftkv.version import CLUSTER_VERSION
from tests.server.process import READY_LOG_LINE, ServerProcess, Servers
from tests.support import free_port

CLUSTER = 7


def member(number: int, *, is_learner: bool = False) -> rpc_pb2.Member:
    """A member on whose address nothing listens."""
    return rpc_pb2.Member(
        ID=number, name=f"n{number}", peerURLs=[f"http://127.0.0.1:{free_port()}"], isLearner=is_learner
    )


def data_of(path: Path, members: list[rpc_pb2.Member], membership: Membership) -> DataDir:
    """The data directory of member 1."""
    data_dir = DataDir.open(path, create=Identity(CLUSTER, 1, "n1"))
    create = Bootstrap(cluster_id=CLUSTER, members=members, membership=membership)
    StateMachine.open(data_dir.state_path, create=create).close()
    return data_dir


def restarted(data_dir: DataDir) -> tuple[Membership, list[rpc_pb2.Member], frozenset[int]]:
    """The membership in the log, and the current and the removed members after the log was applied."""
    machine = StateMachine.open(data_dir.state_path)
    wal, found = Wal.open(data_dir.wal_path)
    raft = recover_raft(RaftConfig(node_id=1), wal, found, machine, random.Random(1))
    machine.apply([entry for entry in found.entries if entry.index > machine.applied_index])
    after = raft.membership, machine.members, machine.records.table.removed
    machine.close(commit=False)
    wal.close()
    return after


@pytest.mark.parametrize(
    ("is_learner", "membership"),
    [
        (False, Membership(voters=frozenset({1, 2, 3}))),
        (False, Membership(voters=frozenset({1}), outgoing_voters=frozenset({1, 2, 3}))),
        (True, Membership(voters=frozenset({2, 3}), learners=frozenset({1}))),
    ],
    ids=["voter", "joint configuration", "learner"],
)
async def test_force_new_cluster_leaves_one_voting_member(
    tmp_path: Path, is_learner: bool, membership: Membership
) -> None:
    data_dir = data_of(tmp_path / "data", [member(1, is_learner=is_learner), member(2), member(3)], membership)

    await force_new_cluster(ServerConfig(), data_dir, None)

    after, members, removed = restarted(data_dir)
    assert after == Membership(voters=frozenset({1}))
    assert [(one.ID, one.isLearner) for one in members] == [(1, False)]
    assert removed == {2, 3}


@pytest.mark.long
async def test_force_new_cluster_takes_effect_only_once(tmp_path: Path) -> None:
    """Otherwise a flag that was left in place would remove the new members when all nodes start after a power cut."""
    data_dir = data_of(tmp_path / "data", [member(1)], Membership(voters=frozenset({1})))
    await force_new_cluster(ServerConfig(), data_dir, None)
    add = store_pb2.MemberChange(add=member(2))
    wal, found = Wal.open(data_dir.wal_path)
    wal.close()

    machine = StateMachine.open(data_dir.state_path)
    both, last = Membership(voters=frozenset({1, 2})), found.entries[-1]
    machine.apply([Entry(last.index + 1, last.term, EntryKind.MEMBERSHIP, add.SerializeToString(), both)])
    machine.close()
    await force_new_cluster(ServerConfig(), data_dir, None)

    after, members, _ = restarted(data_dir)
    assert (after.voters, len(members)) == ({1, 2}, 2)
    (data_dir.path / DONE_FILE).unlink()
    await force_new_cluster(ServerConfig(), data_dir, None)
    assert restarted(data_dir)[0].voters == {1}


async def test_a_force_of_old_data_raises_the_version_and_jumps(tmp_path: Path) -> None:
    data_dir = data_of(tmp_path / "data", [member(1)], Membership(voters=frozenset({1})))

    await force_new_cluster(ServerConfig(), data_dir, None)

    with closing(StateMachine.open(data_dir.state_path)) as machine:
        assert machine.records.cluster_version == CLUSTER_VERSION
        assert machine.revision > JUMP_BASE
        assert [(one.parent, one.revision) for one in machine.records.table.branches] == [(CLUSTER, 1)]


async def test_a_force_with_a_wrong_clock_changes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    voters = Membership(voters=frozenset({1, 2}))
    data_dir = data_of(tmp_path / "data", [member(1), member(2)], voters)
    monkeypatch.setattr("time.time_ns", lambda: 0)

    with pytest.raises(ConfigError, match="set the clock"):
        await force_new_cluster(ServerConfig(), data_dir, None)

    assert restarted(data_dir)[0] == voters


def test_force_new_cluster_refuses_a_directory_without_data(tmp_path: Path) -> None:
    with pytest.raises(
        ConfigError, match=r"--force-new-cluster: .* has no data; allowed: the data of a surviving member"
    ):
        ServerConfig(data_dir=tmp_path / "none", force_new_cluster=True).check_first_start()


class Three:
    """Three running members, each of which can be started again."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._ports = dict(zip(("n1", "n2", "n3"), servers.ports(3), strict=True))
        self.nodes = {name: self.start(name) for name in self._ports}
        for node in self.nodes.values():
            node.wait_for(
                READY_LOG_LINE
            )  # Otherwise, the others could commit a late announcement without the survivor.

    def start(self, name: str, *flags: str) -> ServerProcess:
        url = f"http://127.0.0.1:{self._ports[name]}"
        members = ",".join(f"{other}=http://127.0.0.1:{port}" for other, port in self._ports.items())
        return self._servers.start(
            *("--name", name, "--initial-cluster", members, "--data-dir", name),
            *("--listen-peer-urls", url, "--initial-advertise-peer-urls", url, *flags),
        )


@pytest.mark.long
def test_force_new_cluster_refuses_a_member_of_a_running_cluster(servers: Servers) -> None:
    three = Three(servers)
    three.nodes["n1"].kill()

    refusal = three.start("n1", "--force-new-cluster").refusal(2)

    assert refusal.startswith("--force-new-cluster: ")
    assert "n2 at http://" in refusal
    assert "allowed when all other members are lost for good" in refusal


@pytest.mark.long
def test_force_new_cluster_works_again_after_a_start_without_it(servers: Servers) -> None:
    servers.start().ready().stop()
    servers.start("--force-new-cluster").ready().stop()
    servers.start().ready().stop()

    again = servers.start("--force-new-cluster").ready()

    assert not [line for line in again.lines if "is ignored" in line]


@pytest.mark.long
def test_after_force_new_cluster_returning_old_members_stop(servers: Servers) -> None:
    three = Three(servers)
    first, *others = three.nodes.values()
    with raftkv.connect(first.endpoint, timeout=30.0) as client:
        client.put("before", "1")
        client.get("before")  # Linearizable, so this member has applied it.
    first.stop()
    for node in others:
        node.kill()

    survivor = three.start("n1", "--force-new-cluster").ready()

    with raftkv.connect(survivor.endpoint, timeout=30.0) as client:
        client.put("after", "1")
        assert client.get("before").text == "1"
        assert [member.name for member in client.members()] == ["n1"]
    for name in ("n2", "n3"):
        assert "n1 says that this member was removed from the cluster" in three.start(name).refusal()
