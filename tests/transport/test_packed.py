"""Packed messages travel in valid protobuf frames, and are checked like other messages.

A *packed* message is a frequent Raft message in a fixed binary layout.
"""

from __future__ import annotations

import random
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv import wire
from raftkv.errors import PeerError
from raftkv.pb import peer_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.raft.messages import (
    AppendRequest,
    AppendResponse,
    HeartbeatRequest,
    HeartbeatResponse,
    ProposeRequest,
    ReadIndexRequest,
    ReadIndexResponse,
    TimeoutNow,
)
from raftkv.raft.types import Proposal
from raftkv.transport.packed import frame_around, pack, packed_in, unpack

MAX = wire.COUNTER_MAX
ENTRY = Entry(8, 3, EntryKind.COMMANDS, b"commands")
APPEND = AppendRequest(sender=1, receiver=2, term=3, prev_index=7, prev_term=2, commit_index=6, entries=(ENTRY,))
HEARTBEAT = HeartbeatRequest(sender=1, receiver=2, term=3, commit_index=4, read_round=5, receiver_is_silent=True)
PROPOSE = ProposeRequest(sender=1, receiver=2, term=3, proposals=(Proposal(b"commands"),))
READ = ReadIndexRequest(sender=1, receiver=2, term=3, context=MAX)
READ_RESPONSE = ReadIndexResponse(sender=1, receiver=2, term=3, context=4, index=5)
FORWARDING = [PROPOSE, READ, READ_RESPONSE, replace(READ_RESPONSE, term=0, index=0, rejected=True)]
PACKED = [
    *FORWARDING,
    APPEND,
    replace(APPEND, entries=(replace(ENTRY, data=b""),)),
    replace(APPEND, entries=()),
    replace(APPEND, entries=(), is_notice=True),
    replace(APPEND, entries=(), prev_index=0, prev_term=0),
    AppendResponse(sender=1, receiver=2, term=MAX, prev_index=4, accepted=True, match_index=MAX),
    AppendResponse(sender=1, receiver=2, term=0, prev_index=4, accepted=False, conflict_index=5, conflict_term=6),
    HEARTBEAT,
    HeartbeatResponse(sender=1, receiver=2, term=3, read_round=MAX, severity=2),
]


@pytest.mark.parametrize("message", PACKED)
def test_a_message_is_equal_after_packing_and_unpacking(message):
    frame = frame_around(pack(message))

    assert unpack(packed_in(frame), 1, 2) == message


@pytest.mark.parametrize("size", [1, 127, 128, 2**14 - 1, 2**14, 2**21 - 1])
def test_a_frame_with_a_packed_message_is_the_same_as_from_protobuf(size):
    packed = b"p" * size
    frame = peer_pb2.Frame(packed=packed).SerializeToString()

    assert frame_around(packed) == frame
    assert packed_in(frame) == packed


def test_the_layout_of_a_packed_append_request_does_not_change():
    numbers = b"".join(number.to_bytes(8, "little") for number in (3, 7, 2, 6))

    assert pack(APPEND) == b"\x02" + numbers + b"\x00commands"


@pytest.mark.parametrize(
    "message",
    [
        replace(APPEND, entries=(ENTRY, replace(ENTRY, index=9))),
        replace(APPEND, entries=(replace(ENTRY, term=2),)),
        replace(APPEND, entries=(Entry(8, 3, EntryKind.NOOP),)),
        TimeoutNow(sender=1, receiver=2, term=3),
        replace(PROPOSE, proposals=PROPOSE.proposals * 2),
        replace(READ, context=MAX + 1),
        replace(READ_RESPONSE, context=MAX + 1),
    ],
    ids=[
        "two entries",
        "entry of an earlier term",
        "entry without commands",
        "rare message",
        "two proposals",
        "request with a large context",
        "response with a large context",
    ],
)
def test_a_message_that_has_no_fixed_layout_is_not_packed(message):
    assert pack(message) is None


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"hello": peer_pb2.Hello()},
        {"messages": [wire.encode_message(APPEND)]},
        {"removed": True},
        {"removed": True, "packed": pack(APPEND)},
        {"packed": bytes(2**21)},
    ],
)
def test_a_frame_with_other_fields_or_a_huge_message_is_left_to_protobuf(fields):
    assert packed_in(peer_pb2.Frame(**fields).SerializeToString()) is None


def test_a_frame_that_is_cut_short_is_left_to_protobuf():
    frame = frame_around(b"p" * 200)

    assert {packed_in(frame[:size]) for size in range(len(frame))} == {None}


@pytest.mark.parametrize(
    "frame",
    [
        b"\x07",
        b"\x09",
        pack(PROPOSE)[:8],
        pack(replace(READ_RESPONSE, index=MAX + 1)),
        b"\x00\x00",
        pack(APPEND)[:20],
        pack(HEARTBEAT) + b"\x00",
        pack(replace(HEARTBEAT, term=0)),
        pack(replace(HEARTBEAT, commit_index=MAX + 1)),
        pack(replace(APPEND, prev_index=MAX)),
        pack(replace(APPEND, prev_index=0)),
        pack(replace(APPEND, prev_term=4)),
        pack(replace(APPEND, is_notice=True)),
    ],
)
def test_a_malformed_packed_message_is_refused(frame):
    with pytest.raises(PeerError, match="malformed packed message"):
        unpack(frame, 1, 2)


def unpacked_or_none(frame):
    try:
        return unpack(frame, 1, 2)
    except PeerError:
        return None


@pytest.mark.long
@settings(max_examples=500, deadline=None, database=None, derandomize=True)
@given(st.sampled_from(PACKED), st.lists(st.tuples(st.integers(0, 50), st.sampled_from([0, 1, 2, 5, 127, 128, 255]))))
def test_a_damaged_packed_message_is_accepted_only_if_protobuf_accepts_its_message(message, changes):
    frame = bytearray(pack(message))
    for position, byte in changes:
        frame[position % len(frame)] = byte

    found = unpacked_or_none(bytes(frame))

    assert found is None or wire.decode_message(wire.encode_message(found)) == found


def test_a_damaged_frame_has_the_same_packed_message_as_for_protobuf_or_is_left_to_it():
    rng, accepted = random.Random(0), 0
    for _ in range(3000):
        frame = bytearray(frame_around(rng.randbytes(rng.choice([1, 2, 126, 127, 128, 129, 2**14 - 1, 2**14]))))
        at = rng.randrange(1, 5)
        frame[at : at + rng.randrange(2)] = rng.randbytes(rng.randrange(2))

        if (packed := packed_in(bytes(frame))) is not None:
            accepted += 1
            assert peer_pb2.Frame.FromString(bytes(frame)) == peer_pb2.Frame(packed=packed)
    assert 500 < accepted < 2500
