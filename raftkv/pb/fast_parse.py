"""Recognizes frequent messages without parsing them, such as a get of one key, and a put of a key and a value.

A *batch* has several commands: from a client in a `BatchRequest`, and in a log entry in a `CommandBatch`. See
store.proto, also for the commands that take a lock or claim jobs of a queue.
"""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache

from raftkv.pb import tags
from raftkv.pb.varint import varint

_VARINT, _LENGTH_DELIMITED = 0, 2
_FIXED_BYTES = {1: 8, 5: 4}
"""By wire type."""
_Nested = dict[int, "_Nested"]
_TXN: _Nested = {}
_TXN[2] = _TXN[3] = {4: _TXN}
_BATCH: _Nested = {15: {3: _TXN, 15: {}, 26: {}}}
"""The fields that lead to repeated ones: the branches of a txn and their nested txns; a batch's txns, locks and claims."""
(_KEY_TAG,) = tags.REQUEST_KEY
SERIALIZABLE = tags.RANGE_SERIALIZABLE + varint(1)
"""The serialized field `RangeRequest.serializable = true`, which follows the key."""


class LocalKey(bytes):
    """The key of a serializable get, which needs no quorum."""


def plain_key(raw: bytes) -> bytes | None:
    """Return the key if a serialized RangeRequest reads one key and has no other options; otherwise None. The key of a
    serializable request is a `LocalKey`.
    """
    size = len(raw) - 2
    if not 0 < size < 0x80 or raw[0] != _KEY_TAG:
        return None
    if raw[1] == size:
        return raw[2:]
    if 0 < raw[1] == size - len(SERIALIZABLE) and raw.endswith(SERIALIZABLE):
        return LocalKey(raw[2 : -len(SERIALIZABLE)])
    return None


def has_only_key_and_value(raw: bytes) -> bool:
    """Return whether a serialized PutRequest is a short key and a value, so that it is valid without further checks."""
    if len(raw) < 2 or raw[0] != _KEY_TAG or not 0 < raw[1] < 0x80:
        return False
    at = 2 + raw[1]
    return raw.startswith(_value_heads(len(raw) - at), at)


@lru_cache(maxsize=4096)
def _value_heads(field_bytes: int) -> tuple[bytes, ...]:
    """Return the possible prefixes (tag and length) of a field `PutRequest.value` whose total size is `field_bytes`.
    The result is empty if no field has this size, or if the value would be empty, or have 16 KiB or more.
    """
    sizes = [size for size in (field_bytes - 2, field_bytes - 3) if size > 0]
    heads = [tags.PUT_VALUE + varint(size) for size in sizes if 1 + len(varint(size)) + size == field_bytes]
    return tuple(heads)


def may_have_auth_command(batch: bytes) -> bool:
    """Return False if a CommandBatch certainly changes no users. Members log such commands in the usual encoding."""
    return tags.COMMAND_AUTH in batch


def begins_with_header(response: bytes) -> bool:
    return response.startswith(tags.HEADER)


def split_kvs(fields: bytes, count: int) -> tuple[bytes, bytes]:
    """Return the first `count` of these serialized `kvs` fields, and the others."""
    at = 0
    for _ in range(count):
        at += 1  # The tag.
        size = shift = 0
        while (byte := fields[at]) >= 0x80:
            size |= (byte & 0x7F) << shift
            shift += 7
            at += 1
        at += 1 + (size | byte << shift)
    return fields[:at], fields[at:]


def txn_field_count(raw: bytes, count_max: int) -> int:
    """Count the fields of a serialized TxnRequest, of its operations, and of its nested txns, up to `count_max` + 1."""
    return _field_count(raw, _TXN, count_max)


def batch_field_count(raw: bytes, count_max: int) -> int:
    """The same for a BatchRequest and its commands."""
    return _field_count(raw, _BATCH, count_max)


def _field_count(raw: bytes, outermost: _Nested, count_max: int) -> int:
    """The rest of a malformed message is skipped, because the parser stops there."""
    count = 0
    spans = [(0, len(raw), outermost)]
    while spans:
        with suppress(IndexError):
            position, end, nested = spans.pop()
            while position < end:
                count += 1
                if count > count_max:
                    return count
                tag, position = _read_varint(raw, position)
                number, wire_type = tag >> 3, tag & 7
                if wire_type == _LENGTH_DELIMITED:
                    size, position = _read_varint(raw, position)
                    if number in nested:
                        spans.append((position, position + size, nested[number]))
                    position += size
                elif wire_type == _VARINT:
                    _, position = _read_varint(raw, position)
                else:
                    position += _FIXED_BYTES.get(wire_type, 0)
    return count


def _read_varint(raw: bytes, position: int) -> tuple[int, int]:
    """Return a varint, and the position after it. Raises IndexError if it does not end."""
    value = 0
    for shift in range(0, 70, 7):
        byte = raw[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise IndexError(position)
