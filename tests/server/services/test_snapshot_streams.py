"""The limit of simultaneous copies of the state for snapshots."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.errors import TIMED_OUT, DeadlineExceeded, DiskFullError, FailedPrecondition, ResourceExhausted, Unavailable
from raftkv.pb import rpc_pb2
from raftkv.server.services import snapshots
from raftkv.server.services.snapshots import STREAMS_MAX, SnapshotStreams
from raftkv.state.auth import ANONYMOUS
from raftkv.state.machine.restoring import snapshot_status
from tests.node.support import commands, member
from tests.state.machine.support import put
from tests.support import WAIT_S, eventually


class Node:
    """Its state is copied when the test allows it."""

    bytes_in_use = 0
    flight = SimpleNamespace(backed_up=lambda _size: None)

    def __init__(self) -> None:
        self.may_copy = threading.Event()
        self.copies = 0

    async def read(self, _look: Any, *, timeout_s: float) -> None:
        assert timeout_s > 0

    async def read_local(self, _look: Any, *, timeout_s: float) -> Any:
        assert timeout_s > 0
        return self.copy, self.bytes_in_use

    def copy(self, path: Path) -> None:
        self.copies += 1
        assert self.may_copy.wait(WAIT_S)
        path.write_bytes(b"state")


@asynccontextmanager
async def node() -> AsyncIterator[Node]:
    made = Node()
    try:
        yield made
    finally:
        made.may_copy.set()


async def is_served(streams: SnapshotStreams, **fields: bool) -> bool:
    """Whether the snapshot was served, and not refused because there are too many."""
    try:
        async with aclosing(streams.snapshot(rpc_pb2.SnapshotRequest(**fields))) as pieces:
            return b"".join([piece.blob async for piece in pieces]).startswith(b"state")
    except ResourceExhausted:
        return False


async def test_an_abandoned_snapshot_counts_until_its_copy_has_ended(tmp_path: Path) -> None:
    async with node() as one:
        streams = SnapshotStreams(one, tmp_path)
        given_up = [asyncio.create_task(is_served(streams)) for _ in range(STREAMS_MAX)]
        await eventually(lambda: one.copies == STREAMS_MAX)
        for client in given_up:
            client.cancel()
        await asyncio.wait(given_up)

        assert not await is_served(streams)

        one.may_copy.set()
        async with asyncio.timeout(WAIT_S):
            while not await is_served(streams):  # noqa: ASYNC110 - its place is free at some time
                await asyncio.sleep(0.01)


async def test_a_snapshot_is_served_without_disk_space_for_a_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "free_bytes", lambda _: 0)
    async with member(tmp_path) as one:
        one.campaign()
        await one.leads()
        await one.node.submit(commands(put(b"k", os.urandom(2_000_000))), 1, caller=ANONYMOUS, timeout_s=WAIT_S)
        streams = SnapshotStreams(one.node, tmp_path)

        async with aclosing(streams.snapshot(rpc_pb2.SnapshotRequest())) as pieces:
            saved = [piece async for piece in pieces]

        assert not list(tmp_path.glob("*.snapshot"))
    (tmp_path / "saved.db").write_bytes(b"".join(piece.blob for piece in saved))
    assert snapshot_status(tmp_path / "saved.db").summary.revision == 2
    assert [piece.remaining_bytes for piece in saved] == sorted(
        (piece.remaining_bytes for piece in saved), reverse=True
    )


async def test_a_snapshot_copy_that_fills_the_disk_is_refused_with_both_sizes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with node() as one:

        def fail(_: Path) -> None:
            monkeypatch.setattr(snapshots, "free_bytes", lambda _: 104_000_000)
            raise DiskFullError("no space")

        one.bytes_in_use = 812_000_000
        monkeypatch.setattr(one, "copy", fail)

        with pytest.raises(ResourceExhausted, match=r"a copy of its state: it has 812\.0 MB, and 104\.0 MB are free"):
            await anext(SnapshotStreams(one, tmp_path).snapshot(rpc_pb2.SnapshotRequest()))


@asynccontextmanager
async def member_far_behind(leader: int) -> AsyncIterator[Any]:
    """A member that knows this leader, and cannot apply the latest writes in time."""

    async def read(_look: Any, *, timeout_s: float) -> None:
        raise DeadlineExceeded(TIMED_OUT)

    async with node() as one:
        one.may_copy.set()
        one.read, one.raft = read, SimpleNamespace(leader=leader)
        yield one


async def test_a_member_that_is_far_behind_sends_no_snapshot(tmp_path: Path) -> None:
    """A new member has no data at first, so its snapshot would be intact, but empty."""
    async with member_far_behind(leader=2) as one:
        with pytest.raises(Unavailable, match="has not applied the latest writes"):
            await anext(SnapshotStreams(one, tmp_path).snapshot(rpc_pb2.SnapshotRequest()))


async def test_a_member_without_a_leader_sends_a_snapshot_only_if_it_may_be_stale(tmp_path: Path) -> None:
    async with member_far_behind(leader=0) as one:
        streams = SnapshotStreams(one, tmp_path)

        with pytest.raises(FailedPrecondition, match="has no quorum"):
            await is_served(streams)
        assert await is_served(streams, allowStale=True)
