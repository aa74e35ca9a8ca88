"""Encodes frequent requests by hand, and wraps serialized requests as commands without parsing them.

A `BatchRequest` (store.proto) carries several requests of raftkv's client, each in a `Command`.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from raftkv.pb import store_pb2, tags
from raftkv.pb.varint import uncached_varint, varint

_KEY_AND_VALUE: Final = tags.REQUEST_KEY + b"%b%b" + tags.PUT_VALUE + b"%b%b"


def plain_put(key: bytes, value: bytes) -> bytes:
    """Return a PutRequest without options."""
    return _KEY_AND_VALUE % (varint(len(key)), key, varint(len(value)), value)


def as_batch(command: bytes) -> bytes:
    """Return a BatchRequest with this Command."""
    return tags.field(tags.BATCH_COMMANDS, command)


@lru_cache(maxsize=4096)
def command_head(operation: str, request_bytes: int, rest_bytes: int = 0) -> bytes:
    """Return the bytes that precede a request in a BatchRequest.

    `operation` is the name of its field in the Command, whose other fields take `rest_bytes` after it.
    """
    return tags.field(tags.BATCH_COMMANDS, _request_head(operation, request_bytes), request_bytes + rest_bytes)


def _request_head(operation: str, request_bytes: int) -> bytes:
    return tags.tag_of(store_pb2.Command, operation) + varint(request_bytes)


def sequence_field(sequence: int) -> bytes:
    """Encode the number of a write, by which servers recognize a retry."""
    return tags.COMMAND_SEQUENCE + uncached_varint(sequence)


def settled_below_field(sequence: int) -> bytes:
    """Encode the promise that the client will retry no write with a lower number."""
    return tags.COMMAND_SETTLED_BELOW + uncached_varint(sequence)
