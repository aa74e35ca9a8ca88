"""Pure functions that encode and decode the write-ahead log. The docstring of `raftkv.storage` has the layout."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from raftkv import wire
from raftkv.raft.ready import Save
from raftkv.raft.types import Entry, HardState, SnapshotMeta

FORMAT: Final = 1
MAGIC: Final = b"raftkvWL"

_HEADER: Final = struct.Struct("<8sIIQ8sQ")  # Fields: magic, format, zero, sequence, salt, capacity
_CRC: Final = struct.Struct("<I")
SEGMENT_HEADER_BYTES: Final = _HEADER.size + _CRC.size

_RECORD: Final = struct.Struct("<8sIIQ")  # Fields: salt, checksum, payload length, durable offset
_RECORD_SEED: Final = struct.Struct("<QIQ")  # Fields: offset of the record, payload length, durable offset
RECORD_HEADER_BYTES: Final = _RECORD.size
RECORD_PAYLOAD_BYTES_MAX: Final = 2**32 - 1

_ITEM: Final = struct.Struct("<BI")  # kind, length
_HARD_STATE: Final = struct.Struct("<QQQ")
_HEAD: Final = struct.Struct("<QQQ")


class ItemKind(IntEnum):
    """The kinds of items in a record. An unknown kind is never skipped, because it might be a vote."""

    HEAD = 1
    """The first item of a segment: where the previous one ends, and the index and term of its last entry."""
    BASE = 2
    """A snapshot has replaced the entries up to its index, but later entries remain valid."""
    RESET = 3
    """The log restarts after this snapshot, and all existing entries are removed."""
    ENTRY = 4
    """A log entry, which replaces all existing entries with the same or a higher index."""
    HARD_STATE = 5


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    sequence: int
    salt: bytes
    capacity: int
    """Size of the file when it was created. A shorter file was cut off."""
    format: int = FORMAT


@dataclass(frozen=True, slots=True)
class Head:
    previous_end: int
    last_index: int
    last_term: int


@dataclass(frozen=True, slots=True)
class Record:
    payload: memoryview
    durable: int
    end: int


Item = tuple[ItemKind, Head | SnapshotMeta | Entry | HardState]


def encode_segment_header(header: SegmentHeader) -> bytes:
    fixed = _HEADER.pack(MAGIC, header.format, 0, header.sequence, header.salt, header.capacity)
    return fixed + _CRC.pack(zlib.crc32(fixed))


def decode_segment_header(data: bytes) -> SegmentHeader:
    """Decode a header. The header has the same layout and checksum in every format, so that an old version of raftkv
    can distinguish a newer log from a damaged one.

    Raises:
        ValueError: the bytes are not a segment header.
    """
    if len(data) < SEGMENT_HEADER_BYTES:
        raise ValueError("the segment header is cut short")
    fixed = data[: _HEADER.size]
    (crc,) = _CRC.unpack_from(data, _HEADER.size)
    magic, version, _, sequence, salt, capacity = _HEADER.unpack(fixed)
    if magic != MAGIC or crc != zlib.crc32(fixed):
        raise ValueError("the segment header is damaged")
    return SegmentHeader(sequence=sequence, salt=salt, capacity=capacity, format=version)


def encode_record(parts: Iterable[bytes], *, salt: bytes, offset: int, durable: int) -> bytearray:
    """Encode items as one record, which is valid only at this offset of this segment. Copies the payload once."""
    record = bytearray().join((bytes(RECORD_HEADER_BYTES), *parts))
    length = len(record) - RECORD_HEADER_BYTES
    assert length <= RECORD_PAYLOAD_BYTES_MAX, f"a record of {length} bytes"
    with memoryview(record) as view:
        crc = zlib.crc32(view[RECORD_HEADER_BYTES:], _seed(offset, length, durable))
    _RECORD.pack_into(record, 0, salt, crc, length, durable)
    return record


def decode_record(data: memoryview, offset: int, salt: bytes) -> Record | None:
    """Return the record that begins at `offset`. If there is no intact record of this segment, return None."""
    start = offset + RECORD_HEADER_BYTES
    if start > len(data):
        return None
    found, crc, length, durable = _RECORD.unpack_from(data, offset)
    end = start + length
    if found != salt or end > len(data):
        return None
    payload = data[start:end]
    if zlib.crc32(payload, _seed(offset, length, durable)) != crc:
        return None
    return Record(payload=payload, durable=durable, end=end)


def _seed(offset: int, length: int, durable: int) -> int:
    return zlib.crc32(_RECORD_SEED.pack(offset, length, durable))


def head_item(head: Head) -> tuple[bytes, ...]:
    return _item(ItemKind.HEAD, _HEAD.pack(head.previous_end, head.last_index, head.last_term))


def base_item(meta: SnapshotMeta) -> tuple[bytes, ...]:
    return _item(ItemKind.BASE, wire.encode_snapshot_meta(meta))


def reset_item(meta: SnapshotMeta) -> tuple[bytes, ...]:
    return _item(ItemKind.RESET, wire.encode_snapshot_meta(meta))


def entry_item(entry: Entry) -> tuple[bytes, ...]:
    head, data = wire.encode_entry_parts(entry)
    return (_ITEM.pack(ItemKind.ENTRY, len(head) + len(data)), head, data)


def hard_state_item(state: HardState) -> tuple[bytes, ...]:
    return _item(ItemKind.HARD_STATE, _HARD_STATE.pack(state.term, state.vote, state.commit_index))


def _item(kind: ItemKind, body: bytes) -> tuple[bytes, ...]:
    return (_ITEM.pack(kind, len(body)), body)


def save_items(save: Save) -> list[bytes]:
    """Encode a `Save` (the entries and the hard state that Raft asks to store) as items, in the order in which a reader
    must apply them.
    """
    parts: list[bytes] = []
    if save.reset_to is not None:
        parts += reset_item(save.reset_to)
    for entry in save.entries:
        parts += entry_item(entry)
    if save.hard_state is not None:
        parts += hard_state_item(save.hard_state)
    return parts


def decode_items(payload: memoryview) -> Iterator[Item]:
    """Decode the items of an intact record. Raises ValueError for an unknown or malformed item."""
    offset = 0
    while offset < len(payload):
        if offset + _ITEM.size > len(payload):
            raise ValueError("an item is cut short")
        number, length = _ITEM.unpack_from(payload, offset)
        start, offset = offset + _ITEM.size, offset + _ITEM.size + length
        if offset > len(payload):
            raise ValueError("an item is cut short")
        if number not in ItemKind._value2member_map_:
            raise ValueError(f"item kind {number} is unknown to this version")
        kind = ItemKind(number)
        yield kind, _decode_item(kind, bytes(payload[start:offset]))


def _decode_item(kind: ItemKind, body: bytes) -> Head | SnapshotMeta | Entry | HardState:
    match kind:
        case ItemKind.ENTRY:
            return wire.decode_entry(body)
        case ItemKind.BASE | ItemKind.RESET:
            return wire.decode_snapshot_meta(body)
        case ItemKind.HARD_STATE:
            return HardState(*_unpack(_HARD_STATE, body))
        case ItemKind.HEAD:
            return Head(*_unpack(_HEAD, body))


def _unpack(layout: struct.Struct, body: bytes) -> tuple[int, ...]:
    if len(body) != layout.size:
        raise ValueError(f"an item of {len(body)} bytes in place of {layout.size}")
    return layout.unpack(body)
