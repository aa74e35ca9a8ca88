"""The tags of the protobuf fields that are encoded by hand, for speed or to avoid copying a large value."""

from __future__ import annotations

from typing import Final

from google.protobuf.message import Message

from raftkv.pb import mvcc_pb2, rpc_pb2, store_pb2
from raftkv.pb.varint import varint


def tag_of(message: type[Message], name: str) -> bytes:
    """Return the bytes that precede a field, which must be a varint, bytes, a string or a message."""
    found = message.DESCRIPTOR.fields_by_name[name]
    has_length = found.type in (found.TYPE_BYTES, found.TYPE_STRING, found.TYPE_MESSAGE)
    return varint(found.number << 3 | (2 if has_length else 0))


def field(tag: bytes, data: bytes, rest_bytes: int = 0) -> bytes:
    """Encode a field with a length. Its value is `data`, followed by `rest_bytes` that the caller appends."""
    return tag + varint(len(data) + rest_bytes) + data


def nested_head(outer: bytes, inner: bytes, size: int) -> bytes:
    """Return the bytes that precede a value of `size` bytes in the field `inner` of the field `outer`."""
    return field(outer, inner + varint(size), size)


HEADER: Final = tag_of(rpc_pb2.RangeResponse, "header")
"""This tag is the same in every response type."""
HEADER_REVISION: Final = tag_of(rpc_pb2.ResponseHeader, "revision")

REQUEST_KEY: Final = tag_of(rpc_pb2.PutRequest, "key")
"""The key of a RangeRequest has the same tag."""
PUT_VALUE: Final = tag_of(rpc_pb2.PutRequest, "value")
RANGE_SERIALIZABLE: Final = tag_of(rpc_pb2.RangeRequest, "serializable")
RANGE_KVS: Final = tag_of(rpc_pb2.RangeResponse, "kvs")
RANGE_COUNT: Final = tag_of(rpc_pb2.RangeResponse, "count")
STREAMED_RANGE: Final = tag_of(rpc_pb2.RangeStreamResponse, "range_response")
PUT_PREVIOUS: Final = tag_of(rpc_pb2.PutResponse, "prev_kv")
DELETE_COUNT: Final = tag_of(rpc_pb2.DeleteRangeResponse, "deleted")
DELETE_PREVIOUS: Final = tag_of(rpc_pb2.DeleteRangeResponse, "prev_kvs")

TXN_RESULTS: Final = tag_of(rpc_pb2.TxnResponse, "responses")
RESULT_RANGE: Final = tag_of(rpc_pb2.ResponseOp, "response_range")
RESULT_PUT: Final = tag_of(rpc_pb2.ResponseOp, "response_put")
RESULT_DELETE: Final = tag_of(rpc_pb2.ResponseOp, "response_delete_range")
RESULT_TXN: Final = tag_of(rpc_pb2.ResponseOp, "response_txn")

KV_KEY: Final = tag_of(mvcc_pb2.KeyValue, "key")
KV_CREATE_REVISION: Final = tag_of(mvcc_pb2.KeyValue, "create_revision")
KV_MOD_REVISION: Final = tag_of(mvcc_pb2.KeyValue, "mod_revision")

WATCH_EVENTS: Final = tag_of(rpc_pb2.WatchResponse, "events")
EVENT_KV: Final = tag_of(mvcc_pb2.Event, "kv")
EVENT_PREVIOUS: Final = tag_of(mvcc_pb2.Event, "prev_kv")

# raftkv's own messages, for batches of requests and their retries. store.proto describes the fields.
BATCH_COMMANDS: Final = tag_of(store_pb2.BatchRequest, "commands")
COMMAND_AUTH: Final = tag_of(store_pb2.Command, "auth")
COMMAND_SEQUENCE: Final = tag_of(store_pb2.Command, "sequence")
COMMAND_SETTLED_BELOW: Final = tag_of(store_pb2.Command, "settled_below")
SESSION_ANSWERS: Final = tag_of(store_pb2.SessionRecord, "answers")
BATCH_ANSWERS: Final = tag_of(store_pb2.BatchResponse, "answers")
ANSWER: Final = {name: tag_of(store_pb2.Answer, name) for name in ("put", "delete_range", "txn", "range")}
NUMBERED_RESPONSE: Final = tag_of(store_pb2.NumberedResponse, "response")
