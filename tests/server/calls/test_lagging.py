"""A member that has not applied the latest changes yet answers like the others.

The members run in this process. While `is_held` is set, a member's log or applier (its state machine) is paused.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.config import ServerConfig
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server.auth.authentication import Authenticator
from raftkv.server.background.outvoted import leave_when_outvoted
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services.auth import AuthService
from raftkv.server.services.batches import StoreService
from raftkv.server.services.kv import KvService
from raftkv.server.services.lease import LeaseService
from raftkv.server.services.maintenance import MaintenanceService
from raftkv.server.services.snapshots import SnapshotStreams
from raftkv.state.auth import THE_NODE
from raftkv.state.machine.restoring import snapshot_status
from tests.node.support import TIMEOUT_S, Member, cluster, commands, run_pending_callbacks
from tests.server.gates import anonymous_context
from tests.state.auth.support import changes_enabling_auth
from tests.support import eventually

SNAPSHOT = rpc_pb2.SnapshotRequest()


@pytest.fixture
async def members(tmp_path: Path) -> AsyncIterator[dict[int, Member]]:
    async with cluster(tmp_path) as members:
        yield members


async def answer_of(this: Member, call: Any) -> Any:
    """The answer to a call of a member that applies its missing entries only after the call has arrived."""
    waiting = asyncio.create_task(call)
    await run_pending_callbacks()
    this.applier.release()
    return await waiting


async def write(this: Member, call: str) -> Any:
    """Call a method that an alarm blocks."""
    limits = WriteChecks(request_bytes_max=1 << 20, txn_ops_max=128, alarms=lambda: this.machine.records.alarms)
    put = rpc_pb2.PutRequest(key=b"key")
    if call == "lease":
        lease = LeaseService(this.node, limits, min_ttl_s=1, timeout_s=TIMEOUT_S)
        return await lease.grant(rpc_pb2.LeaseGrantRequest(TTL=60), anonymous_context(TIMEOUT_S))
    if call == "batch":
        store = StoreService(this.node, limits, LongReadLimit())
        batch = store_pb2.BatchRequest(commands=[store_pb2.Command(put=put)])
        answer = store_pb2.BatchResponse.FromString(
            b"".join(await store.batch(batch.SerializeToString(), anonymous_context(TIMEOUT_S)))
        )
        assert not answer.answers[0].HasField("failure"), answer
        return answer
    kv = KvService(this.node, limits, LongReadLimit())
    if call == "put":
        return await kv.put(put, anonymous_context(TIMEOUT_S))
    return await kv.txn(rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put)]), anonymous_context(TIMEOUT_S))


@pytest.mark.parametrize("call", ["put", "txn", "batch", "lease"])
async def test_a_write_succeeds_at_every_member_after_an_alarm_has_ended(
    members: dict[int, Member], tmp_path: Path, call: str
) -> None:
    first, late = (MaintenanceService(members[number].node, tmp_path) for number in (1, 2))
    alarm: dict[str, Any] = {"memberID": 5, "alarm": rpc_pb2.NOSPACE}
    await late.alarm(rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, **alarm), anonymous_context(TIMEOUT_S))
    members[2].applier.is_held = True
    await first.alarm(
        rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, **alarm), anonymous_context(TIMEOUT_S)
    )

    assert await answer_of(members[2], write(members[2], call))


@pytest.mark.long
async def test_a_snapshot_of_any_member_contains_every_acknowledged_write(
    members: dict[int, Member], tmp_path: Path
) -> None:
    members[2].applier.is_held = True
    await members[1].put(b"key")

    async def save() -> None:
        pieces = [piece.blob async for piece in SnapshotStreams(members[2].node, tmp_path).snapshot(SNAPSHOT)]
        (tmp_path / "saved.db").write_bytes(b"".join(pieces))

    await answer_of(members[2], save())

    assert snapshot_status(tmp_path / "saved.db").summary.keys == 1


async def test_a_member_does_not_leave_because_of_an_alarm_that_has_ended(members: dict[int, Member]) -> None:
    late = members[2]

    async def alarm(this: Member, action: int) -> None:
        request = rpc_pb2.AlarmRequest(action=action, memberID=2, alarm=rpc_pb2.CORRUPT)  # type: ignore[arg-type]
        change = store_pb2.Command(alarm=store_pb2.AlarmChange(request=request, by_itself=True))
        await this.node.submit(commands(change), 1, caller=THE_NODE, timeout_s=TIMEOUT_S)

    await alarm(late, rpc_pb2.AlarmRequest.ACTIVATE)
    late.applier.is_held = True
    await alarm(members[1], rpc_pb2.AlarmRequest.DEACTIVATE)

    leaving = asyncio.create_task(leave_when_outvoted(late.node, lambda: late.machine.records.alarms, lambda: {1, 3}))
    await run_pending_callbacks()
    late.applier.release()
    await eventually(lambda: not late.machine.records.alarms)
    await run_pending_callbacks()

    assert not leaving.done()
    leaving.cancel()


async def test_every_member_reports_that_authentication_was_enabled(members: dict[int, Member]) -> None:
    late = members[2]
    authenticator = Authenticator(
        late.node, users=lambda: late.machine.records.users, tokens=lambda: late.machine.records.tokens
    )
    late.applier.is_held = True
    changes = [store_pb2.Command(auth=change) for change in changes_enabling_auth()]
    await members[1].node.submit(commands(*changes), len(changes), caller=THE_NODE, timeout_s=TIMEOUT_S)

    service = AuthService(late.node, authenticator, None, ServerConfig())  # type: ignore[arg-type]
    status = await answer_of(late, service.status(rpc_pb2.AuthStatusRequest(), anonymous_context(TIMEOUT_S)))

    assert status.enabled
