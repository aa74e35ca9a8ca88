"""A second process with a member's data is refused, and nothing is recorded about it.

Such a process is a *clone*. A *run* lasts from one start of a member to the next.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from raftkv.errors import PeerError
from raftkv.pb import peer_pb2
from raftkv.raft.messages import InstallSnapshot
from raftkv.raft.types import Membership, SnapshotMeta
from raftkv.transport import clones, streams
from raftkv.transport.clones import ANOTHER_RUNS
from tests.support import eventually, free_port
from tests.transport.test_transport import Peer, connected, peers

ELSEWHERE = peer_pb2.Place(peer_urls=["http://127.0.0.1:1"])


@pytest.fixture(autouse=True)
def quick_redials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams, "REFUSED_REDIAL_S", 0.05)


@asynccontextmanager
async def second_run(of: Peer, to: Peer, place: peer_pb2.Place, run_id: int = 10) -> AsyncIterator[Peer]:
    """Another process of a member, at a new port."""
    peer = Peer(of.node, free_port(), of.directory, run_id=run_id, place=place)
    await peer.transport.listen([peer.url])
    peer.transport.set_peers([to.member()])
    try:
        yield peer
    finally:
        await peer.transport.close()


async def refused(clone: Peer, reason: str = ANOTHER_RUNS) -> None:
    await eventually(lambda: reason in str(clone.transport.links()))


def runs_met(peer: Peer) -> set[int]:
    return {run_id for *_, run_id in peer.met}


@pytest.mark.parametrize("kind", ["elsewhere", "same address"])
async def test_a_clone_is_refused_while_its_member_runs_and_afterwards(tmp_path: Path, kind: str) -> None:
    place_of = {"elsewhere": ELSEWHERE}
    snapshot = InstallSnapshot(sender=1, receiver=2, term=1, snapshot=SnapshotMeta(1, 1, Membership(frozenset({1}))))
    (tmp_path / "state").write_bytes(b"state")
    async with peers(tmp_path) as (one, two):
        await connected(one, two)
        async with second_run(one, two, place_of.get(kind, peer_pb2.Place(peer_urls=[one.url]))) as clone:
            await refused(clone)
            assert not one.lost

            await one.transport.close()
            await eventually(lambda: two.lost)
            with pytest.raises(PeerError, match=ANOTHER_RUNS):
                await clone.transport.send_snapshot(snapshot, tmp_path / "state")

    assert runs_met(two) == {one.run_id}
    assert not clone.disowned


@pytest.mark.long
async def test_a_clone_with_the_memory_of_its_member_does_not_replace_its_stream(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)
        two.histories.recorded.add(one.run_id)

        async with second_run(one, two, ELSEWHERE, one.run_id) as clone:
            await refused(clone)


async def test_a_run_at_another_address_counts_at_once_if_the_member_was_moved_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clones, "MOVED_AFTER_S", 3600)
    async with peers(tmp_path) as (one, two):
        await connected(one, two)
        await one.transport.close()
        await eventually(lambda: two.lost)
        async with second_run(one, two, ELSEWHERE) as moved:
            await refused(moved, "raftkv member update n1")
            assert runs_met(two) == {one.run_id}

            two.transport.set_peers([moved.member()])

            await connected(moved, two)


async def test_a_clone_that_opens_no_stream_is_told_what_it_is(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await connected(one, two)

        async with second_run(two, one, ELSEWHERE) as clone:
            await eventually(lambda: clone.histories.cloned_for == {"n1"})

        assert not two.histories.cloned_for


async def test_a_member_that_cannot_be_called_back_connects(tmp_path: Path) -> None:
    async with peers(tmp_path) as (one, two):
        await one.transport.close()

        async with second_run(one, two, peer_pb2.Place(peer_urls=[one.url])) as again:
            await connected(again, two)
