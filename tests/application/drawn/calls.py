"""Sends drawn requests: in the batches of each user's client, and as unary calls on a connection that all share."""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress
from functools import partial

from google.protobuf.message import Message

from raftkv import InvalidArgument, Outcome, RequestError
from raftkv.client import operation
from raftkv.client.operation import Kind, Operation
from raftkv.client.scheduling.job_orders import CLAIM
from raftkv.client.transport.interface import GrpcChannel
from raftkv.errors import AUTH_REVISION_OLD
from raftkv.pb import paths, store_pb2
from raftkv.pb import rpc_pb2 as rpc
from tests.application.context import OUTAGES, Step, is_of_fault, together, unary
from tests.application.drawn import rules
from tests.application.drawn.area import Area, as_request_errors, usable
from tests.application.drawn.model import LEASE_TTL_S
from tests.application.drawn.requests import FILTERS, Draw
from tests.application.drawn.users import User
from tests.application.drawn.verdict import RESPONSE_RULE, Call, check_calls
from tests.application.history import require

KINDS = {
    rpc.RangeRequest: operation.RANGE,
    rpc.PutRequest: operation.PUT,
    rpc.DeleteRangeRequest: operation.DELETE,
    rpc.TxnRequest: operation.TXN,
    rpc.LeaseRevokeRequest: unary(paths.LEASE_REVOKE),
    rpc.LeaseTimeToLiveRequest: unary(paths.LEASE_TIME_TO_LIVE),
    store_pb2.IncrementRequest: operation.INCREMENT,
    store_pb2.LockRequest: operation.LOCK,
    store_pb2.ClaimRequest: CLAIM,
}
NOT_STREAMED = ("sort_order", "sort_target", *FILTERS)
BURSTS = 3
BURST_SIZES = (1, 4, 8, 16)


def requests(area: Area) -> list[Step]:
    run, rng = area.run, area.run.rng
    calls: list[Call] = []

    async def send(channel: GrpcChannel | None) -> None:
        while True:
            user = rng.choice(area.users)
            request = Draw(area).request(user.versions[-1])
            kind = KINDS[type(request)]
            if channel and kind is operation.RANGE and not any(getattr(request, name) for name in NOT_STREAMED):
                kind = rng.choice((kind, kind, operation.LONG_RANGE))
            if channel and kind.path:
                return await _record(area, calls, user, request, _ask(area, channel, user, kind, request))
            if not channel and kind.is_batched:
                batched = Operation(kind, request.SerializeToString(), lambda response: response)
                return await _record(area, calls, user, request, user.kv._sender.send(batched, None))

    async def send_bursts(channel: GrpcChannel | None = None) -> None:
        for _ in range(BURSTS):
            await together(send(channel) for _ in range(rng.choice(BURST_SIZES)))

    async def send_and_reread(channel: GrpcChannel) -> None:
        await send_bursts(channel)
        root = area.users[0]
        for request in Draw(area).rereads():
            await _record(area, calls, root, request, _ask(area, channel, root, operation.RANGE, request))

    async def send_unary() -> None:
        await area.on_connection(send_and_reread)

    async def administer() -> None:
        with suppress(*OUTAGES):
            await area.grant_leases()
            if (user := rng.choice(area.users)).roles:
                await area.change_rights(user)

    run.checks.append(partial(check_calls, area, calls))
    return [send_bursts, send_unary, administer]


async def _ask(area: Area, channel: GrpcChannel, user: User, kind: Kind, request: Message) -> Message:
    raw, timeout_s = request.SerializeToString(), area.run.setting.timeout_s
    try:
        with as_request_errors():
            raw = await usable(channel).ask(kind.path, raw, timeout_s, metadata=user.metadata, is_stream=kind.is_stream)
    except InvalidArgument as error:
        if kind.otherwise and error.message == AUTH_REVISION_OLD:  # Any change of rights ends a streamed range.
            return await _ask(area, channel, user, kind.otherwise, request)
        raise
    response = kind.parse(raw)
    header = response.header
    require(header.cluster_id and header.member_id and header.raft_term, RESPONSE_RULE, kind.path, header)
    return response


async def _record(area: Area, calls: list[Call], user: User, request: Message, sending: Awaitable[Message]) -> None:
    """Await a call, and add it to `calls`. Raises only the errors that faults cause."""
    run, lease, ends_lease = area.run, rules.lease_of(request), rules.ends_lease(request)
    floor, settled, compacted = area.floor, user.settled, run.surely_compacted
    if rules.may_be_stale(request):
        floor, settled, compacted = run.history.first, 0, 0
    call, had_lease = Call(request, floor), lease not in area.ended
    calls.append(call)
    if ends_lease:
        area.ending.append(lease)
    try:
        call.result = _comparable(await sending)
        area.seen = max(area.seen, call.revision)
        if ends_lease:
            area.ended.add(lease)
    except RequestError as error:
        call.is_in_doubt = error.outcome is Outcome.UNKNOWN
        if ends_lease and not call.is_in_doubt:
            area.ending.remove(lease)
        if is_of_fault(error):
            raise
        call.result = error.code, error.message
    finally:
        call.rights = user.versions if call.is_in_doubt else user.versions[settled:]
        call.compactions = compacted, run.compacted
        call.lease_states = had_lease, lease not in area.ending
        call.next_call = len(calls)


def _comparable(response: Message) -> Message:
    """Remove what depends on the member or on the time."""
    if hasattr(response, "header"):
        response.header.CopyFrom(rpc.ResponseHeader(revision=response.header.revision))
    if isinstance(response, store_pb2.LockResponse):
        response.ClearField("key_count")
        response.ClearField("is_behind_writer")
    if isinstance(response, rpc.LeaseTimeToLiveResponse) and 0.9 * LEASE_TTL_S < response.TTL < LEASE_TTL_S:
        response.TTL = LEASE_TTL_S
    return response
