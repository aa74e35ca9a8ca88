"""Adds the rights that a request needs to its `PermissionDenied`. Pure.

Servers send only etcd's "permission denied", and do not say which key of a transaction they have refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, Literal, NamedTuple

from raftkv.client.operation import Operation
from raftkv.client.transport.access import Access
from raftkv.errors import PERMISSION_DENIED, RequestError
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.key_ranges import WHOLE_END, prefix_end

ENDS_SHOWN: Final = 2
"""Of many keys, this many of the lowest and the highest are named. Any key outside the user's prefix shows at an end."""
KEY_BYTES_SHOWN: Final = 200

# raftkv's own requests for locks and job queues, by the name of their `Kind`. Each acts on the keys of one prefix.
_QUEUE_REQUESTS: Final[dict[str, Any]] = {
    "lock": store_pb2.LockRequest,
    "claim": store_pb2.ClaimRequest,
    "wait_for_jobs": store_pb2.WaitForJobsRequest,
    "wait_for_turn": store_pb2.WaitForTurnRequest,
}
_OTHER_RIGHTS: Final = {
    **dict.fromkeys(("lease_revoke", "lease_keep_alive"), "write access to all keys of the lease"),
    "lease_time_to_live": "read access to all keys of the lease",
    "lease_leases": "read access to the keys of all leases",
}


class Right(NamedTuple):
    """Access to the keys in `[key, end)`, or to one key if `end` is empty."""

    kind: Literal["read", "write"]
    key: bytes
    end: bytes = b""


def name_rights_of(operation: Operation[Any], error: RequestError, access: Access) -> None:
    """If `error` says that an operation is not permitted, add what the operation needs to its text."""
    if error.message != PERMISSION_DENIED:
        return
    name = operation.kind.name
    needs = _needs(_rights_of(name, operation.request), access) or _OTHER_RIGHTS.get(name, "the role root")
    if name == "put" and rpc_pb2.PutRequest.FromString(operation.request).lease:
        needs += ", and to the other keys of its lease"
    _add(error, needs)


def name_right(right: Right, error: RequestError, access: Access) -> None:
    """Like `name_rights_of`, for a request that is no operation."""
    if error.message == PERMISSION_DENIED:
        _add(error, _needs([right], access))


def _needs(rights: Iterable[Right], access: Access) -> str:
    ranges: dict[str, set[tuple[bytes, bytes]]] = {"read": set(), "write": set()}
    for right in rights:
        ranges[right.kind].add((right.key, right.end))
    both = ranges["read"] & ranges["write"]
    groups = {"read and write": both, "write": ranges["write"] - both, "read": ranges["read"] - both}
    needs = [f"{kind} access to {_listed(sorted(group), access)}" for kind, group in groups.items() if group]
    return ", and ".join(needs)


def prefix_text(prefix: bytes, access: Access) -> str:
    """Name a prefix as an operator must grant it: with the client's namespace."""
    stored = access.stored_key(prefix)
    return f"the prefix {_quoted(stored)}" if stored else "all keys"


def _add(error: RequestError, needs: str) -> None:
    error.args = (f"{error.message}; the request needs {needs}",)  # Programs compare `message`, which stays etcd's.


def _rights_of(name: str, request: bytes) -> Iterator[Right]:
    """Yield the rights for an encoded request, given the name of its `Kind`."""
    match name:
        case "range" | "long_range":
            yield from _of_operation(rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest.FromString(request)))
        case "put":
            yield from _of_operation(rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest.FromString(request)))
        case "delete_range":
            deletion = rpc_pb2.DeleteRangeRequest.FromString(request)
            yield from _of_operation(rpc_pb2.RequestOp(request_delete_range=deletion))
        case "txn":
            yield from _of_operation(rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest.FromString(request)))
        case "increment":
            yield from _of_write(store_pb2.IncrementRequest.FromString(request).key, b"", also_reads=True)
        case _ if name in _QUEUE_REQUESTS:
            prefix = _QUEUE_REQUESTS[name].FromString(request).prefix
            yield from _of_write(prefix, prefix_end(prefix), also_reads=True)


def _of_operation(operation: rpc_pb2.RequestOp) -> Iterator[Right]:
    match operation.WhichOneof("request"):
        case "request_range":
            yield Right("read", operation.request_range.key, operation.request_range.range_end)
        case "request_put":
            yield from _of_write(operation.request_put.key, b"", also_reads=operation.request_put.prev_kv)
        case "request_delete_range":
            deletion = operation.request_delete_range
            yield from _of_write(deletion.key, deletion.range_end, also_reads=deletion.prev_kv)
        case "request_txn":
            txn = operation.request_txn
            yield from (Right("read", condition.key, condition.range_end) for condition in txn.compare)
            for inner in (*txn.success, *txn.failure):
                yield from _of_operation(inner)


def _of_write(key: bytes, end: bytes, *, also_reads: bool) -> Iterator[Right]:
    yield Right("write", key, end)
    if also_reads:
        yield Right("read", key, end)


def _listed(ranges: list[tuple[bytes, bytes]], access: Access) -> str:
    hidden_count = len(ranges) - 2 * ENDS_SHOWN
    shown = ranges if hidden_count <= 0 else ranges[:ENDS_SHOWN] + ranges[-ENDS_SHOWN:]
    texts = [_range_text(key, end, access) for key, end in shown]
    if hidden_count > 0:
        texts.insert(ENDS_SHOWN, f"{hidden_count} more")
    return ", ".join(texts)


def _range_text(key: bytes, end: bytes, access: Access) -> str:
    start = _quoted(access.stored_key(key))
    if not end:
        return start
    if end == WHOLE_END:
        return prefix_text(b"", access) if key in (b"", b"\0") else f"the keys from {start} on"
    if key and end == prefix_end(key):
        return prefix_text(key, access)
    return f"the keys from {start} to {_quoted(access.stored_key(end))}"


def _quoted(key: bytes) -> str:
    cut = "…" if len(key) > KEY_BYTES_SHOWN else ""
    return repr(key[:KEY_BYTES_SHOWN].decode(errors="backslashreplace") + cut)
