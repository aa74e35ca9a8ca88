"""The part of the model that needs no stored keys: which requests are valid, and which rights they need."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import permutations

from google.protobuf.message import Message

from raftkv import errors
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from tests.application.drawn.users import READ, WRITE
from tests.application.history import NO_END, Span


def span_of(key: bytes, range_end: bytes = b"", namespace: bytes = b"") -> Span:
    """Return the stored keys that a request names."""
    if range_end == b"\0":
        return namespace + key, below(namespace)[1] if namespace else NO_END
    return namespace + key, namespace + (range_end or key + b"\0")


def below(prefix: bytes) -> Span:
    """Return the keys with a prefix that ends with a slash."""
    return prefix, prefix[:-1] + b"0"


def operations(branch: Iterable[rpc.RequestOp]) -> list[Message]:
    return [getattr(one, one.WhichOneof("request")) for one in branch]


def parts(request: Message) -> Iterator[Message]:
    """Yield a request, and all comparisons and operations within it."""
    yield request
    if isinstance(request, rpc.TxnRequest):
        yield from request.compare
        for operation in operations([*request.success, *request.failure]):
            yield from parts(operation)


def is_read(request: Message) -> bool:
    _, *inner = parts(request)
    if isinstance(request, rpc.TxnRequest):
        return all(isinstance(one, rpc.Compare | rpc.RangeRequest) for one in inner)
    return isinstance(request, rpc.RangeRequest | rpc.LeaseTimeToLiveRequest)


def may_be_stale(request: Message) -> bool:
    return is_read(request) and {one.serializable for one in parts(request) if type(one) is rpc.RangeRequest} == {True}


def flaw_of(request: Message) -> str | None:
    """Return the error text for an invalid request."""
    for part in parts(request):
        if getattr(part, "key", None) == b"":
            return errors.KEY_NOT_PROVIDED
        if isinstance(part, rpc.PutRequest) and part.ignore_value and part.value:
            return errors.VALUE_PROVIDED
        if isinstance(part, rpc.PutRequest) and part.ignore_lease and part.lease:
            return errors.LEASE_PROVIDED
    txns = [part for part in parts(request) if isinstance(part, rpc.TxnRequest)]
    has_conflict = any(_has_conflict(branch) for txn in txns for branch in (txn.success, txn.failure))
    return errors.DUPLICATE_KEY if has_conflict else None


def _has_conflict(branch: Iterable[rpc.RequestOp]) -> bool:
    """Return whether one operation can put a key that another one changes."""
    changes = [
        (
            [part.key for part in parts(operation) if isinstance(part, rpc.PutRequest)],
            [span_of(key, end) for access, key, end in accesses(operation) if access == WRITE],
        )
        for operation in operations(branch)
    ]
    pairs = permutations(changes, 2)
    return any(start <= key < end for (keys, _), (_, spans) in pairs for key in keys for start, end in spans)


def lock_key(request: store_pb2.LockRequest) -> bytes:
    return b"%b%x" % (request.prefix, request.lease)


def accesses(request: Message) -> Iterator[tuple[int, bytes, bytes]]:
    """Yield each right that a request needs, with a key and a range end. The keys of its lease come on top."""
    for part in parts(request):
        match part:
            case rpc.RangeRequest() | rpc.Compare():
                yield READ, part.key, part.range_end
            case rpc.PutRequest() | rpc.DeleteRangeRequest():
                for access in (WRITE, READ) if part.prev_kv else (WRITE,):
                    yield access, part.key, getattr(part, "range_end", b"")
            case store_pb2.IncrementRequest():
                yield READ, part.key, b""
                yield WRITE, part.key, b""
            case store_pb2.LockRequest():
                yield READ, *below(part.prefix)
                yield WRITE, lock_key(part), b""
            case store_pb2.ClaimRequest():
                yield READ, *below(part.prefix)
                yield WRITE, *below(part.prefix + b"jobs/")
                yield WRITE, *below(part.prefix + b"taken/")


def lease_of(request: Message) -> int:
    """Return the lease that a request uses, or 0. A drawn request has at most one."""
    users = [part for part in parts(request) if not isinstance(part, rpc.Compare)]
    return max(getattr(part, name, 0) for part in users for name in ("lease", "lease_if_new", "ID"))


def ends_lease(request: Message) -> bool:
    return isinstance(request, rpc.LeaseRevokeRequest) or getattr(request, "leaves", False)
