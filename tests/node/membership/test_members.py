"""Changes of the members: those that would endanger the quorum are refused, and a lost outcome is looked up.

`raftkv.state.machine.promised_votes` defines *promised vote*.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from raftkv.errors import (
    LEADER_CHANGED,
    FailedPrecondition,
    InvalidArgument,
    MemberRemovedError,
    NotFound,
    Outcome,
    RequestError,
    Unavailable,
    Unimplemented,
)
from raftkv.node.membership.members import Members, check_safe, is_done, well_formed
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft import Membership, RoleName
from raftkv.raft.types import NodeId
from raftkv.state.machine import MemberTable
from raftkv.state.machine.promised_votes import with_promised_vote
from tests.node.support import Member, cluster
from tests.support import eventually

NOT_ENOUGH = "re-configuration failed due to not enough started members"
UNHEALTHY = "unhealthy cluster"
NOT_IN_SYNC = "can only promote a learner member which is in sync with leader"
PROMISED, PROMISED_TOO = with_promised_vote(1 << 60), with_promised_vote(2 << 60)


def table(*started: int, unstarted: tuple[int, ...] = ()) -> MemberTable:
    rows = [rpc_pb2.Member(ID=node, name=f"n{node}") for node in started]
    return MemberTable((*rows, *(rpc_pb2.Member(ID=node) for node in unstarted)))


def add(node: int, *, learner: bool = False) -> store_pb2.MemberChange:
    return store_pb2.MemberChange(add=rpc_pb2.Member(ID=node, peerURLs=[f"http://n{node}:1"], isLearner=learner))


def remove(node: int) -> store_pb2.MemberChange:
    return store_pb2.MemberChange(remove=node)


def promote(node: int) -> store_pb2.MemberChange:
    return store_pb2.MemberChange(promote=node)


def rebuild(lost: int) -> store_pb2.MemberChange:
    return store_pb2.MemberChange(rebuild=store_pb2.Rebuild(lost=lost, new=rpc_pb2.Member(ID=9, isLearner=True)))


def voters(*nodes: int, learners: tuple[int, ...] = ()) -> Membership:
    return Membership(voters=frozenset(nodes), learners=frozenset(learners))


@pytest.mark.parametrize(
    ("change", "known", "membership", "active"),
    [
        (add(4), table(1, 2, 3), voters(1, 2, 3), {1, 2, 3}),
        (add(4, learner=True), table(1, 2, 3), voters(1, 2, 3), {1, 2, 3}),
        (add(5), table(1, 2, 3, 4), voters(1, 2, 3, 4), {1, 2, 3}),
        (add(5, learner=True), table(1, 2, 3, 4), voters(1, 2, 3, 4), {1, 2, 3}),
        (add(6), table(1, 2, 3, 4, 5), voters(1, 2, 3, 4, 5), {1, 2, 3, 4}),
        (add(PROMISED, learner=True), table(1), voters(1), {1}),
        (add(PROMISED_TOO, learner=True), table(1, PROMISED), voters(1, learners=(PROMISED,)), {1}),
        (remove(3), table(1, 2, 3), voters(1, 2, 3), {1, 2}),
        (remove(2), table(1, 2), voters(1, 2), {1, 2}),
        (remove(4), table(1, 2, 3), voters(1, 2, 3, learners=(4,)), {1, 2}),
        (promote(4), table(1, 2, 3, 4), voters(1, 2, 3, learners=(4,)), {1, 2, 4}),
        (rebuild(3), table(1, 2, 3), voters(1, 2, 3), {1, 2}),
        (rebuild(5), table(1, 2, 3, 4, 5), voters(1, 2, 3, 4, 5), {1, 2, 3}),
    ],
    ids=[
        "a voter",
        "a learner",
        "a voter while one of four is down",
        "a learner while one of four is down",
        "a voter while one of five is down",
        "a second voter that votes later",
        "a third voter while the second catches up",
        "who is down",
        "one of two",
        "a learner goes although one is down",
        "a learner that votes",
        "who lost its data",
        "one of two that lost their data",
    ],
)
def test_changes_that_keep_a_quorum_are_allowed(
    change: store_pb2.MemberChange, known: MemberTable, membership: Membership, active: set[NodeId]
) -> None:
    check_safe(known, change, membership, active)


@pytest.mark.parametrize(
    ("active", "text"),
    [({1, 2, 3}, "another node runs as this member"), ({1}, UNHEALTHY)],
    ids=["it runs", "no quorum"],
)
def test_a_member_is_not_rebuilt_while_it_runs_or_without_a_quorum_of_the_others(
    active: set[NodeId], text: str
) -> None:
    with pytest.raises(RequestError, match=text):
        check_safe(table(1, 2, 3), rebuild(3), voters(1, 2, 3), active)


@pytest.mark.parametrize(
    ("change", "known", "membership", "active", "text"),
    [
        (add(4), table(1, 2, 3), voters(1, 2, 3), {1, 2}, UNHEALTHY),
        (add(4, learner=True), table(1, 2, 3), voters(1, 2, 3), {1, 2}, UNHEALTHY),
        (add(5), table(1, unstarted=(2, 3)), voters(1, 2, 3), {1, 2, 3}, NOT_ENOUGH),
        (add(2), table(1), voters(1), {1}, NOT_ENOUGH),
        (add(6), table(1, 2, 3, 4, 5), voters(1, 2, 3, 4, 5), {1, 2, 3}, UNHEALTHY),
        (add(4), table(1, 2, unstarted=(3,)), voters(1, 2, 3), {1, 2}, NOT_ENOUGH),
        (
            add(PROMISED_TOO, learner=True),
            table(1, unstarted=(PROMISED,)),
            voters(1, learners=(PROMISED,)),
            {1},
            NOT_ENOUGH,
        ),
        (remove(1), table(1), voters(1), {1}, NOT_ENOUGH),
        (remove(2), table(1, 2, 3), voters(1, 2, 3), {1, 2}, UNHEALTHY),
        (remove(2), table(1, 2), voters(1, 2), {1}, UNHEALTHY),
        (remove(1), table(1, unstarted=(2,)), voters(1, 2), {1, 2}, NOT_ENOUGH),
        (promote(4), table(1, 2, 3, 4), voters(1, 2, 3, learners=(4,)), {1, 2}, NOT_IN_SYNC),
        (promote(4), table(1, 2, 3, 4), voters(1, 2, 3, learners=(4,)), {1, 4}, UNHEALTHY),
    ],
    ids=[
        "a voter while one is down",
        "a learner while one is down",
        "a voter among unstarted ones",
        "a second voter that was no learner before",
        "a voter while two of five are down",
        "a fourth voter before the third has started",
        "a third voter before the second has started",
        "the last voter",
        "one of the two that are left",
        "the lost one of two, whose majority is both",
        "the only one that ever started",
        "a learner that does not answer",
        "a fourth voter while two are down",
    ],
)
def test_changes_that_endanger_the_quorum_are_refused_with_etcds_texts(
    change: store_pb2.MemberChange, known: MemberTable, membership: Membership, active: set[NodeId], text: str
) -> None:
    with pytest.raises(RequestError, match=f"etcdserver: {text}$"):
        check_safe(known, change, membership, active)


class Bench:
    """Three nodes, whose forwarding a test can disturb."""

    def __init__(self, members: dict[int, Member]) -> None:
        self.members = members
        self.changes = {
            number: Members(this.node, self.forward, lambda: set(members)) for number, this in members.items()
        }
        self.lose_answers = 0
        self.forwarded = 0

    async def forward(self, leader: NodeId, change: store_pb2.MemberChange, timeout_s: float) -> MemberTable:
        self.forwarded += 1
        table = await self.changes[leader].lead(change, timeout_s=timeout_s)
        if self.lose_answers:
            self.lose_answers -= 1
            raise Unavailable(LEADER_CHANGED, outcome=Outcome.UNKNOWN)
        return table

    def follower(self) -> int:
        return next(number for number, this in self.members.items() if this.raft.role is not RoleName.LEADER)


async def ready(members: dict[int, Member]) -> Bench:
    await eventually(lambda: any(this.raft.role is RoleName.LEADER for this in members.values()))
    await members[1].put(b"key")
    leader = next(this for this in members.values() if this.raft.role is RoleName.LEADER)
    await eventually(lambda: all(one.match_index for one in leader.raft.status().followers.values()))
    return Bench(members)


async def test_a_follower_forwards_membership_changes(tmp_path: Path) -> None:
    async with cluster(tmp_path) as members:
        bench = await ready(members)

        after = await bench.changes[bench.follower()].change(add(7, learner=True), timeout_s=10)

        assert after.member(7) is not None
        assert bench.forwarded == 1
        await eventually(lambda: all(7 in this.raft.membership.learners for this in members.values()))
        assert await members[2].node.read(lambda machine: machine.records.table, timeout_s=10) == after


async def test_a_voter_is_never_removed_in_a_joint_phase_that_needs_it(tmp_path: Path) -> None:
    """A removed member stops when it applies its removal. One of two voters would take the quorum with it."""
    async with cluster(tmp_path, voters=(1, 2)) as members:
        bench = await ready(members)

        await bench.changes[1].change(remove(2), timeout_s=10)

        raft = members[1].raft
        removals = [entry for entry in raft.entries(raft.first_index) if entry.membership is not None and entry.data]
        assert [entry.membership for entry in removals] == [voters(1)]
        await members[1].put(b"after")
        await eventually(members[2].node.stopped.done)
        assert isinstance(members[2].node.stopped.exception(), MemberRemovedError)


@pytest.mark.parametrize(
    "new",
    [
        rpc_pb2.Member(ID=7, isLearner=True),
        rpc_pb2.Member(ID=7, peerURLs=["http://n7:1", "nonsense"]),
        rpc_pb2.Member(ID=7, peerURLs=["http://n7:1/"]),
        rpc_pb2.Member(ID=7, peerURLs=[f"http://{'n' * 65_536}:1"]),
        rpc_pb2.Member(peerURLs=["http://n7:1"]),
        rpc_pb2.Member(ID=7, peerURLs=["http://n7:1"], name="n7"),
        rpc_pb2.Member(ID=7, peerURLs=["http://n7:1"], clientURLs=["http://n7:2"]),
    ],
    ids=["no URL", "no URL beside one", "not as a node writes it", "too long", "no id", "a name", "client URLs"],
)
def test_a_malformed_new_member_is_refused(new: rpc_pb2.Member) -> None:
    """A change may arrive over the peer port, past the checks of the client service. Every node stops at a member
    without a URL in its log.
    """
    with pytest.raises(InvalidArgument):
        well_formed(store_pb2.MemberChange(add=new))


def test_an_unknown_kind_of_change_is_refused() -> None:
    with pytest.raises(Unimplemented):
        well_formed(store_pb2.MemberChange())


async def test_the_leader_refuses_malformed_changes(tmp_path: Path) -> None:
    async with cluster(tmp_path) as members:
        bench = await ready(members)
        leader = next(number for number, this in members.items() if this.raft.role is RoleName.LEADER)
        last_index = members[leader].raft.last_index
        nowhere = store_pb2.MemberChange(add=rpc_pb2.Member(ID=12345, isLearner=True))

        with pytest.raises(InvalidArgument, match="given member URLs are invalid"):
            await bench.changes[leader].lead(nowhere, timeout_s=10)

        assert members[leader].raft.last_index == last_index


@pytest.mark.long
async def test_a_member_is_added_once_although_the_response_was_lost(tmp_path: Path) -> None:
    async with cluster(tmp_path) as members:
        bench = await ready(members)
        bench.lose_answers = 1

        after = await bench.changes[bench.follower()].change(add(7, learner=True), timeout_s=10)

        assert [member.ID for member in after.members] == [1, 2, 3, 7]
        assert bench.forwarded == 1


@pytest.mark.long
@pytest.mark.parametrize("change", [add(7, learner=True), remove(3)], ids=["an addition", "a removal"])
async def test_a_late_success_of_the_first_attempt_is_no_error(tmp_path: Path, change: store_pb2.MemberChange) -> None:
    """The member that a retry finds may be the one that the first attempt added."""
    async with cluster(tmp_path) as members:
        bench = await ready(members)
        leader = next(number for number, this in members.items() if this.raft.role is RoleName.LEADER)
        follower = next(number for number in (1, 2) if number != leader)
        attempts = 0

        async def late(_leader: NodeId, change: store_pb2.MemberChange, timeout_s: float) -> MemberTable:
            """The first attempt gets somewhere when the second one does."""
            nonlocal attempts
            attempts += 1
            if attempts == 1:
                raise Unavailable(LEADER_CHANGED, outcome=Outcome.UNKNOWN)
            await bench.changes[leader].lead(change, timeout_s=timeout_s)
            return await bench.changes[leader].lead(change, timeout_s=timeout_s)

        changes = Members(members[follower].node, late, lambda: set(members))
        after = await changes.change(change, timeout_s=10)

        assert attempts == 2
        assert is_done(after, change)
        if change.remove:
            await eventually(members[3].node.stopped.done)
            assert isinstance(members[3].node.stopped.exception(), MemberRemovedError)


@pytest.mark.long
async def test_a_change_interrupted_by_a_stop_has_an_unknown_outcome(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as members:
        bench = await ready(members)
        node = members[bench.follower()].node

        async def lost(_leader: NodeId, _change: store_pb2.MemberChange, _timeout_s: float) -> MemberTable:
            asyncio.get_running_loop().call_soon(node.stop)
            raise Unavailable(LEADER_CHANGED, outcome=Outcome.UNKNOWN)

        with pytest.raises(Unavailable) as raised:
            await Members(node, lost, lambda: set(members)).change(add(7, learner=True), timeout_s=10)

        assert raised.value.outcome is Outcome.UNKNOWN


@pytest.mark.long
async def test_a_membership_change_without_a_quorum_reports_that_there_is_no_leader(tmp_path: Path) -> None:
    async with cluster(tmp_path) as members:
        bench = await ready(members)
        members[1].network.isolate(1)

        with pytest.raises(Unavailable, match="no leader") as raised:
            await bench.changes[1].change(remove(3), timeout_s=10)

        assert raised.value.outcome is Outcome.NOT_APPLIED


async def test_a_refusal_of_the_leader_is_final(tmp_path: Path) -> None:
    async with cluster(tmp_path) as members:
        bench = await ready(members)
        changes = bench.changes[bench.follower()]

        with pytest.raises(NotFound, match="member not found"):
            await changes.change(remove(12345), timeout_s=10)
        with pytest.raises(FailedPrecondition, match=r"can only promote a learner member$"):
            await changes.change(promote(1), timeout_s=10)
        await changes.change(add(7, learner=True), timeout_s=10)
        with pytest.raises(FailedPrecondition, match="which is in sync with leader"):
            await changes.change(promote(7), timeout_s=10)
