"""Packed frames, which peer protocol 2 uses for a frame with a single append request, heartbeat or response.

A lone write waits while these messages are encoded and decoded one after the other, and protobuf is slow for this. A
packed frame consists of one byte for its kind, and the fields of its message in a fixed layout. The sender and the
receiver are those of the stream.

    1  append request without entries    term, prev_index, prev_term, commit_index, is_notice
    2  append request with one entry     the same, and then the entry's commands; the entry has the request's term
    3  append response                   term, prev_index, accepted, match_index, conflict_index, conflict_term
    4  heartbeat                         term, commit_index, read_round, receiver_is_silent
    5  heartbeat response                term, read_round, severity

Numbers begin with the lowest byte. The severity has four bytes, other numbers eight, and a boolean one. All other
frames are protobuf messages, which never begin with a byte below 8.
"""

from __future__ import annotations

import struct
from struct import Struct
from typing import Any, Final

from raftkv.errors import PeerError
from raftkv.raft.messages import AppendRequest, AppendResponse, HeartbeatRequest, HeartbeatResponse, Message
from raftkv.raft.types import Entry, EntryKind, NodeId
from raftkv.wire import COUNTER_MAX, check_append

_EMPTY_APPEND, _APPEND, _APPEND_RESPONSE, _HEARTBEAT, _HEARTBEAT_RESPONSE = range(1, 6)
_append: Final = Struct("<BQQQQ?")
_append_response: Final = Struct("<BQQ?QQQ")
_heartbeat: Final = Struct("<BQQQ?")
_heartbeat_response: Final = Struct("<BQQI")


def pack(message: Message) -> bytes | None:
    """Return a packed frame with this message, or None if the message needs protobuf."""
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


def is_packed(frame: bytes) -> bool:
    return b"\x00" < frame < b"\x08"


def unpack(frame: bytes, sender: NodeId, receiver: NodeId) -> Message:
    """Return the message in a packed frame, which is checked like one from `raftkv.wire.decode_message`.

    Raises:
        PeerError: the frame is malformed or of an unknown kind.
    """
    try:
        return _unpack(frame, sender, receiver)
    except (ValueError, struct.error) as error:
        raise PeerError(f"malformed packed frame of kind {frame[0]} from member {sender:x}: {error}") from error


def _unpack(frame: bytes, sender: NodeId, receiver: NodeId) -> Message:
    kind = frame[0]
    if kind == _APPEND_RESPONSE:
        return AppendResponse(sender, receiver, *_fields(_append_response, frame, term_min=0))
    if kind == _HEARTBEAT:
        return HeartbeatRequest(sender, receiver, *_fields(_heartbeat, frame, term_min=1))
    if kind == _HEARTBEAT_RESPONSE:
        return HeartbeatResponse(sender, receiver, *_fields(_heartbeat_response, frame, term_min=0))
    if kind == _EMPTY_APPEND:
        request = AppendRequest(sender, receiver, *_fields(_append, frame, term_min=1))
    elif kind == _APPEND:
        term, prev_index, prev_term, commit_index, is_notice = _fields(_append, frame[: _append.size], term_min=1)
        if prev_index == COUNTER_MAX:
            raise ValueError("the entry's index is not in 1 .. 2**63-1")
        entry = Entry(prev_index + 1, term, EntryKind.COMMANDS, frame[_append.size :])
        request = AppendRequest(sender, receiver, term, prev_index, prev_term, commit_index, is_notice, (entry,))
    else:
        raise ValueError("this kind is unknown to this version")
    check_append(request)
    return request


def _fields(layout: Struct, frame: bytes, *, term_min: int) -> tuple[Any, ...]:
    """Return the fields of a message, of which the term is the first."""
    fields = layout.unpack(frame)[1:]
    if fields[0] < term_min or max(fields) > COUNTER_MAX:
        raise ValueError(f"the term must be at least {term_min}, and each number at most 2**63-1: {fields}")
    return fields
