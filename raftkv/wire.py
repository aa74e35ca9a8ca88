"""Conversion between the Raft core's types and protobuf: entries, memberships, snapshots and messages.

    raft.messages.Message  ◄─ encode_message / decode_message ─►  pb.peer_pb2.Message     (snapshots)
    raft.messages.Message  ─ FrameEncoder.encode ──────────────►  bytes of pb.peer_pb2.Frame    (peer streams)
    raft.types.Entry       ◄─ encode_entry_parts / decode_entry►  bytes of pb.peer_pb2.Entry    (log)
    raft.types.SnapshotMeta, Membership                     likewise
    errors.RequestError    ◄─ encode_error / decode_error ─────►  pb.store_pb2.Failure    (responses, also stored ones)

Input may come from a peer of another version, from an untrusted host, or from a damaged disk, so every decoded value is
checked. The results satisfy the invariants of `raftkv.raft.types` and `raftkv.raft.messages`, and cannot fail an
assertion in the core. Only the core checks whether values are plausible, such as a match index beyond the end of the
log.

`decode_message` raises `PeerError`. Functions that decode data that this node itself has written raise `ValueError`.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from operator import attrgetter
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.errors import Code, Outcome, PeerError, RequestError, request_error
from raftkv.pb import peer_pb2, store_pb2
from raftkv.pb.tags import tag_of
from raftkv.pb.varint import uncached_varint, varint
from raftkv.raft import messages as m
from raftkv.raft.types import Entry, EntryKind, Membership, NodeId, Proposal, SnapshotMeta

COUNTER_MAX: Final = 2**63 - 1
"""Maximum value of indexes and terms, so that a value plus one still fits into 64 bits."""


# Values ---------------------------------------------------------------------------------------------------------------


def encode_snapshot_meta(meta: SnapshotMeta) -> bytes:
    return _snapshot_meta_to_pb(meta).SerializeToString()


def decode_snapshot_meta(data: bytes) -> SnapshotMeta:
    """Raises ValueError if the data is malformed."""
    return _snapshot_meta_from_pb(_parse(peer_pb2.SnapshotMeta, data))


def encode_entry_parts(entry: Entry) -> tuple[bytes, bytes]:
    """Encode a log entry in two parts, which together are one protobuf message.

    The second part is `entry.data` itself, so that the payload is copied only once. Protobuf allows any order of
    fields.
    """
    data = entry.data
    head = _ENTRY_LAYOUT % (uncached_varint(entry.index), varint(entry.term), varint(entry.kind), varint(len(data)))
    if entry.membership is not None:
        head = peer_pb2.Entry(membership=_membership_to_pb(entry.membership)).SerializeToString() + head
    return head, data


def _layout(message: Any, *names: str) -> bytes:
    """Return a template for the operator `%`, which takes one varint for each of these fields: its number or its length.

    Filling in a template is faster than creating and serializing a protobuf message.
    """
    return b"".join(tag_of(message, name).replace(b"%", b"%%") + b"%b" for name in names)


_ENTRY_LAYOUT: Final = _layout(peer_pb2.Entry, "index", "term", "kind", "data")


def entry_checksum(data: bytes) -> int:
    """Return the checksum by which the continuous backup identifies the data of an entry. It is never 0, which means
    unknown.
    """
    return 1 << 32 | zlib.crc32(data)


def decode_entry(data: bytes) -> Entry:
    """Raises ValueError if the data is malformed, or the entry's kind is unknown."""
    return _entry_from_pb(_parse(peer_pb2.Entry, data))


def encode_error(error: RequestError) -> store_pb2.Failure:
    outcome = store_pb2.Failure.NOT_APPLIED if error.outcome is Outcome.NOT_APPLIED else store_pb2.Failure.UNKNOWN
    code = int(error.code or Code.UNKNOWN)
    return store_pb2.Failure(code=code, message=error.message, outcome=outcome, advice=error.advice)


def decode_error(failure: store_pb2.Failure) -> RequestError:
    """Decode an error. An outcome that this version does not define becomes UNKNOWN."""
    outcome = Outcome.NOT_APPLIED if failure.outcome == store_pb2.Failure.NOT_APPLIED else Outcome.UNKNOWN
    return request_error(failure.code, failure.message, outcome=outcome)


def _parse(cls: Any, data: bytes) -> Any:
    try:
        return cls.FromString(data)
    except DecodeError as error:
        raise ValueError(f"{len(data)} bytes are not a {cls.DESCRIPTOR.name}: {error}") from error


def _membership_to_pb(membership: Membership) -> peer_pb2.Membership:
    return peer_pb2.Membership(
        voters=sorted(membership.voters),
        outgoing_voters=sorted(membership.outgoing_voters),
        learners=sorted(membership.learners),
        learners_next=sorted(membership.learners_next),
    )


def _membership_from_pb(pb: peer_pb2.Membership) -> Membership:
    membership = Membership(
        voters=_node_set("voters", pb.voters),
        outgoing_voters=_node_set("outgoing voters", pb.outgoing_voters),
        learners=_node_set("learners", pb.learners),
        learners_next=_node_set("learners to be", pb.learners_next),
    )
    both = membership.learners & (membership.voters | membership.outgoing_voters)
    _require(not both, "learners {} are voters too", sorted(both))
    stray = membership.learners_next - (membership.outgoing_voters - membership.voters)
    _require(not stray, "learners to be {} are not leaving voters", sorted(stray))
    _require(bool(membership.voters) or not membership.members, "members {} without a voter", membership.members)
    return membership


def _node_set(what: str, ids: Iterable[NodeId]) -> frozenset[NodeId]:
    listed = list(ids)
    distinct = frozenset(listed)
    _require(len(distinct) == len(listed), "{} {} name a member twice", what, listed)
    _require(0 not in distinct, "{} {} name member 0", what, listed)
    return distinct


def _snapshot_meta_to_pb(meta: SnapshotMeta) -> peer_pb2.SnapshotMeta:
    return peer_pb2.SnapshotMeta(index=meta.index, term=meta.term, membership=_membership_to_pb(meta.membership))


def _snapshot_meta_from_pb(pb: peer_pb2.SnapshotMeta) -> SnapshotMeta:
    _check_position("snapshot", pb.index, pb.term)
    return SnapshotMeta(index=pb.index, term=pb.term, membership=_membership_from_pb(pb.membership))


_ENTRY_KINDS: Final[dict[int, EntryKind]] = {kind.value: kind for kind in EntryKind}


def _entry_kind(number: int) -> EntryKind:
    kind = _ENTRY_KINDS.get(number)
    if kind is None:
        raise ValueError(f"entry kind {number} is unknown to this version")
    return kind


def _entry_from_pb(pb: peer_pb2.Entry) -> Entry:
    index, term, number, data = _entry_values(pb)
    kind = _entry_kind(number)
    if not (0 < index <= COUNTER_MAX and 0 < term <= COUNTER_MAX):
        raise ValueError(f"entry {index}@{term}: index and term must be in 1 .. 2**63-1")
    has_membership = pb.HasField("membership")
    if has_membership != (kind is EntryKind.MEMBERSHIP):
        raise ValueError(
            f"entry {index}@{term} of kind {kind.name} {'with' if has_membership else 'without'} a membership"
        )
    if not has_membership:
        return Entry(index, term, kind, data)
    membership = _membership_from_pb(pb.membership)
    _require(bool(membership.voters), "entry {}@{}: a membership without voters", index, term)
    return Entry(index, term, kind, data, membership)


_entry_values: Final[Callable[[peer_pb2.Entry], tuple[int, int, int, bytes]]] = attrgetter(
    "index", "term", "kind", "data"
)


# Messages -------------------------------------------------------------------------------------------------------------


class FrameEncoder:
    """Encodes messages for the streams to peers.

    A leader usually sends the same message to every follower. If a message differs from the last one only in its sender
    or receiver, the other fields are not encoded again.
    """

    def __init__(self) -> None:
        self._content: tuple[Any, ...] = ()
        self._encoded = b""

    def encode(self, message: m.Message) -> bytes:
        """Encode a frame with one message. Such frames can be joined into one, because they have no other fields."""
        content = _KINDS_BY_CLASS[type(message)].content(message)
        if content != self._content:
            self._content, self._encoded = content, _encode_content(*content)
        address = _encoded_address(message.sender, message.receiver)
        return b"".join((_MESSAGE_TAG, varint(len(address) + len(self._encoded)), address, self._encoded))


_MESSAGE_TAG: Final = tag_of(peer_pb2.Frame, "messages")


@lru_cache(maxsize=64)
def _encoded_address(sender: NodeId, receiver: NodeId) -> bytes:
    return peer_pb2.Message(sender=sender, receiver=receiver).SerializeToString()


def encode_message(message: m.Message) -> peer_pb2.Message:
    """Convert a message of the Raft core to protobuf."""
    return peer_pb2.Frame.FromString(FrameEncoder().encode(message)).messages[0]


def _encode_content(cls: type[m.Message], term: int, *values: Any) -> bytes:
    """Encode a message without its sender and receiver, given the result of `_MessageKind.content`."""
    kind = _KINDS_BY_CLASS[cls]
    body = [kind.body_layout % tuple(map(varint, values[: len(kind.fields)]))]
    if kind.part is not None:
        for head, payload in kind.part.encode(values[-1]):
            body += (kind.part_tag, varint(len(head) + len(payload)), head, payload)
    return b"".join((kind.layout % (varint(term), varint(sum(map(len, body)))), *body))


def decode_message(pb: peer_pb2.Message) -> m.Message:
    """Convert a message from a peer.

    Raises:
        PeerError: the message is malformed or of an unknown kind. The caller must then close the stream.
    """
    try:
        return _message_from_pb(pb)
    except ValueError as error:
        name = pb.WhichOneof("body") or "message"
        raise PeerError(f"malformed {name} from member {pb.sender:x}: {error}") from error


def _message_from_pb(pb: peer_pb2.Message) -> m.Message:
    name = pb.WhichOneof("body")
    if name is None:
        raise ValueError("no body known to this version")
    kind = _KINDS_BY_NAME[name]
    sender, receiver, term, body = kind.envelope_and_body(pb)
    if not sender or not receiver:
        raise ValueError(f"sender {sender:x} and receiver {receiver:x} must not be 0")
    if not 0 < term <= COUNTER_MAX and (term or not kind.may_have_term_0):
        raise ValueError(f"term {term} is not in 1 .. 2**63-1")
    values = kind.values(body)
    if values and max(values) > COUNTER_MAX:
        _check_counters(kind.fields, values)
    if (part := kind.part) is not None:
        values = (*values, part.from_pb(getattr(body, part.name)))
    message: m.Message = kind.cls(sender, receiver, term, *values)
    if kind.check is not None:
        kind.check(message)
    return message


def _proposal_from_pb(pb: peer_pb2.Proposal) -> Proposal:
    return Proposal(data=pb.data, kind=_entry_kind(pb.kind))


def _encode_proposal_parts(proposal: Proposal) -> tuple[bytes, bytes]:
    return _PROPOSAL_LAYOUT % (varint(proposal.kind), varint(len(proposal.data))), proposal.data


_PROPOSAL_LAYOUT: Final = _layout(peer_pb2.Proposal, "kind", "data")

# Checks ---------------------------------------------------------------------------------------------------------------

_Check = Callable[[Any], None]


def _require(truth: bool, text: str, *values: object) -> None:
    if not truth:
        raise ValueError(text.format(*values))


def _check_position(what: str, index: int, term: int) -> None:
    """Check the index and the term of a log position in a message. Index and term are 0 before the first entry."""
    if index > COUNTER_MAX or term > COUNTER_MAX or (index == 0) != (term == 0):
        raise ValueError(f"{what} {index}@{term} is not a valid log position")


def _check_candidate(message: m.PreVoteRequest | m.VoteRequest) -> None:
    _check_position("last entry", message.last_index, message.last_term)
    # A candidate's log has no entries of the term in which it campaigns.
    _require(message.last_term < message.term, "last term {} is not below term {}", message.last_term, message.term)


def check_append(message: m.AppendRequest) -> None:
    """Raise ValueError unless the positions and entries of a received append request fit together."""
    index, term, entries = message.prev_index, message.prev_term, message.entries
    if not index or not term:  # The upper limits of both were already checked.
        _check_position("previous entry", index, term)
    if entries and message.is_notice:
        raise ValueError(f"a notice with {len(entries)} entries")
    for entry in entries:
        index += 1
        if entry.index != index or entry.term < term:
            raise ValueError(f"entry {entry} follows {index - 1}@{term}")
        term = entry.term
    if term > message.term:
        raise ValueError(f"entry {index}@{term} is newer than the message's term {message.term}")


def _check_install(message: m.InstallSnapshot) -> None:
    meta = message.snapshot
    _require(meta.index > 0, "an empty snapshot")
    _require(meta.term <= message.term, "snapshot {}@{} is newer than term {}", meta.index, meta.term, message.term)
    _require(bool(meta.membership.voters), "snapshot {}@{} has no voters", meta.index, meta.term)


def _check_proposals(message: m.ProposeRequest) -> None:
    _require(bool(message.proposals), "no proposals")
    for proposal in message.proposals:
        # Only a leader creates entries of other kinds than commands.
        _require(proposal.kind is EntryKind.COMMANDS, "a proposal of kind {} cannot be forwarded", proposal.kind.name)


def _check_counters(fields: Sequence[str], values: Sequence[int]) -> None:
    for field, value in zip(fields, values, strict=True):
        if field in _COUNTERS and value > COUNTER_MAX:
            raise ValueError(f"{field} {value} is not in 0 .. 2**63-1")


_COUNTERS: Final = frozenset(
    {
        "last_index",
        "last_term",
        "prev_index",
        "prev_term",
        "commit_index",
        "match_index",
        "conflict_index",
        "conflict_term",
    }
    | {"index"}
)

# Kinds of messages ----------------------------------------------------------------------------------------------------


class _Part(NamedTuple):
    """A field that must be converted: the entries, proposals or snapshot of a message.

    `encode` returns two byte strings for each occurrence of the field, which together are a protobuf message.
    """

    name: str
    encode: Callable[[Any], Iterable[tuple[bytes, bytes]]]
    from_pb: Callable[[Any], Any]


_ENTRIES: Final = _Part("entries", partial(map, encode_entry_parts), lambda pbs: tuple(map(_entry_from_pb, pbs)))
_PROPOSALS: Final = _Part(
    "proposals", partial(map, _encode_proposal_parts), lambda pbs: tuple(map(_proposal_from_pb, pbs))
)
_SNAPSHOT: Final = _Part("snapshot", lambda meta: [(encode_snapshot_meta(meta), b"")], _snapshot_meta_from_pb)


class _MessageKind:
    """Describes one kind of message.

    Args:
        cls: its class. After sender, receiver and term, the class has the same fields as the protobuf body.
        name: the name of its protobuf body.
        part: the last field, if it needs a conversion.
        check: checks the values of a received message.

    Attributes:
        fields: the names of the fields that are numbers or booleans.
        layout, body_layout: templates for the term and the length of the body, and for `fields` (`_layout`).
        content: returns the class, the term, and the values of `fields` and `part` of a message.
        envelope_and_body: returns the sender, the receiver, the term and the body of a protobuf message.
        values: returns the values of `fields` of a protobuf body.
    """

    def __init__(self, cls: type[Any], name: str, *, part: _Part | None = None, check: _Check | None = None) -> None:
        fields_and_part = cls.__match_args__[3:]
        body = getattr(peer_pb2, cls.__name__)
        self.cls = cls
        self.name = name
        self.fields = fields = fields_and_part if part is None else fields_and_part[:-1]
        self.layout = _layout(peer_pb2.Message, "term", name)
        self.body_layout = _layout(body, *fields)
        self.part_tag = b"" if part is None else tag_of(body, part.name)
        self.part = part
        self.check = check
        self.may_have_term_0 = cls in _TERM_0_ALLOWED
        self.content: Callable[[Any], tuple[Any, ...]] = attrgetter("__class__", "term", *fields_and_part)
        self.envelope_and_body: Callable[[Any], tuple[Any, ...]] = attrgetter("sender", "receiver", "term", name)
        # With a single name, `attrgetter` would not return a tuple.
        self.values: Callable[[Any], Sequence[Any]] = (
            attrgetter(*fields) if len(fields) > 1 else lambda body: [getattr(body, field) for field in fields]
        )


# A node that has not seen any term yet sends some messages with term 0. Messages that only leaders or candidates send
# always have a term above 0.
_TERM_0_ALLOWED: Final = frozenset(
    {m.PreVoteResponse, m.VoteResponse, m.AppendResponse, m.HeartbeatResponse}
    | {m.TransferLeadership, m.ProposeRequest, m.ProposeRejected, m.ReadIndexRequest, m.ReadIndexResponse}
)
_KINDS: Final = (
    _MessageKind(m.PreVoteRequest, "pre_vote_request", check=_check_candidate),
    _MessageKind(m.PreVoteResponse, "pre_vote_response"),
    _MessageKind(m.VoteRequest, "vote_request", check=_check_candidate),
    _MessageKind(m.VoteResponse, "vote_response"),
    _MessageKind(m.AppendRequest, "append_request", part=_ENTRIES, check=check_append),
    _MessageKind(m.AppendResponse, "append_response"),
    _MessageKind(m.HeartbeatRequest, "heartbeat_request"),
    _MessageKind(m.HeartbeatResponse, "heartbeat_response"),
    _MessageKind(m.InstallSnapshot, "install_snapshot", part=_SNAPSHOT, check=_check_install),
    _MessageKind(m.TimeoutNow, "timeout_now"),
    _MessageKind(m.Resigned, "resigned"),
    _MessageKind(m.TransferLeadership, "transfer_leadership"),
    _MessageKind(m.ProposeRequest, "propose_request", part=_PROPOSALS, check=_check_proposals),
    _MessageKind(m.ProposeRejected, "propose_rejected"),
    _MessageKind(m.ReadIndexRequest, "read_index_request"),
    _MessageKind(m.ReadIndexResponse, "read_index_response"),
)
_KINDS_BY_CLASS: Final = {kind.cls: kind for kind in _KINDS}
_KINDS_BY_NAME: Final = {kind.name: kind for kind in _KINDS}
