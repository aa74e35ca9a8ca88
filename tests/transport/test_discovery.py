"""Nodes exchange *rosters* (their member tables) over real gRPC on loopback.

A removed node learns of its removal, a node that was down learns the members, and changes reach the leader.
`OneHistory` replaces the comparison of the members' histories.
"""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from raftkv.errors import FailedPrecondition, Outcome, PeerError, Unavailable
from raftkv.pb import peer_pb2, rpc_pb2, store_pb2
from raftkv.raft.messages import HeartbeatRequest, InstallSnapshot, Message
from raftkv.raft.types import Membership, SnapshotMeta
from raftkv.transport import PeerTransport, discovery
from raftkv.transport.discovery import ask_for_roster
from raftkv.transport.events import Received, Removed, TransportEvent
from raftkv.transport.link import PeerAddress, PeerLink
from raftkv.transport.peer_stream import PeerStream
from tests.support import eventually, free_port
from tests.transport.histories import OneHistory

CLUSTER = 7
CHANGE = store_pb2.MemberChange(remove=5)


class Absent:
    """A member that is not there."""

    def __init__(self, node: int) -> None:
        self.member = rpc_pb2.Member(ID=node, name=f"n{node}", peerURLs=[f"http://127.0.0.1:{free_port()}"])


class Peer:
    """A node as far as its peers can tell."""

    def __init__(self, node: int, directory: Path) -> None:
        self.node = node
        self.url = f"http://127.0.0.1:{free_port()}"
        self.roster = peer_pb2.Roster(cluster_id=CLUSTER)
        self.received: list[Message] = []
        self.told_by: list[str] = []
        self.histories = OneHistory()
        self.forgotten: list[int] = []
        self.refusal: Exception | None = None
        self.transport = PeerTransport(
            node_id=node,
            cluster_id=CLUSTER,
            snapshot_dir=directory,
            dial_overrides={},
            report=self.hear,
            identities=self,
            histories=self.histories,
            roster=lambda: self.roster,
            lead=self.lead,
            own_hello=peer_pb2.Hello(data_id=node, incarnation=1, run_id=1),
            verify_snapshot=lambda _: None,
        )

    def hear(self, event: TransportEvent) -> None:
        match event:
            case Received(messages):
                self.received.extend(messages)
            case Removed(source):
                self.told_by.append(source)

    def record_identity(self, hello: peer_pb2.Hello) -> None:
        """Everybody is who he says he is."""

    def forget(self, members: Collection[int]) -> None:
        self.forgotten.extend(members)

    async def lead(self, change: store_pb2.MemberChange, timeout_s: float, _is_member: bool) -> store_pb2.MemberTable:
        if self.refusal is not None:
            raise self.refusal
        return store_pb2.MemberTable(removed=[change.remove])

    @property
    def member(self) -> rpc_pb2.Member:
        return rpc_pb2.Member(ID=self.node, name=f"n{self.node}", peerURLs=[self.url])

    def applied(self, index: int, members: Sequence[Peer | Absent], removed: Sequence[int] = ()) -> None:
        table = store_pb2.MemberTable(members=[peer.member for peer in members], removed=removed)
        self.roster = peer_pb2.Roster(cluster_id=CLUSTER, index=index, table=table)
        self.transport.set_peers([peer.member for peer in members if peer is not self])

    def is_connected_with(self, other: Peer) -> bool:
        return self.transport.links().get(other.node, "no link") is None


@asynccontextmanager
async def peers(directory: Path, count: int) -> AsyncIterator[list[Peer]]:
    everybody = [Peer(node, directory) for node in range(1, count + 1)]
    for peer in everybody:
        await peer.transport.listen([peer.url])
    try:
        yield everybody
    finally:
        for peer in everybody:
            await peer.transport.close()


async def test_the_accepting_side_knows_why_a_peer_cannot_connect(tmp_path: Path) -> None:
    async with peers(tmp_path, 2) as (_, two):
        absent = Absent(1)
        two.applied(5, [absent, two])

        await eventually(lambda: two.transport.links()[1] == "connection refused")


@pytest.mark.long
@pytest.mark.parametrize("gone", [0, 1], ids=["the one who dials", "the one who is dialed"])
async def test_a_removed_member_gets_queued_messages_and_then_its_removal(tmp_path: Path, gone: int) -> None:
    async with peers(tmp_path, 2) as both:
        leaves, stays = both[gone], both[1 - gone]
        for peer in both:
            peer.applied(1, both)
        await eventually(lambda: stays.is_connected_with(leaves))

        stays.applied(2, [stays], removed=[leaves.node])
        stays.transport.send([HeartbeatRequest(sender=stays.node, receiver=leaves.node, term=1, commit_index=2)])

        await eventually(lambda: leaves.told_by)
        assert leaves.told_by[0] == f"n{stays.node}"
        assert len(leaves.received) == 1
        await eventually(lambda: stays.transport.links() == {})
        assert stays.forgotten == [leaves.node]


@pytest.mark.parametrize("gone", [0, 1], ids=["who would dial", "who would be dialed"])
@pytest.mark.parametrize("applied", [1, 20], ids=["and has applied less", "and has applied more"])
async def test_a_member_removed_while_it_was_down_learns_of_it(tmp_path: Path, gone: int, applied: int) -> None:
    async with peers(tmp_path, 2) as both:
        left, stays = both[gone], both[1 - gone]
        stays.applied(9, [stays], removed=[left.node])

        left.applied(applied, both)

        await eventually(lambda: left.told_by)
        assert not left.received


async def test_a_node_that_was_down_learns_the_current_members(tmp_path: Path) -> None:
    """It knows 2, which is gone but still answers; 1 and 4 are members now, and one of each pair dials."""
    async with peers(tmp_path, 4) as (one, two, left, four):
        for peer in (one, two, four):
            peer.applied(9, [one, left, four], removed=[2])

        left.applied(1, [two, left])

        await eventually(lambda: left.is_connected_with(one) and left.is_connected_with(four))
        await eventually(lambda: one.is_connected_with(left) and four.is_connected_with(left))
        assert not left.told_by


@pytest.mark.parametrize("outdated", [0, 1, 2])
async def test_a_node_that_was_down_finds_members_that_have_moved(tmp_path: Path, outdated: int) -> None:
    async with peers(tmp_path, 3) as everybody:
        left = everybody[outdated]
        for peer in everybody:
            if peer is left:
                peer.applied(1, [one if one is left else Absent(one.node) for one in everybody])
            else:
                peer.applied(9, everybody)

        others = [peer for peer in everybody if peer is not left]
        await eventually(lambda: all(left.is_connected_with(peer) for peer in others))


def also_at(peer: Peer, url: str) -> rpc_pb2.Member:
    """A member whose first peer URL does not work."""
    return rpc_pb2.Member(ID=peer.node, name=f"n{peer.node}", peerURLs=[url, peer.url])


async def test_a_member_is_reached_at_any_of_its_peer_urls(tmp_path: Path) -> None:
    async with peers(tmp_path, 2) as (one, two):
        two.transport.set_peers([one.member])
        one.transport.set_peers([also_at(two, *Absent(2).member.peerURLs)])

        await eventually(lambda: one.is_connected_with(two))


async def test_a_connected_member_gets_changes_and_snapshots_at_any_of_its_peer_urls(tmp_path: Path) -> None:
    """The member with the lower ID opens the stream, so the stream does not show which of its URLs works."""
    (tmp_path / "snapshot").write_bytes(b"state")
    meta = SnapshotMeta(5, 1, Membership(frozenset({1, 2})))
    snapshot = InstallSnapshot(sender=2, receiver=1, term=1, snapshot=meta)
    async with peers(tmp_path, 2) as (one, two):
        absent = Absent(1).member
        two.transport.set_peers([absent])
        one.transport.set_peers([two.member])
        await eventually(lambda: two.is_connected_with(one))
        two.transport.set_peers([also_at(one, *absent.peerURLs)])

        with pytest.raises(PeerError, match="connection refused"):
            await two.transport.send_snapshot(snapshot, tmp_path / "snapshot")

        assert await two.transport.send_snapshot(snapshot, tmp_path / "snapshot") == 5
        assert (await two.transport.forward_change(1, CHANGE, 5.0)).removed == [5]


@pytest.mark.long
async def test_a_connected_member_is_not_asked_at_a_peer_url_that_does_not_respond(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with peers(tmp_path, 2) as (one, two):
            two.transport.set_peers([also_at(one, "http://{}:{}".format(*silent.getsockname()))])
            one.transport.set_peers([two.member])
            await eventually(lambda: two.is_connected_with(one))

            await eventually(lambda: two.transport.addresses() == {1: one.url.removeprefix("http://")})


async def test_an_older_member_table_is_ignored(tmp_path: Path) -> None:
    async with peers(tmp_path, 2) as (one, two):
        one.applied(5, [one])
        old = peer_pb2.Roster(cluster_id=CLUSTER, index=4, table=store_pb2.MemberTable(removed=[1]))

        answer = await ask_for_roster(one.url.removeprefix("http://"), old)

        assert (answer.index, answer.table) == (one.roster.index, one.roster.table)
        assert not one.told_by
        assert two.transport.links() == {}


async def test_a_joining_node_gets_the_members_and_another_clusters_node_does_not(tmp_path: Path) -> None:
    async with peers(tmp_path, 1) as (one,):
        one.applied(5, [one])
        address = one.url.removeprefix("http://")

        roster = await ask_for_roster(address, peer_pb2.Roster())

        assert (roster.cluster_id, roster.index, roster.table, roster.claim.term) == (7, 5, one.roster.table, 1)
        with pytest.raises(PeerError, match="cluster id 8 of the caller differs from 7 of the receiver"):
            await ask_for_roster(address, peer_pb2.Roster(cluster_id=8))
        with pytest.raises(PeerError):
            await ask_for_roster(f"127.0.0.1:{free_port()}", peer_pb2.Roster())


def told(index: int = 2**62, *, members: Sequence[rpc_pb2.Member] = (), removed: Sequence[int] = ()) -> peer_pb2.Roster:
    """What a stranger says: the cluster's id stands in every answer to a client."""
    table = store_pb2.MemberTable(members=members, removed=removed)
    return peer_pb2.Roster(cluster_id=CLUSTER, index=index, table=table)


async def tell(peer: Peer, roster: peer_pb2.Roster) -> None:
    await ask_for_roster(peer.url.removeprefix("http://"), roster)


async def test_an_unverified_caller_cannot_remove_a_node(tmp_path: Path) -> None:
    """Otherwise anybody who reaches the peer port could stop every node."""
    async with peers(tmp_path, 1) as (one,):
        one.applied(1, [one, Absent(2)])

        await tell(one, told(removed=[1]))

        assert not one.told_by


async def test_the_table_of_a_caller_is_checked_for_signs_of_lost_data(tmp_path: Path) -> None:
    async with peers(tmp_path, 1) as (one,):
        one.applied(1, [one])
        roster = told(9, members=[one.member, Absent(2).member])

        await tell(one, roster)

        assert one.histories.callers == [roster]


@pytest.mark.long
async def test_members_whose_histories_begin_to_differ_disconnect_and_both_report_it(tmp_path: Path) -> None:
    async with peers(tmp_path, 2) as (one, two):
        for peer in (one, two):
            peer.applied(1, [one, two])
        await eventually(lambda: one.is_connected_with(two))

        two.histories.term = OneHistory.OTHER
        two.transport.announce()

        await eventually(lambda: one.histories.has_diverged and two.histories.has_diverged)
        assert not one.is_connected_with(two)
        assert one.transport.links()[2] == "another history"


@pytest.mark.long
async def test_a_node_with_a_quorum_verifies_members_named_by_a_caller(
    tmp_path: Path,
) -> None:
    async with peers(tmp_path, 3) as (one, two, three):
        for peer in (one, two):
            peer.applied(1, [one, two])
        await eventually(lambda: one.is_connected_with(two))
        two.roster = told(9, members=[peer.member for peer in (one, two, three)])

        await tell(one, told(members=[Absent(4).member]))

        assert one.transport.links().keys() == {2}
        await eventually(lambda: one.transport.links().keys() == {2, 3})


@pytest.mark.long
async def test_a_partitioned_node_uses_unverified_members(tmp_path: Path) -> None:
    async with peers(tmp_path, 2) as (one, two):
        one.applied(1, [one, two])  # Whom two does not know yet.

        await tell(one, told(members=[Absent(4).member]))

        assert one.transport.links().keys() == {2, 4}
        two.applied(1, [one, two])
        await eventually(lambda: one.transport.links().keys() == {2})
        await eventually(lambda: one.forgotten == [4])


@pytest.mark.long
async def test_an_unverified_peer_cannot_refuse_a_member(tmp_path: Path) -> None:
    async with peers(tmp_path, 3) as (one, two, three):
        one.applied(1, [one, Absent(4)])
        three.applied(9, [three], removed=[1])

        await tell(one, told(members=[three.member]))

        await eventually(lambda: "unverified" in (one.transport.links()[3] or ""))
        assert not one.told_by
        one.applied(2, [one, two, three])
        await eventually(lambda: one.told_by)


async def test_a_member_table_that_is_too_long_is_ignored(tmp_path: Path) -> None:
    async with peers(tmp_path, 1) as (one,):
        one.applied(1, [one, Absent(2)])

        await tell(one, told(members=[rpc_pb2.Member(ID=node, peerURLs=[one.url]) for node in range(3, 104)]))

        assert one.transport.links().keys() == {2}


@pytest.mark.parametrize("urls", [[], ["nonsense"], ["http://a b:80"], ["http://a\0b:80"]])
async def test_a_member_without_valid_urls_is_ignored(tmp_path: Path, urls: list[str]) -> None:
    """Such a member, received from a caller or from an old log, would stop all nodes at the next membership change."""
    async with peers(tmp_path, 1) as (one,):
        one.applied(1, [one, Absent(2)])
        nowhere = rpc_pb2.Member(ID=3, peerURLs=urls)

        await tell(one, told(members=[nowhere]))
        one.transport.set_peers([Absent(2).member, nowhere])

        assert one.transport.links().keys() == {2}


async def test_a_forwarded_change_returns_the_leaders_refusal(tmp_path: Path) -> None:
    async with peers(tmp_path, 2) as (one, two):
        for peer in (one, two):
            peer.applied(1, [one, two])

        assert (await one.transport.forward_change(2, CHANGE, 5.0)).removed == [5]
        two.refusal = FailedPrecondition("etcdserver: no")
        with pytest.raises(FailedPrecondition, match="etcdserver: no"):
            await one.transport.forward_change(2, CHANGE, 5.0)
        two.refusal = Unavailable("etcdserver: perhaps", outcome=Outcome.UNKNOWN)
        with pytest.raises(Unavailable, match="perhaps") as caught:
            await one.transport.forward_change(2, CHANGE, 5.0)
        assert caught.value.outcome is Outcome.UNKNOWN


async def test_a_forwarded_change_without_a_response_has_an_unknown_outcome(tmp_path: Path) -> None:
    async with peers(tmp_path, 2) as (one, two):
        for peer in (one, two):
            peer.applied(1, [one, two])
        await two.transport.close()

        with pytest.raises(Unavailable) as caught:
            await one.transport.forward_change(2, CHANGE, 1.0)
        assert caught.value.outcome is Outcome.UNKNOWN
        with pytest.raises(Unavailable) as caught:
            await one.transport.forward_change(99, CHANGE, 1.0)
        assert caught.value.outcome is Outcome.NOT_APPLIED


async def test_an_answer_from_an_unverified_address_stays_unverified(monkeypatch: pytest.MonkeyPatch) -> None:
    link = PeerLink(2, PeerAddress("n2", ("10.0.0.2:2380",), elsewhere="10.0.0.9:2380"))
    link.try_other_address()
    told_by: list[str] = []

    async def answer(*_: object, **__: object) -> peer_pb2.Roster:
        link.try_other_address()  # As `keep_dialing` does when it fails at this address.
        return told(removed=[1])

    monkeypatch.setattr(discovery, "ask_for_roster", answer)
    own = peer_pb2.Roster(cluster_id=CLUSTER, index=1)
    await discovery.Discovery(
        node_id=1,
        own=lambda: own,
        links=lambda: [link],
        on_removed=told_by.append,
        on_newer=lambda: None,
        on_call=lambda: None,
        on_answer=lambda _: None,
        histories=OneHistory(),
        lead=None,
    ).ask(link)

    assert not told_by


async def test_a_node_that_cannot_reach_the_leader_uses_a_newer_table_despite_a_majority() -> None:
    """Another follower can connect to this node, but only the leader sends log entries."""
    leader, follower = (PeerLink(node, PeerAddress(f"n{node}", (f"10.0.0.{node}:2380",))) for node in (2, 3))
    follower.attach(cast(PeerStream, SimpleNamespace(has_room=True, send=lambda _: None)))
    table = store_pb2.MemberTable(members=[rpc_pb2.Member(ID=2, peerURLs=["http://10.0.0.9:2380"])])
    own = peer_pb2.Roster(cluster_id=CLUSTER, index=1)
    found = discovery.Discovery(
        node_id=1,
        own=lambda: own,
        links=lambda: [leader, follower],
        on_removed=lambda _: None,
        on_newer=lambda: None,
        on_call=lambda: None,
        on_answer=lambda _: None,
        histories=OneHistory(),
        lead=None,
    )

    found._note_unverified(peer_pb2.Roster(cluster_id=CLUSTER, index=9, table=table))

    assert [member.peerURLs[0] for member in found.unverified_members().values()] == ["http://10.0.0.9:2380"]
