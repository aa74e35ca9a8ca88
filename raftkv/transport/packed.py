"""Fixed layouts for the frequent messages. A single one travels in the field `Frame.packed`.

The latency of a single request includes encoding and decoding these messages one after the other, which is slow with
protobuf's library. A packed message is one byte for its kind, followed by its fields. Sender and receiver are those of
the stream.

    1  append request without entries    term, prev_index, prev_term, commit_index, is_notice
    2  append request with one entry     the same, and then the entry's commands; the entry has the request's term
    3  append response                   term, prev_index, accepted, match_index, conflict_index, conflict_term
    4  heartbeat                         term, commit_index, read_round, receiver_is_silent
    5  heartbeat response                term, read_round, severity
    6  ReadIndex request                 term, context
    7  ReadIndex response                term, context, index, rejected
    8  one forwarded proposal            term, and then its commands

Numbers are little-endian. The severity has four bytes, other numbers eight, and a boolean one.

The layouts never change. Optional data goes into another field of the frame, or into a message that is not packed.

A member of protocol 2 sends packed messages bare, without a `Frame` around them. They are recognized by their first
byte, since no protobuf message begins with a byte below 8. This node accepts them, but sends only valid protobuf,
which proxies can parse. Members before protocol 3 get no packed messages, and kinds 6 to 8 need protocol 5.
"""

from __future__ import annotations

import struct
from struct import Struct
from typing import Any, Final

from raftkv.errors import PeerError
from raftkv.pb import peer_pb2
from raftkv.pb.varint import varint
from raftkv.raft.messages import (
    AppendRequest,
    AppendResponse,
    HeartbeatRequest,
    HeartbeatResponse,
    Message,
    ProposeRequest,
    ReadIndexRequest,
    ReadIndexResponse,
)
from raftkv.raft.types import Entry, EntryKind, NodeId, Proposal
from raftkv.transport.handshake import PACKED_FIELD, PACKED_FORWARDING, PROTOCOL_HIGHEST
from raftkv.wire import COUNTER_MAX, check_append

_EMPTY_APPEND, _APPEND, _APPEND_RESPONSE, _HEARTBEAT, _HEARTBEAT_RESPONSE = range(1, 6)
_READ, _READ_RESPONSE, _PROPOSAL = range(6, 9)
_append: Final = Struct("<BQQQQ?")
_append_response: Final = Struct("<BQQ?QQQ")
_heartbeat: Final = Struct("<BQQQ?")
_heartbeat_response: Final = Struct("<BQQI")
_read: Final = Struct("<BQQ")
_read_response: Final = Struct("<BQQQ?")
_proposal: Final = Struct("<BQ")
_TAG: Final = varint(peer_pb2.Frame.PACKED_FIELD_NUMBER << 3 | 2)
"""The first byte of the field `packed`. Wire type 2 means that a length follows."""


def frame_around(packed: bytes) -> bytes:
    """Return a serialized `Frame` that contains only this packed message."""
    return b"".join((_TAG, varint(len(packed)), packed))


def packed_in(frame: bytes) -> bytes | None:
    """Return the packed message of a frame that contains nothing else; None if protobuf must parse the frame."""
    size = len(frame)
    if size > 2 and frame[:1] == _TAG:
        start = 2 if size < 2 + 2**7 else 3 if size < 3 + 2**14 else 4  # A byte of the length holds seven bits.
        return frame[start:] if frame[1:start] == varint(size - start) else None
    return frame if b"\x00" < frame < b"\x08" else None


def pack(message: Message, protocol: int = PROTOCOL_HIGHEST) -> bytes | None:
    """Return the message in its fixed layout, or None if it has none in the peer's protocol."""
    if protocol < PACKED_FIELD:
        return None
    if isinstance(message, AppendRequest):
        return _pack_append(message)
    if isinstance(message, AppendResponse):
        return _append_response.pack(
            _APPEND_RESPONSE,
            message.term,
            message.prev_index,
            message.accepted,
            message.match_index,
            message.conflict_index,
            message.conflict_term,
        )
    if isinstance(message, HeartbeatRequest):
        return _heartbeat.pack(
            _HEARTBEAT, message.term, message.commit_index, message.read_round, message.receiver_is_silent
        )
    if isinstance(message, HeartbeatResponse):
        return _heartbeat_response.pack(_HEARTBEAT_RESPONSE, message.term, message.read_round, message.severity)
    return _pack_forwarding(message) if protocol >= PACKED_FORWARDING else None


def _pack_forwarding(message: Message) -> bytes | None:
    if isinstance(message, ReadIndexRequest) and message.context <= COUNTER_MAX:
        return _read.pack(_READ, message.term, message.context)
    if isinstance(message, ReadIndexResponse) and message.context <= COUNTER_MAX:
        return _read_response.pack(_READ_RESPONSE, message.term, message.context, message.index, message.rejected)
    if isinstance(message, ProposeRequest) and len(message.proposals) == 1:
        (proposal,) = message.proposals
        if proposal.kind is EntryKind.COMMANDS:
            return _proposal.pack(_PROPOSAL, message.term) + proposal.data
    return None


def _pack_append(message: AppendRequest) -> bytes | None:
    kind, commands = _EMPTY_APPEND, b""
    if message.entries:
        entry = message.entries[0]
        if len(message.entries) > 1 or entry.kind is not EntryKind.COMMANDS or entry.term != message.term:
            return None
        kind, commands = _APPEND, entry.data
    head = _append.pack(
        kind, message.term, message.prev_index, message.prev_term, message.commit_index, message.is_notice
    )
    return head + commands


def unpack(packed: bytes, sender: NodeId, receiver: NodeId) -> Message:
    """Decode a packed message, with the same checks as `raftkv.wire.decode_message`.

    Raises:
        PeerError: it is malformed or of an unknown kind.
    """
    try:
        return _unpack(packed, sender, receiver)
    except (ValueError, struct.error) as error:
        raise PeerError(f"malformed packed message of kind {packed[0]} from member {sender:x}: {error}") from error


def _unpack(packed: bytes, sender: NodeId, receiver: NodeId) -> Message:
    kind = packed[0]
    if kind == _APPEND_RESPONSE:
        return AppendResponse(sender, receiver, *_fields(_append_response, packed, term_min=0))
    if kind == _HEARTBEAT:
        return HeartbeatRequest(sender, receiver, *_fields(_heartbeat, packed, term_min=1))
    if kind == _HEARTBEAT_RESPONSE:
        return HeartbeatResponse(sender, receiver, *_fields(_heartbeat_response, packed, term_min=0))
    if kind == _READ:
        return ReadIndexRequest(sender, receiver, *_fields(_read, packed, term_min=0))
    if kind == _READ_RESPONSE:
        return ReadIndexResponse(sender, receiver, *_fields(_read_response, packed, term_min=0))
    if kind == _PROPOSAL:
        (term,) = _fields(_proposal, packed[: _proposal.size], term_min=0)
        return ProposeRequest(sender, receiver, term, (Proposal(packed[_proposal.size :], EntryKind.COMMANDS),))
    return _unpack_append(packed, sender, receiver)


def _unpack_append(packed: bytes, sender: NodeId, receiver: NodeId) -> AppendRequest:
    kind = packed[0]
    if kind == _EMPTY_APPEND:
        request = AppendRequest(sender, receiver, *_fields(_append, packed, term_min=1))
    elif kind == _APPEND:
        term, prev_index, prev_term, commit_index, is_notice = _fields(_append, packed[: _append.size], term_min=1)
        if prev_index == COUNTER_MAX:
            raise ValueError("the entry's index is not in 1 .. 2**63-1")
        entry = Entry(prev_index + 1, term, EntryKind.COMMANDS, packed[_append.size :])
        request = AppendRequest(sender, receiver, term, prev_index, prev_term, commit_index, is_notice, (entry,))
    else:
        raise ValueError("this kind is unknown to this version")
    check_append(request)
    return request


def _fields(layout: Struct, packed: bytes, *, term_min: int) -> tuple[Any, ...]:
    """Return the fields of a message, of which the term is the first."""
    fields = layout.unpack(packed)[1:]
    if fields[0] < term_min or max(fields) > COUNTER_MAX:
        raise ValueError(f"the term must be at least {term_min}, and each number at most 2**63-1: {fields}")
    return fields
