"""Reports of used login tokens."""

from __future__ import annotations

import asyncio

import pytest

from raftkv.errors import NO_LEADER, Unavailable
from raftkv.pb import store_pb2
from raftkv.server.background.tokens import report_used_tokens
from raftkv.state.auth import Caller
from tests.support import eventually


class Node:
    """A node that has no leader at first."""

    def __init__(self) -> None:
        self.calls = 0
        self.told: list[bytes] = []

    async def submit(self, commands: bytes, _count: int, *, caller: Caller, timeout_s: float) -> None:
        assert caller.is_node
        assert timeout_s > 0
        self.calls += 1
        if self.calls == 1:
            raise Unavailable(NO_LEADER)
        self.told += store_pb2.BatchRequest.FromString(commands).commands[0].tokens_used.digests


async def test_the_use_of_a_token_is_reported_again_if_there_was_no_leader() -> None:
    """Otherwise the token would expire too early."""
    node, used = Node(), [[b"token"]]

    telling = asyncio.create_task(
        report_used_tokens(node, lambda: used.pop() if used else [], every_ms=lambda: 10)  # type: ignore[arg-type]
    )

    await eventually(lambda: node.told == [b"token"])
    telling.cancel()


async def test_a_member_with_a_long_ttl_reports_the_short_tokens_of_others_in_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("raftkv.server.background.tokens.POLL_INTERVAL_S", 0.01)
    node, intervals_ms = Node(), iter([3_600_000])

    telling = asyncio.create_task(report_used_tokens(node, lambda: [b"token"], every_ms=lambda: next(intervals_ms, 10)))

    await eventually(lambda: node.told)
    telling.cancel()
