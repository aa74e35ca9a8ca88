"""Commands that do the work of several requests of etcd's API. Watches and the history show ordinary puts and deletions."""

from __future__ import annotations

import re
from typing import Final

from raftkv.errors import Outcome, RequestError
from raftkv.pb import mvcc_pb2, rpc_pb2, store_pb2
from raftkv.state.lease import commands as lease_commands
from raftkv.state.mvcc import commands
from raftkv.state.mvcc.responses import LargeResponse
from raftkv.state.mvcc.steps import Steps
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.work_limit import Allowance

_NUMBER: Final = re.compile(rb"-?[0-9]{1,20}")
"""`int` accepts more, but its limits depend on the interpreter, and all members must agree."""
VALUE_BYTES_MAX: Final = 256
"""A larger value is not a counter. This bounds the work of an increment, and the response that its session stores."""
_OTHER_FIELDS_BYTES_MAX: Final = 64


def increment(store: Store, request: store_pb2.IncrementRequest) -> store_pb2.IncrementResponse:
    """Add to the number in a value.

    Raises:
        NotFound, InvalidArgument: see `commands.put`.
    """
    response = store_pb2.IncrementResponse()
    packed = store.latest(request.key)
    if packed is not None:
        stored = store.value(packed)
        is_large = len(stored) > len(request.key) + VALUE_BYTES_MAX + _OTHER_FIELDS_BYTES_MAX
        old = mvcc_pb2.KeyValue.FromString(b"" if is_large else stored)
    elif request.creates:
        old = mvcc_pb2.KeyValue(value=request.head_min + b"0" + request.tail, lease=request.lease_if_new)
    else:
        response.result = response.MISSING
        return response
    number = _number_in(old.value, request)
    if number is None:
        response.result = response.OTHER_VALUE
    elif not _is_allowed(number + request.by, request):
        response.result = response.OUT_OF_BOUNDS
    else:
        value = b"%b%d%b" % (old.value[: len(request.head_min)], number + request.by, request.tail)
        put = rpc_pb2.PutRequest(key=request.key, value=value, lease=request.lease or old.lease)
        commands.put(store, put, wanted=False)
        response.value, response.version = value, old.version + 1
    return response


def _number_in(value: bytes, request: store_pb2.IncrementRequest) -> int | None:
    start, end = len(request.head_min), len(value) - len(request.tail)
    is_framed = request.head_min <= value[:start] <= request.head_max and value.endswith(request.tail)
    found = _NUMBER.fullmatch(value, start, end) if is_framed and len(value) <= VALUE_BYTES_MAX else None
    return None if found is None else int(found[0])


def _is_allowed(number: int, request: store_pb2.IncrementRequest) -> bool:
    is_too_low = request.HasField("least") and number < request.least
    return not is_too_low and not (request.HasField("most") and number > request.most)


def lease_txn_in_steps(
    store: Store, request: store_pb2.LeaseTxnRequest, *, work: Allowance, answers: Allowance
) -> Steps[store_pb2.LeaseTxnResponse]:
    """Grant a lease unless it exists, apply a txn, and revoke the lease, as far as the request asks for this.

    Raises:
        RequestError: see `commands.txn_in_steps`. A txn that was not applied leaves no new lease behind.
    """
    is_new = request.grant_ttl > 0 and not store.leases.exists(request.lease)
    if is_new:
        lease_commands.grant(store, rpc_pb2.LeaseGrantRequest(ID=request.lease, TTL=request.grant_ttl))
    revocation = rpc_pb2.LeaseRevokeRequest(ID=request.lease)
    try:
        done = yield from commands.txn_in_steps(store, request.txn, wanted=True, work=work, answers=answers)
    except RequestError as error:
        if is_new and error.outcome is Outcome.NOT_APPLIED:
            lease_commands.revoke(store, revocation)
        raise
    if isinstance(done, LargeResponse):
        done = rpc_pb2.TxnResponse.FromString(b"".join(done.parts))
    lease = store.leases.get(request.lease)
    if request.revokes and lease is not None:
        lease_commands.revoke(store, revocation)
    return store_pb2.LeaseTxnResponse(txn=done, ttl=0 if lease is None else lease.ttl_s)
