"""Encodes responses by hand, so that stored values are neither parsed nor copied again, and puts need no message objects.

Protobuf merges concatenated messages, so a response can be assembled from such parts. A *head* consists of the tags and
lengths before a value, which the caller appends.

The messages that etcd lacks are in store.proto. A `BatchResponse` answers several requests of raftkv's client, and
travels in a `NumberedResponse`. A `SessionRecord` keeps the responses to a client's writes, for its retries.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from itertools import chain
from typing import Final

from raftkv.pb import mvcc_pb2, rpc_pb2, tags
from raftkv.pb.varint import VARINT_BYTES_MAX, uncached_varint, varint

_RESULTS: Final = {
    "range": tags.RESULT_RANGE,
    "put": tags.RESULT_PUT,
    "delete_range": tags.RESULT_DELETE,
    "txn": tags.RESULT_TXN,
}
_PUT_HEADS: Final = [
    tags.nested_head(tags.BATCH_ANSWERS, tags.ANSWER["put"], 3 + size)
    + tags.field(tags.HEADER, tags.HEADER_REVISION, size)
    for size in range(VARINT_BYTES_MAX + 1)
]
"""The tags and lengths that precede `answers.put.header.revision` in a BatchResponse, by the size of the revision.
The 3 bytes are the tag and the length of the header, and the tag of the revision.
"""
_REVISION_HEADS: Final = [tags.field(tags.HEADER, tags.HEADER_REVISION, size) for size in range(VARINT_BYTES_MAX + 1)]
"""The same for `header.revision` in any response."""
_PUT_RESULT_HEADS: Final = [
    tags.nested_head(tags.TXN_RESULTS, tags.RESULT_PUT, len(head) + size) + head
    for size, head in enumerate(_REVISION_HEADS)
]
"""The same for `responses.response_put.header.revision` in a TxnResponse."""
_SUCCEEDED: Final = rpc_pb2.TxnResponse(succeeded=True).SerializeToString()
_COUNT_ONE: Final = tags.RANGE_COUNT + varint(1)
_TYPE_DELETE: Final = mvcc_pb2.Event(type=mvcc_pb2.Event.DELETE).SerializeToString()


def header_field(cluster_id: int, member_id: int, term: int, revision: int) -> bytes:
    """Return the field `header` of any response."""
    before, after = _header_around_revision(cluster_id, member_id, term)
    encoded = varint(revision)
    return before[len(encoded)] + encoded + after


def put_responses(cluster_id: int, member_id: int, term: int, revisions: Iterable[int]) -> list[bytes]:
    before, after = _header_around_revision(cluster_id, member_id, term)
    return [before[len(revision)] + revision + after for revision in map(uncached_varint, revisions)]


@lru_cache(maxsize=4)
def _header_around_revision(cluster_id: int, member_id: int, term: int) -> tuple[list[bytes], bytes]:
    """Return the serialized header's bytes before and after the revision. The first result is a list, indexed by the
    size of the encoded revision.
    """
    ids = rpc_pb2.ResponseHeader(cluster_id=cluster_id, member_id=member_id).SerializeToString() + tags.HEADER_REVISION
    after = rpc_pb2.ResponseHeader(raft_term=term).SerializeToString()
    return [tags.field(tags.HEADER, ids, size + len(after)) for size in range(VARINT_BYTES_MAX + 1)], after


def previous_head(size: int) -> bytes:
    """Return the head of a KeyValue in `DeleteRangeResponse.prev_kvs`."""
    return tags.DELETE_PREVIOUS + varint(size)


def revision_header(revision: int) -> bytes:
    """Return the field `header` of any response, with only the revision."""
    encoded = varint(revision)
    return _REVISION_HEADS[len(encoded)] + encoded


def txn_start(revision: int, *, succeeded: bool) -> bytes:
    """Return a TxnResponse without results, whose header has only the revision."""
    encoded = uncached_varint(revision)
    return _REVISION_HEADS[len(encoded)] + encoded + (_SUCCEEDED if succeeded else b"")


def put_result(revision: int) -> bytes:
    """Return the result of a put without options in a TxnResponse."""
    encoded = uncached_varint(revision)
    return _PUT_RESULT_HEADS[len(encoded)] + encoded


def put_response(revision: int, previous: bytes | None) -> bytes:
    """Return a PutResponse, given a serialized KeyValue as its `prev_kv`."""
    return revision_header(revision) + (b"" if previous is None else tags.field(tags.PUT_PREVIOUS, previous))


@lru_cache(maxsize=4)
def deletion_start(revision: int, deleted: int) -> bytes:
    """Return a DeleteRangeResponse without `prev_kvs`. Most deletions of a txn have the same one."""
    return revision_header(revision) + (tags.DELETE_COUNT + varint(deleted) if deleted else b"")


@lru_cache(maxsize=1024)
def result_head(operation: str, size: int) -> bytes:
    """Return the head of an operation's response in a TxnResponse."""
    return tags.nested_head(tags.TXN_RESULTS, _RESULTS[operation], size)


def batch_response_head(size: int) -> bytes:
    """Return the head of the BatchResponse in a NumberedResponse."""
    return tags.NUMBERED_RESPONSE + varint(size)


def streamed_range(part: bytes) -> bytes:
    """Return a RangeStreamResponse that contains a part of a RangeResponse."""
    return tags.field(tags.STREAMED_RANGE, part)


def event_field(stored: bytes, previous: bytes | None, *, is_put: bool) -> bytes:
    """Return one element of `WatchResponse.events`, from serialized KeyValues."""
    parts = [b"" if is_put else _TYPE_DELETE, tags.EVENT_KV, varint(len(stored)), stored]
    if previous is not None:
        parts += (tags.EVENT_PREVIOUS, varint(len(previous)), previous)
    return tags.field(tags.WATCH_EVENTS, b"".join(parts))


def put_answers(revisions: Iterable[int]) -> bytes:
    """Return the answers to plain puts in a BatchResponse."""
    return b"".join([_PUT_HEADS[len(revision)] + revision for revision in map(uncached_varint, revisions)])


def answer_head(operation: str, size: int) -> bytes:
    """Return the head of an operation's response in a BatchResponse."""
    return tags.nested_head(tags.BATCH_ANSWERS, tags.ANSWER[operation], size)


def range_of_one(header: bytes, stored: bytes) -> bytes:
    """Return a RangeResponse from its field `header` and one KeyValue."""
    return b"".join((header, tags.RANGE_KVS, varint(len(stored)), stored, _COUNT_ONE))


class _FieldHeads(dict[int, bytes]):
    """Cache of the encoded tag and length at the start of a `kvs` field, by the length of the field."""

    def __missing__(self, length: int) -> bytes:
        head = tags.RANGE_KVS + varint(length)
        if length < _KEPT_HEADS:
            self[length] = head
        return head


_KEPT_HEADS: Final = 4096
_head_of = _FieldHeads().__getitem__


def kvs_fields(values: list[bytes]) -> bytes:
    """Encode stored keys and values, which are serialized KeyValues, as `kvs` fields of a range response."""
    return b"".join(chain.from_iterable(zip(map(_head_of, map(len, values)), values, strict=True)))


def session_answer_head(size: int) -> bytes:
    """Return the bytes that precede a stored response of `size` bytes in a `SessionRecord`."""
    return tags.SESSION_ANSWERS + varint(size)
