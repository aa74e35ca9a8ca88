"""An applied change is never reported as not applied, even if a later step fails."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import Code, Outcome, RequestError
from raftkv.node.membership.members import Members
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services.cluster import ClusterService
from raftkv.server.services.kv import KvService
from raftkv.server.services.maintenance import MaintenanceService
from raftkv.state.machine import MemberTable
from tests.node.support import TIMEOUT_S, Member, member
from tests.server.gates import anonymous_context
from tests.support import eventually, moved_clock

LIMITS = WriteChecks(request_bytes_max=1 << 20, txn_ops_max=128)


def stands_still(this: Member) -> list[Any]:
    """Let the state machine apply entries and do nothing else. Returns the jobs that it was given."""
    asked: list[Any] = []
    this.applier.call = lambda job, done, **_: asked.append(job)
    return asked


@pytest.mark.long
@pytest.mark.parametrize("ends", ["the node stops", "time runs out"])
async def test_an_interrupted_physical_compaction_has_an_unknown_outcome(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ends: str
) -> None:
    """The compaction is already applied, so an error that says *not applied* would be false."""
    pass_time = moved_clock(monkeypatch)
    async with member(tmp_path) as this:
        await this.leads()
        for _ in range(3):
            await this.put(b"key")
        asked = stands_still(this)
        request = rpc_pb2.CompactionRequest(revision=3, physical=True)
        kv = KvService(this.node, LIMITS, LongReadLimit())
        compacting = asyncio.create_task(kv.compact(request, anonymous_context(TIMEOUT_S)))
        await eventually(lambda: asked or compacting.done())
        assert this.machine.compact_revision == 3

        if ends == "the node stops":
            this.node.stop()
        else:
            pass_time(TIMEOUT_S)
        with pytest.raises(RequestError) as raised:
            await compacting

        expected = Code.UNAVAILABLE if ends == "the node stops" else Code.DEADLINE_EXCEEDED
        assert (raised.value.code, raised.value.outcome) == (expected, Outcome.UNKNOWN)


class Done(Members):
    """The leader has already made every change."""

    async def change(self, change: store_pb2.MemberChange, **_: object) -> MemberTable:
        return MemberTable((rpc_pb2.Member(ID=7),))


@pytest.mark.long
async def test_a_membership_change_succeeds_although_this_node_applies_it_late(tmp_path: Path) -> None:
    async with member(tmp_path) as this:
        await this.leads()
        service = ClusterService(this.node, Done(this.node, None, set))
        stands_still(this)

        answer = await service.member_remove(rpc_pb2.MemberRemoveRequest(ID=2), anonymous_context(0.1))

        assert [one.ID for one in answer.members] == [7]


@pytest.mark.long
async def test_an_alarm_whose_response_cannot_be_built_is_not_raised(tmp_path: Path) -> None:
    async with member(tmp_path) as this:
        await this.leads()
        stands_still(this)
        request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=5, alarm=rpc_pb2.NOSPACE)

        with pytest.raises(RequestError) as raised:
            await MaintenanceService(this.node, tmp_path).alarm(request, anonymous_context(0.1))

        assert raised.value.outcome is Outcome.NOT_APPLIED
        assert not this.machine.records.alarms
