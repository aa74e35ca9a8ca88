"""Encodes events, once for all their watchers, and responses, which are a header followed by encoded events."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache

from raftkv.pb import rpc_pb2
from raftkv.pb.encode_responses import event_field
from raftkv.state.mvcc.store import Change
from raftkv.system.memory_budget import SMALL_BYTES, CountedParts

Header = Callable[[int], rpc_pb2.ResponseHeader]
"""Function that returns a response header with a given revision."""

PROGRESS_ID = -1
"""Watch ID of the response to a progress request, which applies to all watches of the stream."""
REFUSED_ID = -1
HEADER_BYTES_MAX = 48


def event_of(change: Change, *, previous: bool) -> bytes:
    """Return one encoded `WatchResponse.events` field. With `previous`, it includes any previous value."""
    return event_field(change.stored, change.previous if previous else None, is_put=change.is_put)


def created(header: rpc_pb2.ResponseHeader, watch_id: int) -> bytes:
    return rpc_pb2.WatchResponse(header=header, watch_id=watch_id, created=True).SerializeToString()


def refused(header: rpc_pb2.ResponseHeader, reason: str) -> bytes:
    """Return the response to a create request that is rejected."""
    return rpc_pb2.WatchResponse(
        header=header, watch_id=REFUSED_ID, created=True, canceled=True, cancel_reason=reason
    ).SerializeToString()


def canceled(header: rpc_pb2.ResponseHeader, watch_id: int) -> bytes:
    """Return the response to a cancel request."""
    return rpc_pb2.WatchResponse(header=header, watch_id=watch_id, canceled=True).SerializeToString()


def ended(header: rpc_pb2.ResponseHeader, watch_id: int, reason: str, resume_revision: int) -> bytes:
    """Return the response that ends a running watch for a reason that etcd lacks.

    etcd ends such a watch only after a compaction. Without `compact_revision`, its Go client therefore closes the
    channel without an error, and python-etcd3 and aetcd wait for ever. With it, programs read their keys again.
    """
    assert resume_revision > 0, f"clients would ignore the revision {resume_revision}"
    return rpc_pb2.WatchResponse(
        header=header, watch_id=watch_id, canceled=True, cancel_reason=reason, compact_revision=resume_revision
    ).SerializeToString()


def compacted(header: rpc_pb2.ResponseHeader, watch_id: int, compact_revision: int) -> bytes:
    """Return the response that ends a watch whose history was compacted. As in etcd, its header has revision 0."""
    return rpc_pb2.WatchResponse(
        header=header, watch_id=watch_id, canceled=True, compact_revision=compact_revision
    ).SerializeToString()


def progress(header: rpc_pb2.ResponseHeader, watch_id: int) -> bytes:
    return rpc_pb2.WatchResponse(header=header, watch_id=watch_id).SerializeToString()


@lru_cache(maxsize=1024)
def id_field(watch_id: int) -> bytes:
    return rpc_pb2.WatchResponse(watch_id=watch_id).SerializeToString()


def with_events(
    header: rpc_pb2.ResponseHeader, watch_id: int, events: Sequence[bytes], *, fragment_bytes: int = 0
) -> Iterator[bytes | list[bytes]]:
    """Yield the serialized response with these events. A large response is a list of parts.

    If `fragment_bytes` is not 0, a response that reaches this size is split into several responses. All but the last
    are marked as fragments.
    """
    head = rpc_pb2.WatchResponse(header=header, watch_id=watch_id).SerializeToString()
    if not fragment_bytes or len(events) < 2 or len(head) + sum(map(len, events)) < fragment_bytes:
        yield _joined(head, events)
        return
    fragment_head = rpc_pb2.WatchResponse(header=header, watch_id=watch_id, fragment=True).SerializeToString()
    first = 0
    while first < len(events):
        behind, size = first + 1, len(fragment_head) + len(events[first])
        while behind < len(events) and size + len(events[behind]) < fragment_bytes:
            size += len(events[behind])
            behind += 1
        yield _joined(head if behind == len(events) else fragment_head, events[first:behind])
        first = behind


def _joined(head: bytes, events: Sequence[bytes]) -> bytes | list[bytes]:
    """The events of a large response are not copied, because all its watchers share them."""
    parts = CountedParts((head,))
    parts += events
    return parts if sum(map(len, events)) > SMALL_BYTES else b"".join(parts)
