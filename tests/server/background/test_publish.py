"""Which client URLs a node publishes in the member table after its start.

The members run in this process. While `is_held` is set, a member's log or applier (its state machine) is paused.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.config import ServerConfig
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server.background.publish import publish, with_current_host
from raftkv.state.auth import THE_NODE
from tests.node.support import TIMEOUT_S, cluster, commands, run_pending_callbacks

OLD, NEW = ("http://10.0.0.1:2379",), ("http://10.0.0.2:2379",)


class Restarted:
    """A fake node that crashed before it stored its last change of the member table. It has the change again after a
    quorum was asked.
    """

    raft = SimpleNamespace(node_id=1)

    def __init__(self, stored: tuple[str, ...], last: tuple[str, ...]) -> None:
        self.members = [rpc_pb2.Member(ID=1, name="n1", clientURLs=stored)]
        self.published: list[tuple[str, ...]] = []
        self.reads = 0
        self._last = last

    async def wait_for_leader(self) -> None:
        pass

    async def read(self, job: Callable[[Any], Any], *, timeout_s: float) -> Any:
        assert timeout_s > 0
        self.reads += 1
        self.members = [rpc_pb2.Member(ID=1, name="n1", clientURLs=self._last)]
        return job(self)

    async def submit(self, commands: bytes, _count: int, **_: Any) -> None:
        (command,) = store_pb2.BatchRequest.FromString(commands).commands
        self.published.append(tuple(command.publish.clientURLs))


@pytest.mark.parametrize(("last", "published"), [(NEW, [OLD]), (OLD, [])], ids=["changed", "unchanged"])
async def test_a_node_that_crashed_after_it_had_published_other_urls_publishes_its_own(
    last: tuple[str, ...], published: list[tuple[str, ...]]
) -> None:
    node: Any = Restarted(stored=OLD, last=last)

    await publish(node, name="n1", client_urls=lambda _: OLD, unreachable=dict)

    assert node.published == published


async def test_a_member_that_was_moved_while_it_was_down_publishes_its_new_host(tmp_path: Path) -> None:
    """It listens on all addresses. `--initial-cluster`, and the member table that it has stored, have its former
    address.
    """
    former, current = "http://10.0.0.1:2380", "http://10.0.0.2:2380"
    config = ServerConfig(
        name="n1",
        initial_cluster={"n1": (former,)},
        listen_client_urls=("http://0.0.0.0:2379",),
        listen_peer_urls=("http://0.0.0.0:2380",),
        reachable_host="10.0.0.1",
    )
    async with cluster(tmp_path) as members:
        late, change = members[1], rpc_pb2.MemberUpdateRequest(ID=1, peerURLs=[current])
        late.applier.is_held = True
        update = commands(store_pb2.Command(member_update=change))
        await members[2].node.submit(update, 1, caller=THE_NODE, timeout_s=TIMEOUT_S)

        def client_urls(member: rpc_pb2.Member) -> tuple[str, ...]:
            return with_current_host(config, member).client_urls

        publishing = asyncio.create_task(publish(late.node, name="n1", client_urls=client_urls, unreachable=dict))
        await run_pending_callbacks()
        late.applier.release()
        await publishing

        (member, *_) = await members[2].node.read(lambda machine: machine.members, timeout_s=TIMEOUT_S)
    assert list(member.clientURLs) == ["http://10.0.0.2:2379"]


async def test_a_new_member_publishes_its_urls_before_it_has_caught_up() -> None:
    """It might have to receive a large snapshot first."""
    node: Any = Restarted(stored=(), last=())
    node.members = [rpc_pb2.Member(ID=1)]

    await publish(node, name="n1", client_urls=lambda _: OLD, unreachable=dict)

    assert (node.published, node.reads) == ([OLD], 0)
