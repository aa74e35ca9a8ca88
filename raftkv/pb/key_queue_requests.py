"""Requests for locks and elections, used by both the client and the server. Each lock or election is a queue of keys.

    NAME/694d81417acd4754   lease 694d81417acd4754   create revision 17   owner
    NAME/694d81417acd4757   lease 694d81417acd4757                   21   waits until 17 is deleted
    NAME/694d81417acd475a   lease 694d81417acd475a                   22   waits until 21 is deleted
    NAME/notes              no lease                                 20   not a contender

Each *contender* (a client that holds or waits for the lock) has a key that is named after its lease and attached to it.
The owner of the lock, or the leader of the election, is the contender whose key has the lowest create revision. Each
waiting contender watches only the key of the contender before it. The deletion of a key therefore wakes only one
waiting contender, not all. The create revision of the owner's key is the *fencing token*: it increases from owner to
owner.

A contender becomes the owner only when `owner` returns its key. Finding no earlier key is not enough, because the contender's
own key might have been deleted, too. A key that was detached from its lease loses its place in the queue. It must be
deleted and created again, because its old create revision could put it ahead of the current owner.

A contender whose value has the mark of `is_shared` is a *reader*, and is an owner if no *writer* is before it. Any contender
without the mark is a writer, so programs that know no shared locks need no change.

Locks share the key space with data. Other keys below the name of a lock are not contenders of its queue, whatever their
names are.

The layout is that of etcd's Go client (clientv3/concurrency). Clients of raftkv, Go programs and etcdctl can therefore
wait for the same lock. Unlike raftkv, the Go client also waits for other keys that begin with the name of the lock,
although they are not contenders of its queue (etcd-io/etcd#6278).
"""

from __future__ import annotations

import re
from collections.abc import Generator, Sequence
from typing import Any, Final, Protocol

from raftkv.pb import rpc_pb2

PAGE_KEYS: Final = 10_000
"""Maximum number of keys per request when a search lists the whole queue, which it must do if it finds a key that is
not a contender.
"""
_LEASE_ID = re.compile(rb"-?[0-9a-f]{1,16}")
LEASE_NAME_BYTES_MAX: Final = 17
SIGNATURE_BEGINNING: Final = b'{"process":"'
"""The start of the JSON value in which raftkv's client describes the process that contends."""
SHARED_MARK: Final = ',"shared":true'
_SHARED_END: Final = f"{SHARED_MARK}}}".encode()


class FoundKey(Protocol):
    """A key that was read: the client's `KeyValue`, or the protobuf message."""

    @property
    def key(self) -> bytes: ...
    @property
    def create_revision(self) -> int: ...
    @property
    def lease(self) -> int: ...


Search = Generator[rpc_pb2.RangeRequest, tuple[int, Sequence[Any]], Any]
"""A generator that yields range requests, is sent the revision and the keys of each response, and returns its result or
None.
"""


def prefix_of(name: bytes) -> bytes:
    """Return the prefix of a queue's keys."""
    return name + b"/"


def key_of(prefix: bytes, lease: int) -> bytes:
    """Return the key of the contender with this lease."""
    return prefix + b"%x" % lease


def is_contender(prefix: bytes, found: FoundKey) -> bool:
    """Return whether a key belongs to a contender of the queue."""
    return found.lease != 0 and found.key == key_of(prefix, found.lease)


def is_shared(value: bytes) -> bool:
    """Return whether the value of a contender's key marks it as a reader."""
    return value.startswith(SIGNATURE_BEGINNING) and value.endswith(_SHARED_END)


def name_of(key: bytes, lease: int) -> bytes | None:
    """Return the name of the queue in which a key on this lease is a contender; None for any other key."""
    ending = key_of(b"/", lease)
    return key.removesuffix(ending) if lease and key.endswith(ending) else None


def enter(prefix: bytes, lease: int, value: bytes) -> rpc_pb2.TxnRequest:
    """Enter a queue: create the key of this lease, or read the key if it exists."""
    key = key_of(prefix, lease)
    return rpc_pb2.TxnRequest(
        compare=[created_at(key, 0)],
        success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))],
        failure=[rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))],
    )


def owner(prefix: bytes) -> Search:
    """Return the key and the value of the client that holds the lock or leads the election."""
    revision, found = yield _one_of(prefix, rpc_pb2.RangeRequest.ASCEND)
    if found and not is_contender(prefix, found[0]):
        contenders = yield from all_contenders(prefix, revision)
        if not contenders:
            return None
        _, found = yield rpc_pb2.RangeRequest(key=min(contenders, key=_created).key, revision=revision)
    return found[0] if found else None


def oldest(prefix: bytes, count: int) -> rpc_pb2.RangeRequest:
    """Read the oldest keys below a prefix. A contender that is among them has fewer than `count` contenders before it."""
    request = _one_of(prefix, rpc_pb2.RangeRequest.ASCEND)
    request.limit = min(count, PAGE_KEYS)
    return request


def latest_before(prefix: bytes, create_revision: int, count: int) -> rpc_pb2.RangeRequest:
    """Read the last keys below a prefix that were created before `create_revision`, the latest first."""
    request = _one_of(prefix, rpc_pb2.RangeRequest.DESCEND)
    request.max_create_revision, request.limit = create_revision - 1, count
    return request


def values_of(contenders: Sequence[FoundKey]) -> rpc_pb2.RangeRequest:
    """Read the narrowest range of keys and create revisions that contains these contenders."""
    keys, revisions = [one.key for one in contenders], list(map(_created, contenders))
    return rpc_pb2.RangeRequest(
        key=min(keys),
        range_end=max(keys) + b"\0",
        min_create_revision=min(revisions),
        max_create_revision=max(revisions),
    )


def last_before(prefix: bytes, create_revision: int) -> Search:
    """Find the key of the last contender that entered before `create_revision`."""
    revision, found = yield latest_before(prefix, create_revision, 1)
    if found and not is_contender(prefix, found[0]):
        contenders = yield from all_contenders(prefix, revision)
        return max((one for one in contenders if one.create_revision < create_revision), key=_created, default=None)
    return found[0] if found else None


def change(key: bytes, revision: int, operation: rpc_pb2.RequestOp, *, lease: int = 0) -> rpc_pb2.TxnRequest:
    """Change a key, provided that it was created at `revision` and is attached to `lease` (0: to any lease)."""
    compares = [created_at(key, revision), *([attached_to(key, lease)] if lease else [])]
    return rpc_pb2.TxnRequest(compare=compares, success=[operation])


def leave(key: bytes, revision: int, *, lease: int = 0) -> rpc_pb2.TxnRequest:
    """Delete a key under the same conditions as in `change`."""
    return change(key, revision, _deletion(key), lease=lease)


def leave_unless_written(key: bytes, revision: int) -> rpc_pb2.TxnRequest:
    """Delete a key, provided that nobody has written it since `revision`."""
    is_unchanged = rpc_pb2.Compare(
        key=key, target=rpc_pb2.Compare.MOD, result=rpc_pb2.Compare.EQUAL, mod_revision=revision
    )
    return rpc_pb2.TxnRequest(compare=[is_unchanged], success=[_deletion(key)])


def if_attached(key: bytes, lease: int, *operations: rpc_pb2.RequestOp) -> rpc_pb2.TxnRequest:
    """Execute operations if a key is attached to `lease`, and otherwise delete the key."""
    return rpc_pb2.TxnRequest(compare=[attached_to(key, lease)], success=operations, failure=[_deletion(key)])


def _deletion(key: bytes) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))


def created_at(key: bytes, revision: int) -> rpc_pb2.Compare:
    """Condition: the key was created at this revision; 0: it does not exist."""
    return rpc_pb2.Compare(
        key=key, target=rpc_pb2.Compare.CREATE, result=rpc_pb2.Compare.EQUAL, create_revision=revision
    )


def attached_to(key: bytes, lease: int) -> rpc_pb2.Compare:
    """Condition: the key is attached to this lease."""
    return rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.LEASE, result=rpc_pb2.Compare.EQUAL, lease=lease)


def _one_of(prefix: bytes, order: rpc_pb2.RangeRequest.SortOrder) -> rpc_pb2.RangeRequest:
    """Return a request for the key under `prefix` with the lowest or highest create revision, by `order`."""
    request = rpc_pb2.RangeRequest(key=prefix, range_end=end_of(prefix), limit=1)
    request.sort_target, request.sort_order = rpc_pb2.RangeRequest.CREATE, order
    return request


def all_contenders(prefix: bytes, revision: int = 0, *, with_values: bool = False) -> Search:
    """Find the keys of all contenders of a queue at a revision (0: the current one).

    Even `with_values`, the keys are listed first, because data below the name of a lock can be large.
    """
    contenders: list[Any] = []
    request = rpc_pb2.RangeRequest(
        key=prefix, range_end=end_of(prefix), revision=revision, limit=PAGE_KEYS, keys_only=True
    )
    while True:
        request.revision, found = yield request
        named: Sequence[Any] = [one for one in found if _LEASE_ID.fullmatch(one.key, len(prefix))]
        if named and not any(one.lease for one in found):
            _, named = yield _with_leases(named[0].key, named[-1].key, request.revision)
        page = [one for one in named if is_contender(prefix, one)]
        if page and with_values:
            reading = values_of(page)
            reading.revision = request.revision
            _, named = yield reading
            page = [one for one in named if is_contender(prefix, one)]
        contenders += page
        if len(found) < PAGE_KEYS:
            return contenders
        request.key = found[-1].key + b"\0"


def _with_leases(first: bytes, last: bytes, revision: int) -> rpc_pb2.RangeRequest:
    """Return a request for keys with their leases, but without their values, which can be large.

    etcd 3.7 leaves the leases out of a response to `keys_only`, unless it is sorted by value (`FastKeysOnly`).
    """
    request = rpc_pb2.RangeRequest(key=first, range_end=last + b"\0", revision=revision, keys_only=True)
    request.sort_target, request.sort_order = rpc_pb2.RangeRequest.VALUE, rpc_pb2.RangeRequest.ASCEND
    return request


def _created(found: FoundKey) -> int:
    return found.create_revision


def end_of(prefix: bytes) -> bytes:
    """Return the end of the range of all keys with a prefix that ends in a slash."""
    return prefix[:-1] + b"0"
