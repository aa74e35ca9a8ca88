"""Creates requests from arguments, and results from responses. Pure functions.

An `Operation` combines an encoded request with the function that converts its response (`operation.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import index
from types import EllipsisType
from typing import Any, Final, Literal, SupportsIndex

from raftkv.client import operation as kinds
from raftkv.client.operation import Operation
from raftkv.client.values import (
    CompactResult,
    DeleteResult,
    HashResult,
    Json,
    KeyValue,
    Member,
    PutResult,
    RangeResult,
    Status,
    TxnResult,
)
from raftkv.errors import ConfigError
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.pb.encode_requests import plain_put
from raftkv.pb.key_ranges import WHOLE_END, prefix_end

Key = str | bytes
"""A key: bytes, or text that is encoded as UTF-8."""

Value = str | bytes | int | float | Json
"""A value: bytes, text that is encoded as UTF-8, a number that is stored as text, or `Json`."""

Old = KeyValue | Value | None | EllipsisType
"""The argument `old` of `replace`: a result of `get`, a value, or `...` for any value. None never matches."""

Sort = Literal["key", "version", "create_revision", "mod_revision", "value"]

_SORT_TARGETS: Final[dict[str, rpc_pb2.RangeRequest.SortTarget]] = {
    "key": rpc_pb2.RangeRequest.KEY,
    "version": rpc_pb2.RangeRequest.VERSION,
    "create_revision": rpc_pb2.RangeRequest.CREATE,
    "mod_revision": rpc_pb2.RangeRequest.MOD,
    "value": rpc_pb2.RangeRequest.VALUE,
}


def to_bytes(text: object, what: str = "key") -> bytes:
    """Encode a key or a value: text as UTF-8. A value can also be a number or a `Json` object, but a key cannot.

    Raises:
        TypeError: the argument has an unsupported type.
    """
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, bytes):
        return text
    if what != "value":
        raise TypeError(f"a {what} is str or bytes, not {type(text).__name__}")
    if isinstance(text, Json):
        return bytes(text)
    if isinstance(text, (int, float)) and not isinstance(text, bool):
        # A subclass can have another text, such as the name of an enum's member.
        return (int.__repr__(text) if isinstance(text, int) else float.__repr__(text)).encode()
    raise TypeError(
        f"a value is str, bytes, int or float, not {type(text).__name__}: use str(…), or raftkv.Json(…) and item.json()"
    )


def checked_int(name: str, number: SupportsIndex) -> int:
    """Check that an argument is a whole number; `name` is the name of the argument.

    Raises:
        ConfigError: the argument is not a whole number.
        LeaseLost: the argument is a lease that was lost.
    """
    try:
        return index(number)
    except TypeError:
        raise ConfigError(f"{name} is {number!r}; it must be a whole number") from None


def span(start: Key | None, end: Key | None, prefix: Key | None) -> tuple[bytes, bytes]:
    """Return `key` and `range_end` of a request for `[start, end)`, for all keys with a prefix, or for all keys.

    Raises:
        ConfigError: a prefix is combined with a start or an end, or the end is empty. In a request, an empty
            `range_end` means a single key.
    """
    if prefix is not None:
        if start is not None or end is not None:
            raise ConfigError("a range has either a prefix or a start and an end, not both")
        stem = to_bytes(prefix, "prefix")
        return stem or b"\0", prefix_end(stem)
    if end is not None and not end:
        raise ConfigError("end is empty; it must be the key that a range ends before, or None")
    first = b"\0" if start is None else to_bytes(start) or b"\0"
    return first, WHOLE_END if end is None else to_bytes(end)


# Requests.


def put_request(key: Key, value: Value, *, lease: SupportsIndex = 0, previous: bool = False) -> rpc_pb2.PutRequest:
    """Create a put. Raises LeaseLost if `lease` is a lease object that is lost."""
    lease_id = checked_int("lease", lease)
    return rpc_pb2.PutRequest(key=to_bytes(key), value=to_bytes(value, "value"), lease=lease_id, prev_kv=previous)


def get_request(key: Key, *, revision: int = 0, serializable: bool = False) -> rpc_pb2.RangeRequest:
    """Create a range request for one key."""
    at = checked_int("revision", revision)
    return rpc_pb2.RangeRequest(key=to_bytes(key), revision=at, serializable=serializable)


def range_request(
    start: Key | None = None,
    end: Key | None = None,
    *,
    prefix: Key | None = None,
    limit: int | None = None,
    revision: int = 0,
    sort: Sort = "key",
    descending: bool = False,
    keys_only: bool = False,
    serializable: bool = False,
) -> rpc_pb2.RangeRequest:
    """Create a range request. `limit=None` means no limit."""
    if limit is not None and checked_int("limit", limit) < 1:
        raise ConfigError(f"limit is {limit}; it must be at least 1, or None for no limit")
    if sort not in _SORT_TARGETS:
        raise ConfigError(f"sort is {sort!r}; allowed: {', '.join(_SORT_TARGETS)}")
    first, last = span(start, end, prefix)
    ascending = rpc_pb2.RangeRequest.NONE if sort == "key" else rpc_pb2.RangeRequest.ASCEND
    return rpc_pb2.RangeRequest(
        key=first,
        range_end=last,
        limit=limit or 0,
        revision=checked_int("revision", revision),
        sort_order=rpc_pb2.RangeRequest.DESCEND if descending else ascending,
        sort_target=_SORT_TARGETS[sort],
        keys_only=keys_only,
        serializable=serializable,
    )


def delete_request(
    key: Key | None = None, *, prefix: Key | None = None, end: Key | None = None, previous: bool = False
) -> rpc_pb2.DeleteRangeRequest:
    """Create a request that deletes one key, the keys in `[key, end)`, or all with a prefix (`""`: all keys)."""
    if key is None and prefix is None:
        raise ConfigError("delete needs a key or a prefix")
    if key is not None and prefix is None and end is None:
        return rpc_pb2.DeleteRangeRequest(key=to_bytes(key), prev_kv=previous)
    first, last = span(key, end, prefix)
    return rpc_pb2.DeleteRangeRequest(key=first, range_end=last, prev_kv=previous)


# Operations.


def put(key: Key, value: Value, *, lease: SupportsIndex = 0, previous: bool = False) -> Operation[PutResult]:
    """Store a value."""
    lease, key, value = checked_int("lease", lease), to_bytes(key), to_bytes(value, "value")
    if lease or previous or not value:
        request = put_request(key, value, lease=lease, previous=previous).SerializeToString()
        return Operation(kinds.PUT, request, put_result)
    return Operation(kinds.PUT, plain_put(key, value), _plain_put_result)


def get(key: Key, *, revision: int = 0, serializable: bool = False) -> Operation[KeyValue | None]:
    """Read one key."""
    request = get_request(key, revision=revision, serializable=serializable)
    return Operation(kinds.RANGE, request.SerializeToString(), _first_item)


def exists(key: Key) -> Operation[bool]:
    """Return whether a key exists, without reading its value."""
    request = rpc_pb2.RangeRequest(key=to_bytes(key), count_only=True)
    return Operation(kinds.RANGE, request.SerializeToString(), lambda response: response.count > 0)


def create(key: Key, value: Value, *, lease: SupportsIndex) -> Operation[PutResult | None]:
    """Store a value if the key does not exist."""
    missing = rpc_pb2.Compare(key=to_bytes(key), target=rpc_pb2.Compare.VERSION, version=0)
    return _put_if(missing, put_request(key, value, lease=lease))


def replace(key: Key, value: Value, *, old: Old, lease: SupportsIndex) -> Operation[PutResult | None]:
    """Store a value if the key still has the state `old`."""
    compare = rpc_pb2.Compare(key=to_bytes(key))
    if old is ...:
        compare.target, compare.result, compare.version = rpc_pb2.Compare.VERSION, rpc_pb2.Compare.GREATER, 0
    elif old is None:  # Versions are never negative, so this condition always fails, and nothing is stored.
        compare.target, compare.result, compare.version = rpc_pb2.Compare.VERSION, rpc_pb2.Compare.LESS, 0
    elif isinstance(old, KeyValue):
        compare.target, compare.mod_revision = rpc_pb2.Compare.MOD, old.mod_revision
    else:
        compare.target, compare.value = rpc_pb2.Compare.VALUE, to_bytes(old, "value")
    return _put_if(compare, put_request(key, value, lease=lease))


def attach(key: Key, *, lease: SupportsIndex) -> Operation[PutResult | None]:
    """Give a key another lease if the key exists, without changing its value."""
    data = to_bytes(key)
    exists = rpc_pb2.Compare(key=data, target=rpc_pb2.Compare.VERSION, result=rpc_pb2.Compare.GREATER, version=0)
    return _put_if(exists, rpc_pb2.PutRequest(key=data, lease=checked_int("lease", lease), ignore_value=True))


def _put_if(compare: rpc_pb2.Compare, put: rpc_pb2.PutRequest) -> Operation[PutResult | None]:
    request = rpc_pb2.TxnRequest(compare=[compare], success=[rpc_pb2.RequestOp(request_put=put)])
    return Operation(
        kinds.TXN,
        request.SerializeToString(),
        lambda response: PutResult(response.header.revision) if response.succeeded else None,
    )


def count(
    start: Key | None, end: Key | None, *, prefix: Key | None, revision: int, serializable: bool
) -> Operation[int]:
    """Count keys."""
    request = range_request(start, end, prefix=prefix, revision=revision, serializable=serializable)
    request.count_only = True
    return Operation(kinds.RANGE, request.SerializeToString(), _count)


def revision(key: Key) -> Operation[int]:
    """Return the store's revision. If the cluster uses authentication, the caller must be allowed to read `key`."""
    request = rpc_pb2.RangeRequest(key=to_bytes(key), keys_only=True)
    return Operation(kinds.RANGE, request.SerializeToString(), lambda response: int(response.header.revision))


def range_page(request: rpc_pb2.RangeRequest) -> Operation[RangeResult]:
    """Read a range. A request without a limit is not sent in a batch, because its response might be large."""
    return Operation(kinds.RANGE, request.SerializeToString(), range_result, alone=not request.limit)


def long_range_page(request: rpc_pb2.RangeRequest) -> Operation[RangeResult]:
    """Read a range in the order of its keys. If the server has the RPC `RangeStream`, the response arrives as a stream."""
    return Operation(kinds.LONG_RANGE, request.SerializeToString(), range_result)


def delete(
    key: Key | None = None, *, prefix: Key | None = None, end: Key | None = None, previous: bool = False
) -> Operation[DeleteResult]:
    """Delete keys."""
    request = delete_request(key, prefix=prefix, end=end, previous=previous)
    return Operation(kinds.DELETE, request.SerializeToString(), delete_result)


def txn(request: rpc_pb2.TxnRequest) -> Operation[TxnResult]:
    """Apply a transaction."""
    reads = all(operation.HasField("request_range") for operation in (*request.success, *request.failure))
    return Operation(kinds.TXN_READ if reads else kinds.TXN, request.SerializeToString(), txn_result)


def compact(revision: int, *, physical: bool = False) -> Operation[CompactResult]:
    """Delete the history before `revision`."""
    request = rpc_pb2.CompactionRequest(revision=checked_int("revision", revision), physical=physical)
    return Operation(kinds.COMPACT, request.SerializeToString(), _compact_result)


def status() -> Operation[Status]:
    """Get a member's status."""
    return Operation(kinds.STATUS, b"", _status)


def members(*, linearizable: bool = True) -> Operation[tuple[Member, ...]]:
    """Get the members of the cluster."""
    request = rpc_pb2.MemberListRequest(linearizable=linearizable)
    return Operation(kinds.MEMBERS, request.SerializeToString(), _members)


def hash_kv(revision: int = 0) -> Operation[HashResult]:
    """Get the hash of a member's keys and revisions up to `revision`."""
    request = rpc_pb2.HashKVRequest(revision=checked_int("revision", revision))
    return Operation(kinds.HASH_KV, request.SerializeToString(), _hash_result)


def add_member(peer_urls: Sequence[str], *, learner: bool) -> Operation[Member]:
    """Add a member."""
    request = rpc_pb2.MemberAddRequest(peerURLs=peer_urls, isLearner=learner)
    return Operation(kinds.MEMBER_ADD, request.SerializeToString(), lambda response: _member(response.member))


def remove_member(member: int) -> Operation[tuple[Member, ...]]:
    """Remove a member."""
    request = rpc_pb2.MemberRemoveRequest(ID=checked_int("member", member))
    return Operation(kinds.MEMBER_REMOVE, request.SerializeToString(), _members)


def update_member(member: int, peer_urls: Sequence[str]) -> Operation[tuple[Member, ...]]:
    """Change a member's peer URLs."""
    request = rpc_pb2.MemberUpdateRequest(ID=checked_int("member", member), peerURLs=peer_urls)
    return Operation(kinds.MEMBER_UPDATE, request.SerializeToString(), _members)


def promote_member(member: int) -> Operation[tuple[Member, ...]]:
    """Make a learner a voting member."""
    request = rpc_pb2.MemberPromoteRequest(ID=checked_int("member", member))
    return Operation(kinds.MEMBER_PROMOTE, request.SerializeToString(), _members)


def move_leader(member: int) -> Operation[None]:
    """Transfer the leadership."""
    request = rpc_pb2.MoveLeaderRequest(targetID=checked_int("member", member))
    return Operation(kinds.MOVE_LEADER, request.SerializeToString(), lambda _: None)


# Responses.


def key_value(kv: mvcc_pb2.KeyValue) -> KeyValue:
    """Convert a stored key."""
    return KeyValue(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


def put_result(response: rpc_pb2.PutResponse) -> PutResult:
    """Convert the response to a put."""
    previous = key_value(response.prev_kv) if response.HasField("prev_kv") else None
    return PutResult(response.header.revision, previous)


def _plain_put_result(response: rpc_pb2.PutResponse) -> PutResult:
    return PutResult(response.header.revision)


def range_result(response: rpc_pb2.RangeResponse) -> RangeResult:
    """Convert the response to a range."""
    items = tuple([key_value(kv) for kv in response.kvs])
    return RangeResult(response.header.revision, items, response.count, response.more)


def delete_result(response: rpc_pb2.DeleteRangeResponse) -> DeleteResult:
    """Create the caller's result from the response to a delete request."""
    previous = tuple([key_value(kv) for kv in response.prev_kvs])
    return DeleteResult(response.header.revision, response.deleted, previous)


def txn_result(response: rpc_pb2.TxnResponse) -> TxnResult:
    """Convert a transaction's response, including the responses of nested transactions."""
    revision = response.header.revision
    return TxnResult(response.succeeded, revision, _responses(response.responses, revision))


def _responses(
    answers: Sequence[rpc_pb2.ResponseOp], revision: int
) -> tuple[PutResult | DeleteResult | RangeResult | TxnResult, ...]:
    return tuple([_response(answer, revision) for answer in answers])


def _response(answer: rpc_pb2.ResponseOp, revision: int) -> PutResult | DeleteResult | RangeResult | TxnResult:
    match answer.WhichOneof("response"):
        case "response_put":
            return put_result(answer.response_put)
        case "response_delete_range":
            return delete_result(answer.response_delete_range)
        case "response_txn":
            # etcd sends no header for a nested transaction. The nested transaction has the same revision as the outer
            # transaction.
            nested = answer.response_txn
            return TxnResult(nested.succeeded, revision, _responses(nested.responses, revision))
        case _:
            return range_result(answer.response_range)


def _first_item(response: rpc_pb2.RangeResponse) -> KeyValue | None:
    return key_value(response.kvs[0]) if response.kvs else None


def _count(response: rpc_pb2.RangeResponse) -> int:
    return response.count


def _compact_result(response: rpc_pb2.CompactionResponse) -> CompactResult:
    return CompactResult(response.header.revision)


def _status(response: rpc_pb2.StatusResponse) -> Status:
    return Status(
        cluster_id=response.header.cluster_id,
        member_id=response.header.member_id,
        revision=response.header.revision,
        version=response.version,
        leader=response.leader,
        raft_term=response.raftTerm,
        raft_index=response.raftIndex,
        raft_applied_index=response.raftAppliedIndex,
        db_size=response.dbSize,
        db_size_in_use=response.dbSizeInUse,
        is_learner=response.isLearner,
        errors=tuple(response.errors),
    )


def _members(response: Any) -> tuple[Member, ...]:
    """Convert any response that contains the members of the cluster."""
    return tuple(_member(member) for member in response.members)


def _member(member: rpc_pb2.Member) -> Member:
    return Member(
        id=member.ID,
        name=member.name,
        peer_urls=tuple(member.peerURLs),
        client_urls=tuple(member.clientURLs),
        is_learner=member.isLearner,
    )


def _hash_result(response: rpc_pb2.HashKVResponse) -> HashResult:
    return HashResult(
        hash=response.hash,
        compact_revision=response.compact_revision,
        revision=response.hash_revision or response.header.revision,
    )
