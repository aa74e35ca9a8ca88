from raftkv.pb import rpc_pb2 as _rpc_pb2
from raftkv.pb import store_pb2 as _store_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class TieBreakerTrial(_message.Message):
    __slots__ = ("trouble",)
    TROUBLE_FIELD_NUMBER: _ClassVar[int]
    trouble: str
    def __init__(self, trouble: _Optional[str] = ...) -> None: ...

class Roster(_message.Message):
    __slots__ = ("cluster_id", "index", "table", "claim", "sender", "run_id", "to_clone", "list_ids")
    class ListIdsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    TO_CLONE_FIELD_NUMBER: _ClassVar[int]
    LIST_IDS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    index: int
    table: _store_pb2.MemberTable
    claim: Claim
    sender: int
    run_id: int
    to_clone: bool
    list_ids: _containers.ScalarMap[int, int]
    def __init__(self, cluster_id: _Optional[int] = ..., index: _Optional[int] = ..., table: _Optional[_Union[_store_pb2.MemberTable, _Mapping]] = ..., claim: _Optional[_Union[Claim, _Mapping]] = ..., sender: _Optional[int] = ..., run_id: _Optional[int] = ..., to_clone: _Optional[bool] = ..., list_ids: _Optional[_Mapping[int, int]] = ...) -> None: ...

class Claim(_message.Message):
    __slots__ = ("lineage", "term", "last_index", "commit_index", "commit_checksum", "write_index", "write_index_max", "is_leader", "is_serving", "voters", "has_writes")
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMIT_CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    WRITE_INDEX_FIELD_NUMBER: _ClassVar[int]
    WRITE_INDEX_MAX_FIELD_NUMBER: _ClassVar[int]
    IS_LEADER_FIELD_NUMBER: _ClassVar[int]
    IS_SERVING_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    HAS_WRITES_FIELD_NUMBER: _ClassVar[int]
    lineage: _containers.RepeatedScalarFieldContainer[int]
    term: int
    last_index: int
    commit_index: int
    commit_checksum: int
    write_index: int
    write_index_max: int
    is_leader: bool
    is_serving: bool
    voters: int
    has_writes: bool
    def __init__(self, lineage: _Optional[_Iterable[int]] = ..., term: _Optional[int] = ..., last_index: _Optional[int] = ..., commit_index: _Optional[int] = ..., commit_checksum: _Optional[int] = ..., write_index: _Optional[int] = ..., write_index_max: _Optional[int] = ..., is_leader: _Optional[bool] = ..., is_serving: _Optional[bool] = ..., voters: _Optional[int] = ..., has_writes: _Optional[bool] = ...) -> None: ...

class ChangeMembersRequest(_message.Message):
    __slots__ = ("cluster_id", "change", "sender")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    change: _store_pb2.MemberChange
    sender: Hello
    def __init__(self, cluster_id: _Optional[int] = ..., change: _Optional[_Union[_store_pb2.MemberChange, _Mapping]] = ..., sender: _Optional[_Union[Hello, _Mapping]] = ...) -> None: ...

class ChangeMembersResponse(_message.Message):
    __slots__ = ("done", "failure")
    DONE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    done: _store_pb2.MemberTable
    failure: _store_pb2.Failure
    def __init__(self, done: _Optional[_Union[_store_pb2.MemberTable, _Mapping]] = ..., failure: _Optional[_Union[_store_pb2.Failure, _Mapping]] = ...) -> None: ...

class Frame(_message.Message):
    __slots__ = ("hello", "messages", "data_refused", "removed", "too_old", "claim", "diverged", "packed", "ping", "pong", "progress", "piece", "is_last_piece", "load", "condition", "padding", "profile")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    DATA_REFUSED_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    TOO_OLD_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    DIVERGED_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    PONG_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    IS_LAST_PIECE_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    PADDING_FIELD_NUMBER: _ClassVar[int]
    PROFILE_FIELD_NUMBER: _ClassVar[int]
    hello: Hello
    messages: _containers.RepeatedCompositeFieldContainer[Message]
    data_refused: str
    removed: bool
    too_old: bool
    claim: Claim
    diverged: str
    packed: bytes
    ping: bool
    pong: bool
    progress: int
    piece: bytes
    is_last_piece: bool
    load: Load
    condition: Condition
    padding: bytes
    profile: Profile
    def __init__(self, hello: _Optional[_Union[Hello, _Mapping]] = ..., messages: _Optional[_Iterable[_Union[Message, _Mapping]]] = ..., data_refused: _Optional[str] = ..., removed: _Optional[bool] = ..., too_old: _Optional[bool] = ..., claim: _Optional[_Union[Claim, _Mapping]] = ..., diverged: _Optional[str] = ..., packed: _Optional[bytes] = ..., ping: _Optional[bool] = ..., pong: _Optional[bool] = ..., progress: _Optional[int] = ..., piece: _Optional[bytes] = ..., is_last_piece: _Optional[bool] = ..., load: _Optional[_Union[Load, _Mapping]] = ..., condition: _Optional[_Union[Condition, _Mapping]] = ..., padding: _Optional[bytes] = ..., profile: _Optional[_Union[Profile, _Mapping]] = ...) -> None: ...

class Profile(_message.Message):
    __slots__ = ("quota_bytes", "memory_bytes", "room_bytes", "retention_s", "retention_revisions", "limits_history", "voters", "version_wait_s", "wall_ms", "corrupt_check_s", "has_retention", "lacks_tie_breaker", "unreached", "has_users", "candidacy")
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    ROOM_BYTES_FIELD_NUMBER: _ClassVar[int]
    RETENTION_S_FIELD_NUMBER: _ClassVar[int]
    RETENTION_REVISIONS_FIELD_NUMBER: _ClassVar[int]
    LIMITS_HISTORY_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    VERSION_WAIT_S_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    CORRUPT_CHECK_S_FIELD_NUMBER: _ClassVar[int]
    HAS_RETENTION_FIELD_NUMBER: _ClassVar[int]
    LACKS_TIE_BREAKER_FIELD_NUMBER: _ClassVar[int]
    UNREACHED_FIELD_NUMBER: _ClassVar[int]
    HAS_USERS_FIELD_NUMBER: _ClassVar[int]
    CANDIDACY_FIELD_NUMBER: _ClassVar[int]
    quota_bytes: int
    memory_bytes: int
    room_bytes: float
    retention_s: float
    retention_revisions: float
    limits_history: bool
    voters: int
    version_wait_s: float
    wall_ms: int
    corrupt_check_s: float
    has_retention: bool
    lacks_tie_breaker: bool
    unreached: _containers.RepeatedScalarFieldContainer[int]
    has_users: bool
    candidacy: Candidacy
    def __init__(self, quota_bytes: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., room_bytes: _Optional[float] = ..., retention_s: _Optional[float] = ..., retention_revisions: _Optional[float] = ..., limits_history: _Optional[bool] = ..., voters: _Optional[int] = ..., version_wait_s: _Optional[float] = ..., wall_ms: _Optional[int] = ..., corrupt_check_s: _Optional[float] = ..., has_retention: _Optional[bool] = ..., lacks_tie_breaker: _Optional[bool] = ..., unreached: _Optional[_Iterable[int]] = ..., has_users: _Optional[bool] = ..., candidacy: _Optional[_Union[Candidacy, _Mapping]] = ...) -> None: ...

class Candidacy(_message.Message):
    __slots__ = ("priority", "quorum_s_min", "quorum_s_max", "reached", "declines", "transfers")
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    QUORUM_S_MIN_FIELD_NUMBER: _ClassVar[int]
    QUORUM_S_MAX_FIELD_NUMBER: _ClassVar[int]
    REACHED_FIELD_NUMBER: _ClassVar[int]
    DECLINES_FIELD_NUMBER: _ClassVar[int]
    TRANSFERS_FIELD_NUMBER: _ClassVar[int]
    priority: int
    quorum_s_min: float
    quorum_s_max: float
    reached: _containers.RepeatedScalarFieldContainer[int]
    declines: bool
    transfers: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, priority: _Optional[int] = ..., quorum_s_min: _Optional[float] = ..., quorum_s_max: _Optional[float] = ..., reached: _Optional[_Iterable[int]] = ..., declines: _Optional[bool] = ..., transfers: _Optional[_Iterable[int]] = ...) -> None: ...

class Condition(_message.Message):
    __slots__ = ("term", "commit_index", "wait_s", "objects", "speed", "is_chosen")
    TERM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    WAIT_S_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    SPEED_FIELD_NUMBER: _ClassVar[int]
    IS_CHOSEN_FIELD_NUMBER: _ClassVar[int]
    term: int
    commit_index: int
    wait_s: float
    objects: bool
    speed: float
    is_chosen: bool
    def __init__(self, term: _Optional[int] = ..., commit_index: _Optional[int] = ..., wait_s: _Optional[float] = ..., objects: _Optional[bool] = ..., speed: _Optional[float] = ..., is_chosen: _Optional[bool] = ...) -> None: ...

class Load(_message.Message):
    __slots__ = ("backlog_ms", "strain_percent", "member", "applying_ms", "is_handing_over")
    BACKLOG_MS_FIELD_NUMBER: _ClassVar[int]
    STRAIN_PERCENT_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    APPLYING_MS_FIELD_NUMBER: _ClassVar[int]
    IS_HANDING_OVER_FIELD_NUMBER: _ClassVar[int]
    backlog_ms: int
    strain_percent: int
    member: int
    applying_ms: int
    is_handing_over: bool
    def __init__(self, backlog_ms: _Optional[int] = ..., strain_percent: _Optional[int] = ..., member: _Optional[int] = ..., applying_ms: _Optional[int] = ..., is_handing_over: _Optional[bool] = ...) -> None: ...

class Hello(_message.Message):
    __slots__ = ("protocol_version", "cluster_id", "sender", "receiver", "data_id", "incarnation", "run_id", "protocol_lowest", "protocol_highest", "cluster_version_highest", "json_urls", "zone", "earlier_run_ids", "claim", "receiver_data", "place", "list_id")
    PROTOCOL_VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_FIELD_NUMBER: _ClassVar[int]
    DATA_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_LOWEST_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_HIGHEST_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_HIGHEST_FIELD_NUMBER: _ClassVar[int]
    JSON_URLS_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    EARLIER_RUN_IDS_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_DATA_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    LIST_ID_FIELD_NUMBER: _ClassVar[int]
    protocol_version: int
    cluster_id: int
    sender: int
    receiver: int
    data_id: int
    incarnation: int
    run_id: int
    protocol_lowest: int
    protocol_highest: int
    cluster_version_highest: int
    json_urls: _containers.RepeatedScalarFieldContainer[str]
    zone: str
    earlier_run_ids: _containers.RepeatedScalarFieldContainer[int]
    claim: Claim
    receiver_data: DataMark
    place: Place
    list_id: int
    def __init__(self, protocol_version: _Optional[int] = ..., cluster_id: _Optional[int] = ..., sender: _Optional[int] = ..., receiver: _Optional[int] = ..., data_id: _Optional[int] = ..., incarnation: _Optional[int] = ..., run_id: _Optional[int] = ..., protocol_lowest: _Optional[int] = ..., protocol_highest: _Optional[int] = ..., cluster_version_highest: _Optional[int] = ..., json_urls: _Optional[_Iterable[str]] = ..., zone: _Optional[str] = ..., earlier_run_ids: _Optional[_Iterable[int]] = ..., claim: _Optional[_Union[Claim, _Mapping]] = ..., receiver_data: _Optional[_Union[DataMark, _Mapping]] = ..., place: _Optional[_Union[Place, _Mapping]] = ..., list_id: _Optional[int] = ...) -> None: ...

class Place(_message.Message):
    __slots__ = ("peer_urls",)
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    peer_urls: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, peer_urls: _Optional[_Iterable[str]] = ...) -> None: ...

class DataMark(_message.Message):
    __slots__ = ("data_id", "incarnation", "run_id")
    DATA_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    data_id: int
    incarnation: int
    run_id: int
    def __init__(self, data_id: _Optional[int] = ..., incarnation: _Optional[int] = ..., run_id: _Optional[int] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ("index", "term", "kind", "data", "membership")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NOOP: _ClassVar[Entry.Kind]
        COMMANDS: _ClassVar[Entry.Kind]
        MEMBERSHIP: _ClassVar[Entry.Kind]
    NOOP: Entry.Kind
    COMMANDS: Entry.Kind
    MEMBERSHIP: Entry.Kind
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    MEMBERSHIP_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    kind: Entry.Kind
    data: bytes
    membership: Membership
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., kind: _Optional[_Union[Entry.Kind, str]] = ..., data: _Optional[bytes] = ..., membership: _Optional[_Union[Membership, _Mapping]] = ...) -> None: ...

class Membership(_message.Message):
    __slots__ = ("voters", "outgoing_voters", "learners", "learners_next")
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    OUTGOING_VOTERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_NEXT_FIELD_NUMBER: _ClassVar[int]
    voters: _containers.RepeatedScalarFieldContainer[int]
    outgoing_voters: _containers.RepeatedScalarFieldContainer[int]
    learners: _containers.RepeatedScalarFieldContainer[int]
    learners_next: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, voters: _Optional[_Iterable[int]] = ..., outgoing_voters: _Optional[_Iterable[int]] = ..., learners: _Optional[_Iterable[int]] = ..., learners_next: _Optional[_Iterable[int]] = ...) -> None: ...

class SnapshotMeta(_message.Message):
    __slots__ = ("index", "term", "membership")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    MEMBERSHIP_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    membership: Membership
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., membership: _Optional[_Union[Membership, _Mapping]] = ...) -> None: ...

class Message(_message.Message):
    __slots__ = ("sender", "receiver", "term", "pre_vote_request", "pre_vote_response", "vote_request", "vote_response", "append_request", "append_response", "heartbeat_request", "heartbeat_response", "install_snapshot", "timeout_now", "propose_request", "read_index_request", "read_index_response", "transfer_leadership", "propose_rejected", "resigned")
    SENDER_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_REQUEST_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    VOTE_REQUEST_FIELD_NUMBER: _ClassVar[int]
    VOTE_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    APPEND_REQUEST_FIELD_NUMBER: _ClassVar[int]
    APPEND_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_REQUEST_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    INSTALL_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_REQUEST_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_REQUEST_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_LEADERSHIP_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_REJECTED_FIELD_NUMBER: _ClassVar[int]
    RESIGNED_FIELD_NUMBER: _ClassVar[int]
    sender: int
    receiver: int
    term: int
    pre_vote_request: PreVoteRequest
    pre_vote_response: PreVoteResponse
    vote_request: VoteRequest
    vote_response: VoteResponse
    append_request: AppendRequest
    append_response: AppendResponse
    heartbeat_request: HeartbeatRequest
    heartbeat_response: HeartbeatResponse
    install_snapshot: InstallSnapshot
    timeout_now: TimeoutNow
    propose_request: ProposeRequest
    read_index_request: ReadIndexRequest
    read_index_response: ReadIndexResponse
    transfer_leadership: TransferLeadership
    propose_rejected: ProposeRejected
    resigned: Resigned
    def __init__(self, sender: _Optional[int] = ..., receiver: _Optional[int] = ..., term: _Optional[int] = ..., pre_vote_request: _Optional[_Union[PreVoteRequest, _Mapping]] = ..., pre_vote_response: _Optional[_Union[PreVoteResponse, _Mapping]] = ..., vote_request: _Optional[_Union[VoteRequest, _Mapping]] = ..., vote_response: _Optional[_Union[VoteResponse, _Mapping]] = ..., append_request: _Optional[_Union[AppendRequest, _Mapping]] = ..., append_response: _Optional[_Union[AppendResponse, _Mapping]] = ..., heartbeat_request: _Optional[_Union[HeartbeatRequest, _Mapping]] = ..., heartbeat_response: _Optional[_Union[HeartbeatResponse, _Mapping]] = ..., install_snapshot: _Optional[_Union[InstallSnapshot, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNow, _Mapping]] = ..., propose_request: _Optional[_Union[ProposeRequest, _Mapping]] = ..., read_index_request: _Optional[_Union[ReadIndexRequest, _Mapping]] = ..., read_index_response: _Optional[_Union[ReadIndexResponse, _Mapping]] = ..., transfer_leadership: _Optional[_Union[TransferLeadership, _Mapping]] = ..., propose_rejected: _Optional[_Union[ProposeRejected, _Mapping]] = ..., resigned: _Optional[_Union[Resigned, _Mapping]] = ...) -> None: ...

class PreVoteRequest(_message.Message):
    __slots__ = ("last_index", "last_term")
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    last_index: int
    last_term: int
    def __init__(self, last_index: _Optional[int] = ..., last_term: _Optional[int] = ...) -> None: ...

class PreVoteResponse(_message.Message):
    __slots__ = ("granted", "has_leader")
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    HAS_LEADER_FIELD_NUMBER: _ClassVar[int]
    granted: bool
    has_leader: bool
    def __init__(self, granted: _Optional[bool] = ..., has_leader: _Optional[bool] = ...) -> None: ...

class VoteRequest(_message.Message):
    __slots__ = ("last_index", "last_term", "leadership_transfer")
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    LEADERSHIP_TRANSFER_FIELD_NUMBER: _ClassVar[int]
    last_index: int
    last_term: int
    leadership_transfer: bool
    def __init__(self, last_index: _Optional[int] = ..., last_term: _Optional[int] = ..., leadership_transfer: _Optional[bool] = ...) -> None: ...

class VoteResponse(_message.Message):
    __slots__ = ("granted",)
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    granted: bool
    def __init__(self, granted: _Optional[bool] = ...) -> None: ...

class AppendRequest(_message.Message):
    __slots__ = ("prev_index", "prev_term", "commit_index", "entries", "is_notice")
    PREV_INDEX_FIELD_NUMBER: _ClassVar[int]
    PREV_TERM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    IS_NOTICE_FIELD_NUMBER: _ClassVar[int]
    prev_index: int
    prev_term: int
    commit_index: int
    entries: _containers.RepeatedCompositeFieldContainer[Entry]
    is_notice: bool
    def __init__(self, prev_index: _Optional[int] = ..., prev_term: _Optional[int] = ..., commit_index: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[Entry, _Mapping]]] = ..., is_notice: _Optional[bool] = ...) -> None: ...

class AppendResponse(_message.Message):
    __slots__ = ("prev_index", "accepted", "match_index", "conflict_index", "conflict_term")
    PREV_INDEX_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    CONFLICT_INDEX_FIELD_NUMBER: _ClassVar[int]
    CONFLICT_TERM_FIELD_NUMBER: _ClassVar[int]
    prev_index: int
    accepted: bool
    match_index: int
    conflict_index: int
    conflict_term: int
    def __init__(self, prev_index: _Optional[int] = ..., accepted: _Optional[bool] = ..., match_index: _Optional[int] = ..., conflict_index: _Optional[int] = ..., conflict_term: _Optional[int] = ...) -> None: ...

class HeartbeatRequest(_message.Message):
    __slots__ = ("commit_index", "read_round", "receiver_is_silent")
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    READ_ROUND_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_IS_SILENT_FIELD_NUMBER: _ClassVar[int]
    commit_index: int
    read_round: int
    receiver_is_silent: bool
    def __init__(self, commit_index: _Optional[int] = ..., read_round: _Optional[int] = ..., receiver_is_silent: _Optional[bool] = ...) -> None: ...

class HeartbeatResponse(_message.Message):
    __slots__ = ("read_round", "severity")
    READ_ROUND_FIELD_NUMBER: _ClassVar[int]
    SEVERITY_FIELD_NUMBER: _ClassVar[int]
    read_round: int
    severity: int
    def __init__(self, read_round: _Optional[int] = ..., severity: _Optional[int] = ...) -> None: ...

class InstallSnapshot(_message.Message):
    __slots__ = ("snapshot",)
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    snapshot: SnapshotMeta
    def __init__(self, snapshot: _Optional[_Union[SnapshotMeta, _Mapping]] = ...) -> None: ...

class TimeoutNow(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Resigned(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ProposeRequest(_message.Message):
    __slots__ = ("proposals",)
    PROPOSALS_FIELD_NUMBER: _ClassVar[int]
    proposals: _containers.RepeatedCompositeFieldContainer[Proposal]
    def __init__(self, proposals: _Optional[_Iterable[_Union[Proposal, _Mapping]]] = ...) -> None: ...

class Proposal(_message.Message):
    __slots__ = ("kind", "data")
    KIND_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    kind: Entry.Kind
    data: bytes
    def __init__(self, kind: _Optional[_Union[Entry.Kind, str]] = ..., data: _Optional[bytes] = ...) -> None: ...

class ProposeRejected(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReadIndexRequest(_message.Message):
    __slots__ = ("context",)
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    context: int
    def __init__(self, context: _Optional[int] = ...) -> None: ...

class ReadIndexResponse(_message.Message):
    __slots__ = ("context", "index", "rejected")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    context: int
    index: int
    rejected: bool
    def __init__(self, context: _Optional[int] = ..., index: _Optional[int] = ..., rejected: _Optional[bool] = ...) -> None: ...

class TransferLeadership(_message.Message):
    __slots__ = ("target",)
    TARGET_FIELD_NUMBER: _ClassVar[int]
    target: int
    def __init__(self, target: _Optional[int] = ...) -> None: ...

class SnapshotChunk(_message.Message):
    __slots__ = ("hello", "message", "data", "sha256", "disk_bytes")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    hello: Hello
    message: Message
    data: bytes
    sha256: bytes
    disk_bytes: int
    def __init__(self, hello: _Optional[_Union[Hello, _Mapping]] = ..., message: _Optional[_Union[Message, _Mapping]] = ..., data: _Optional[bytes] = ..., sha256: _Optional[bytes] = ..., disk_bytes: _Optional[int] = ...) -> None: ...

class SnapshotResult(_message.Message):
    __slots__ = ("match_index",)
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    match_index: int
    def __init__(self, match_index: _Optional[int] = ...) -> None: ...
