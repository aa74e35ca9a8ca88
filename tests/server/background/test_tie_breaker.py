"""A member tries a new tie-breaker record for another member, and creates the first one.

docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import store_pb2
from raftkv.raft import RoleName
from raftkv.server.background.tie_breaker import TieBreakerKeeper
from raftkv.state.machine import MemberTable
from tests.support import WAIT_S


@pytest.mark.long
async def test_a_member_reports_a_tie_breaker_that_does_not_respond() -> None:
    """The caller would otherwise treat it as a member that does not run."""
    keeper = TieBreakerKeeper(cluster_id=7, table=lambda: MemberTable(()), is_ready=lambda: True)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        named = store_pb2.TieBreaker(address=f"http://127.0.0.1:{silent.getsockname()[1]}", id=1)
        call: Any = SimpleNamespace(deadline=asyncio.get_running_loop().time() + 0.5)

        trial = await keeper.try_record(named, call)

        assert "no answer in time" in trial.trouble
        await keeper.close()


class NewLeader:
    """A fake node that has not applied the latest member table before a quorum is asked."""

    def __init__(self, latest: MemberTable) -> None:
        self.raft = SimpleNamespace(role=RoleName.LEADER, term=2)
        self.stopped = asyncio.get_running_loop().create_future()
        self.records = SimpleNamespace(table=MemberTable(()))
        self._latest = latest

    async def read(self, job: Callable[[Any], Any], *, timeout_s: float) -> Any:
        assert timeout_s > 0
        self.records.table = self._latest
        return job(self)


@pytest.mark.long
async def test_a_new_leader_does_not_replace_a_tie_breaker_that_it_has_not_applied_yet(tmp_path: Path) -> None:
    chosen = store_pb2.TieBreaker(address="file:///elsewhere", id=9)
    node: Any = NewLeader(MemberTable((), tie_breaker=chosen))
    keeper = TieBreakerKeeper(
        cluster_id=7, table=lambda: node.records.table, is_ready=lambda: True, wanted=f"file://{tmp_path}"
    )
    members: Any = None  # A change would fail.

    async with asyncio.timeout(WAIT_S):
        await keeper.run(node, members)

    assert list(tmp_path.iterdir()) == []
