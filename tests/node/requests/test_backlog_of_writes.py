"""Which waiting writes make a node check its health and pace at each tick.

Such writes are called a *backlog*.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from raftkv.node.requests.admission import COMMANDS_MIN
from raftkv.node.requests.requests import Requests
from raftkv.node.requests.write_queue import Submission
from raftkv.node.write_throttle import WriteThrottle
from tests.node.support import Member, member
from tests.support import eventually


def with_queued_writes(this: Member, count: int) -> Requests:
    """Nothing proposes them."""
    throttle, serving = WriteThrottle(1, 0.0), this.node.serving
    requests = Requests(this.raft, throttle, serving, incarnation=1, repropose_ticks=100, wake=int, wake_now=int)
    requests.start(this.applier)
    requests.queue.add(Submission(b"commands", count, asyncio.get_running_loop().create_future()))
    return requests


@pytest.mark.parametrize(("count", "has_backlog"), [(COMMANDS_MIN, False), (COMMANDS_MIN + 1, True)])
async def test_new_writes_are_a_backlog_only_if_they_might_be_a_flood(tmp_path: Path, count, has_backlog) -> None:
    async with member(tmp_path) as only:
        requests = with_queued_writes(only, count)

        requests.tick(1)

        assert requests.has_backlog == has_backlog


async def test_a_write_is_a_backlog_from_its_second_tick_until_it_leaves_the_queue(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        requests, now = with_queued_writes(only, 1), asyncio.get_running_loop().time
        requests.tick(1)
        first_at = now()
        await eventually(lambda: now() > first_at)

        requests.tick(1)
        assert requests.has_backlog

        requests.queue.pop()
        assert not requests.has_backlog
