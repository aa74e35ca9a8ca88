"""When a member without a leader sends away the client of a waiting renewal."""

from __future__ import annotations

import asyncio
import math
from types import SimpleNamespace

import pytest

from raftkv.raft import RoleName
from raftkv.raft.types import NO_NODE
from raftkv.server.services import renewals
from raftkv.state.auth import ANONYMOUS


@pytest.mark.parametrize(
    ("role", "is_cut_off", "leaves"),
    [(RoleName.FOLLOWER, False, True), (RoleName.FOLLOWER, True, False), (RoleName.PRE_CANDIDATE, False, False)],
    ids=["missed election", "no quorum", "slow election"],
)
async def test_a_renewal_leaves_only_a_member_that_has_missed_an_election(monkeypatch, role, is_cut_off, leaves):
    timers, late = [], []
    node = SimpleNamespace(
        raft=SimpleNamespace(leader=NO_NODE, role=role, is_cut_off=is_cut_off),
        load=SimpleNamespace(waits=SimpleNamespace(tolerated_wait_s=math.inf)),
        leader_changes=1,
        submit_then=lambda *_, **__: None,
    )

    def is_late_after(seconds):
        for _ in range(round(seconds / renewals.POLL_INTERVAL_S)):
            look, *arguments = timers.pop()
            look(*arguments)
        return bool(late)

    with monkeypatch.context() as patch:
        patch.setattr(asyncio.get_running_loop(), "call_later", lambda _, *call: timers.append(call))
        renewals.Renewals(node, timeout_s=10.0, on_late=lambda: late.append(True)).renew(1, ANONYMOUS)
        await asyncio.sleep(0)

        assert not is_late_after(2)
        assert is_late_after(1) == leaves
