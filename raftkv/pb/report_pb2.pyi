from raftkv.pb import backup_pb2 as _backup_pb2
from raftkv.pb import peer_pb2 as _peer_pb2
from raftkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class NodeRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class NodeReport(_message.Message):
    __slots__ = ("header", "name", "version", "clock", "started_at", "members", "voters", "outgoing_voters", "leader", "leader_since", "commit_index", "applied_index", "followers", "severity", "reasons", "alarms", "links", "is_cut_off", "machine", "settings", "storage", "certificates", "load", "memories", "drill", "last_term", "last_index", "tie_breaker", "spares", "refusals", "held", "claim", "other_histories", "outvoted", "pacing", "lags", "backups", "surroundings", "exposure", "client_certificates", "empty_passwords", "secret")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    OUTGOING_VOTERS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    LEADER_SINCE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    FOLLOWERS_FIELD_NUMBER: _ClassVar[int]
    SEVERITY_FIELD_NUMBER: _ClassVar[int]
    REASONS_FIELD_NUMBER: _ClassVar[int]
    ALARMS_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    IS_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    STORAGE_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    MEMORIES_FIELD_NUMBER: _ClassVar[int]
    DRILL_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    TIE_BREAKER_FIELD_NUMBER: _ClassVar[int]
    SPARES_FIELD_NUMBER: _ClassVar[int]
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    OTHER_HISTORIES_FIELD_NUMBER: _ClassVar[int]
    OUTVOTED_FIELD_NUMBER: _ClassVar[int]
    PACING_FIELD_NUMBER: _ClassVar[int]
    LAGS_FIELD_NUMBER: _ClassVar[int]
    BACKUPS_FIELD_NUMBER: _ClassVar[int]
    SURROUNDINGS_FIELD_NUMBER: _ClassVar[int]
    EXPOSURE_FIELD_NUMBER: _ClassVar[int]
    CLIENT_CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    EMPTY_PASSWORDS_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    name: str
    version: str
    clock: float
    started_at: float
    members: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    voters: _containers.RepeatedScalarFieldContainer[int]
    outgoing_voters: _containers.RepeatedScalarFieldContainer[int]
    leader: int
    leader_since: float
    commit_index: int
    applied_index: int
    followers: _containers.RepeatedCompositeFieldContainer[Follower]
    severity: str
    reasons: _containers.RepeatedScalarFieldContainer[str]
    alarms: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.AlarmMember]
    links: _containers.RepeatedCompositeFieldContainer[Link]
    is_cut_off: bool
    machine: Machine
    settings: Settings
    storage: Storage
    certificates: _containers.RepeatedCompositeFieldContainer[Certificate]
    load: Load
    memories: Memories
    drill: Drill
    last_term: int
    last_index: int
    tie_breaker: TieBreaker
    spares: Spares
    refusals: _containers.RepeatedCompositeFieldContainer[Refusal]
    held: str
    claim: _peer_pb2.Claim
    other_histories: _containers.RepeatedCompositeFieldContainer[OtherHistory]
    outvoted: _containers.RepeatedScalarFieldContainer[int]
    pacing: Pacing
    lags: _containers.RepeatedCompositeFieldContainer[Lag]
    backups: _containers.RepeatedCompositeFieldContainer[_backup_pb2.Status]
    surroundings: Surroundings
    exposure: Exposure
    client_certificates: _containers.RepeatedCompositeFieldContainer[ClientCertificate]
    empty_passwords: EmptyPasswords
    secret: Secret
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., name: _Optional[str] = ..., version: _Optional[str] = ..., clock: _Optional[float] = ..., started_at: _Optional[float] = ..., members: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., voters: _Optional[_Iterable[int]] = ..., outgoing_voters: _Optional[_Iterable[int]] = ..., leader: _Optional[int] = ..., leader_since: _Optional[float] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., followers: _Optional[_Iterable[_Union[Follower, _Mapping]]] = ..., severity: _Optional[str] = ..., reasons: _Optional[_Iterable[str]] = ..., alarms: _Optional[_Iterable[_Union[_rpc_pb2.AlarmMember, _Mapping]]] = ..., links: _Optional[_Iterable[_Union[Link, _Mapping]]] = ..., is_cut_off: _Optional[bool] = ..., machine: _Optional[_Union[Machine, _Mapping]] = ..., settings: _Optional[_Union[Settings, _Mapping]] = ..., storage: _Optional[_Union[Storage, _Mapping]] = ..., certificates: _Optional[_Iterable[_Union[Certificate, _Mapping]]] = ..., load: _Optional[_Union[Load, _Mapping]] = ..., memories: _Optional[_Union[Memories, _Mapping]] = ..., drill: _Optional[_Union[Drill, _Mapping]] = ..., last_term: _Optional[int] = ..., last_index: _Optional[int] = ..., tie_breaker: _Optional[_Union[TieBreaker, _Mapping]] = ..., spares: _Optional[_Union[Spares, _Mapping]] = ..., refusals: _Optional[_Iterable[_Union[Refusal, _Mapping]]] = ..., held: _Optional[str] = ..., claim: _Optional[_Union[_peer_pb2.Claim, _Mapping]] = ..., other_histories: _Optional[_Iterable[_Union[OtherHistory, _Mapping]]] = ..., outvoted: _Optional[_Iterable[int]] = ..., pacing: _Optional[_Union[Pacing, _Mapping]] = ..., lags: _Optional[_Iterable[_Union[Lag, _Mapping]]] = ..., backups: _Optional[_Iterable[_Union[_backup_pb2.Status, _Mapping]]] = ..., surroundings: _Optional[_Union[Surroundings, _Mapping]] = ..., exposure: _Optional[_Union[Exposure, _Mapping]] = ..., client_certificates: _Optional[_Iterable[_Union[ClientCertificate, _Mapping]]] = ..., empty_passwords: _Optional[_Union[EmptyPasswords, _Mapping]] = ..., secret: _Optional[_Union[Secret, _Mapping]] = ...) -> None: ...

class Secret(_message.Message):
    __slots__ = ("fingerprints", "logins")
    FINGERPRINTS_FIELD_NUMBER: _ClassVar[int]
    LOGINS_FIELD_NUMBER: _ClassVar[int]
    fingerprints: _containers.RepeatedScalarFieldContainer[str]
    logins: _containers.RepeatedCompositeFieldContainer[Login]
    def __init__(self, fingerprints: _Optional[_Iterable[str]] = ..., logins: _Optional[_Iterable[_Union[Login, _Mapping]]] = ...) -> None: ...

class Login(_message.Message):
    __slots__ = ("name", "line", "is_connected")
    class Line(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[Login.Line]
        OLDER: _ClassVar[Login.Line]
        NEWER: _ClassVar[Login.Line]
    UNKNOWN: Login.Line
    OLDER: Login.Line
    NEWER: Login.Line
    NAME_FIELD_NUMBER: _ClassVar[int]
    LINE_FIELD_NUMBER: _ClassVar[int]
    IS_CONNECTED_FIELD_NUMBER: _ClassVar[int]
    name: str
    line: Login.Line
    is_connected: bool
    def __init__(self, name: _Optional[str] = ..., line: _Optional[_Union[Login.Line, str]] = ..., is_connected: _Optional[bool] = ...) -> None: ...

class Exposure(_message.Message):
    __slots__ = ("ports", "is_insecure", "has_users")
    PORTS_FIELD_NUMBER: _ClassVar[int]
    IS_INSECURE_FIELD_NUMBER: _ClassVar[int]
    HAS_USERS_FIELD_NUMBER: _ClassVar[int]
    ports: _containers.RepeatedCompositeFieldContainer[Port]
    is_insecure: bool
    has_users: bool
    def __init__(self, ports: _Optional[_Iterable[_Union[Port, _Mapping]]] = ..., is_insecure: _Optional[bool] = ..., has_users: _Optional[bool] = ...) -> None: ...

class Port(_message.Message):
    __slots__ = ("url", "is_for_peers", "protection", "is_open")
    class Protection(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NONE: _ClassVar[Port.Protection]
        TLS: _ClassVar[Port.Protection]
        CERTIFICATE: _ClassVar[Port.Protection]
    NONE: Port.Protection
    TLS: Port.Protection
    CERTIFICATE: Port.Protection
    URL_FIELD_NUMBER: _ClassVar[int]
    IS_FOR_PEERS_FIELD_NUMBER: _ClassVar[int]
    PROTECTION_FIELD_NUMBER: _ClassVar[int]
    IS_OPEN_FIELD_NUMBER: _ClassVar[int]
    url: str
    is_for_peers: bool
    protection: Port.Protection
    is_open: bool
    def __init__(self, url: _Optional[str] = ..., is_for_peers: _Optional[bool] = ..., protection: _Optional[_Union[Port.Protection, str]] = ..., is_open: _Optional[bool] = ...) -> None: ...

class ClientCertificate(_message.Message):
    __slots__ = ("name", "ends_at", "is_ending")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ENDS_AT_FIELD_NUMBER: _ClassVar[int]
    IS_ENDING_FIELD_NUMBER: _ClassVar[int]
    name: str
    ends_at: float
    is_ending: bool
    def __init__(self, name: _Optional[str] = ..., ends_at: _Optional[float] = ..., is_ending: _Optional[bool] = ...) -> None: ...

class EmptyPasswords(_message.Message):
    __slots__ = ("users", "count", "unchecked")
    USERS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    UNCHECKED_FIELD_NUMBER: _ClassVar[int]
    users: _containers.RepeatedScalarFieldContainer[str]
    count: int
    unchecked: int
    def __init__(self, users: _Optional[_Iterable[str]] = ..., count: _Optional[int] = ..., unchecked: _Optional[int] = ...) -> None: ...

class Surroundings(_message.Message):
    __slots__ = ("remembered_names", "silent_files", "logs")
    REMEMBERED_NAMES_FIELD_NUMBER: _ClassVar[int]
    SILENT_FILES_FIELD_NUMBER: _ClassVar[int]
    LOGS_FIELD_NUMBER: _ClassVar[int]
    remembered_names: _containers.RepeatedScalarFieldContainer[str]
    silent_files: _containers.RepeatedScalarFieldContainer[str]
    logs: _containers.RepeatedCompositeFieldContainer[Log]
    def __init__(self, remembered_names: _Optional[_Iterable[str]] = ..., silent_files: _Optional[_Iterable[str]] = ..., logs: _Optional[_Iterable[_Union[Log, _Mapping]]] = ...) -> None: ...

class Log(_message.Message):
    __slots__ = ("name", "dropped_lines", "trouble")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DROPPED_LINES_FIELD_NUMBER: _ClassVar[int]
    TROUBLE_FIELD_NUMBER: _ClassVar[int]
    name: str
    dropped_lines: int
    trouble: str
    def __init__(self, name: _Optional[str] = ..., dropped_lines: _Optional[int] = ..., trouble: _Optional[str] = ...) -> None: ...

class Lag(_message.Message):
    __slots__ = ("member", "seconds")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    member: int
    seconds: float
    def __init__(self, member: _Optional[int] = ..., seconds: _Optional[float] = ...) -> None: ...

class Pacing(_message.Message):
    __slots__ = ("backlog", "is_left_behind", "slowed", "is_refusing", "applying")
    BACKLOG_FIELD_NUMBER: _ClassVar[int]
    IS_LEFT_BEHIND_FIELD_NUMBER: _ClassVar[int]
    SLOWED_FIELD_NUMBER: _ClassVar[int]
    IS_REFUSING_FIELD_NUMBER: _ClassVar[int]
    APPLYING_FIELD_NUMBER: _ClassVar[int]
    backlog: float
    is_left_behind: bool
    slowed: _containers.RepeatedCompositeFieldContainer[Slowed]
    is_refusing: bool
    applying: float
    def __init__(self, backlog: _Optional[float] = ..., is_left_behind: _Optional[bool] = ..., slowed: _Optional[_Iterable[_Union[Slowed, _Mapping]]] = ..., is_refusing: _Optional[bool] = ..., applying: _Optional[float] = ...) -> None: ...

class Slowed(_message.Message):
    __slots__ = ("member", "share")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    member: int
    share: float
    def __init__(self, member: _Optional[int] = ..., share: _Optional[float] = ...) -> None: ...

class Refusal(_message.Message):
    __slots__ = ("member", "reason", "has_diverged")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    HAS_DIVERGED_FIELD_NUMBER: _ClassVar[int]
    member: int
    reason: str
    has_diverged: bool
    def __init__(self, member: _Optional[int] = ..., reason: _Optional[str] = ..., has_diverged: _Optional[bool] = ...) -> None: ...

class OtherHistory(_message.Message):
    __slots__ = ("member", "name", "peer_urls", "reason")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    member: int
    name: str
    peer_urls: str
    reason: str
    def __init__(self, member: _Optional[int] = ..., name: _Optional[str] = ..., peer_urls: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class Spares(_message.Message):
    __slots__ = ("voters", "replace_after", "ready", "gone", "promoted", "demoted", "wait", "relieved", "held_back")
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    REPLACE_AFTER_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    GONE_FIELD_NUMBER: _ClassVar[int]
    PROMOTED_FIELD_NUMBER: _ClassVar[int]
    DEMOTED_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    RELIEVED_FIELD_NUMBER: _ClassVar[int]
    HELD_BACK_FIELD_NUMBER: _ClassVar[int]
    voters: int
    replace_after: float
    ready: _containers.RepeatedScalarFieldContainer[int]
    gone: _containers.RepeatedCompositeFieldContainer[Gone]
    promoted: _containers.RepeatedScalarFieldContainer[int]
    demoted: _containers.RepeatedScalarFieldContainer[int]
    wait: float
    relieved: _containers.RepeatedScalarFieldContainer[int]
    held_back: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, voters: _Optional[int] = ..., replace_after: _Optional[float] = ..., ready: _Optional[_Iterable[int]] = ..., gone: _Optional[_Iterable[_Union[Gone, _Mapping]]] = ..., promoted: _Optional[_Iterable[int]] = ..., demoted: _Optional[_Iterable[int]] = ..., wait: _Optional[float] = ..., relieved: _Optional[_Iterable[int]] = ..., held_back: _Optional[_Iterable[int]] = ...) -> None: ...

class Gone(_message.Message):
    __slots__ = ("member", "seconds")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    member: int
    seconds: float
    def __init__(self, member: _Optional[int] = ..., seconds: _Optional[float] = ...) -> None: ...

class TieBreaker(_message.Message):
    __slots__ = ("address", "trouble", "read_at", "term", "half", "unused", "unwritable", "probed_at")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    TROUBLE_FIELD_NUMBER: _ClassVar[int]
    READ_AT_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    HALF_FIELD_NUMBER: _ClassVar[int]
    UNUSED_FIELD_NUMBER: _ClassVar[int]
    UNWRITABLE_FIELD_NUMBER: _ClassVar[int]
    PROBED_AT_FIELD_NUMBER: _ClassVar[int]
    address: str
    trouble: str
    read_at: float
    term: int
    half: _containers.RepeatedScalarFieldContainer[int]
    unused: str
    unwritable: str
    probed_at: float
    def __init__(self, address: _Optional[str] = ..., trouble: _Optional[str] = ..., read_at: _Optional[float] = ..., term: _Optional[int] = ..., half: _Optional[_Iterable[int]] = ..., unused: _Optional[str] = ..., unwritable: _Optional[str] = ..., probed_at: _Optional[float] = ...) -> None: ...

class Follower(_message.Message):
    __slots__ = ("member", "match_index", "state", "is_active")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    IS_ACTIVE_FIELD_NUMBER: _ClassVar[int]
    member: int
    match_index: int
    state: str
    is_active: bool
    def __init__(self, member: _Optional[int] = ..., match_index: _Optional[int] = ..., state: _Optional[str] = ..., is_active: _Optional[bool] = ...) -> None: ...

class Link(_message.Message):
    __slots__ = ("member", "trouble", "round_trip", "heard", "ping", "zone", "hindrance", "is_hiccup")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    TROUBLE_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_FIELD_NUMBER: _ClassVar[int]
    HEARD_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    HINDRANCE_FIELD_NUMBER: _ClassVar[int]
    IS_HICCUP_FIELD_NUMBER: _ClassVar[int]
    member: int
    trouble: str
    round_trip: float
    heard: float
    ping: float
    zone: str
    hindrance: int
    is_hiccup: bool
    def __init__(self, member: _Optional[int] = ..., trouble: _Optional[str] = ..., round_trip: _Optional[float] = ..., heard: _Optional[float] = ..., ping: _Optional[float] = ..., zone: _Optional[str] = ..., hindrance: _Optional[int] = ..., is_hiccup: _Optional[bool] = ...) -> None: ...

class Machine(_message.Message):
    __slots__ = ("id", "open_files_max", "processor_time", "resident_bytes")
    ID_FIELD_NUMBER: _ClassVar[int]
    OPEN_FILES_MAX_FIELD_NUMBER: _ClassVar[int]
    PROCESSOR_TIME_FIELD_NUMBER: _ClassVar[int]
    RESIDENT_BYTES_FIELD_NUMBER: _ClassVar[int]
    id: str
    open_files_max: int
    processor_time: float
    resident_bytes: int
    def __init__(self, id: _Optional[str] = ..., open_files_max: _Optional[int] = ..., processor_time: _Optional[float] = ..., resident_bytes: _Optional[int] = ...) -> None: ...

class Settings(_message.Message):
    __slots__ = ("zone", "heartbeat_interval", "election_timeout", "drills", "compacts", "founds_alone", "starts_as_new")
    ZONE_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_INTERVAL_FIELD_NUMBER: _ClassVar[int]
    ELECTION_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    DRILLS_FIELD_NUMBER: _ClassVar[int]
    COMPACTS_FIELD_NUMBER: _ClassVar[int]
    FOUNDS_ALONE_FIELD_NUMBER: _ClassVar[int]
    STARTS_AS_NEW_FIELD_NUMBER: _ClassVar[int]
    zone: str
    heartbeat_interval: float
    election_timeout: float
    drills: bool
    compacts: bool
    founds_alone: bool
    starts_as_new: bool
    def __init__(self, zone: _Optional[str] = ..., heartbeat_interval: _Optional[float] = ..., election_timeout: _Optional[float] = ..., drills: _Optional[bool] = ..., compacts: _Optional[bool] = ..., founds_alone: _Optional[bool] = ..., starts_as_new: _Optional[bool] = ...) -> None: ...

class Storage(_message.Message):
    __slots__ = ("disk", "file_system", "free_bytes", "total_bytes", "database_bytes", "database_bytes_in_use", "quota_bytes", "log_syncs", "history_share", "set_aside", "own_quota_bytes", "index_bytes", "memory_bytes", "own_memory_bytes", "memory_refusal")
    DISK_FIELD_NUMBER: _ClassVar[int]
    FILE_SYSTEM_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DATABASE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DATABASE_BYTES_IN_USE_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    LOG_SYNCS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_SHARE_FIELD_NUMBER: _ClassVar[int]
    SET_ASIDE_FIELD_NUMBER: _ClassVar[int]
    OWN_QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    INDEX_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    OWN_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_REFUSAL_FIELD_NUMBER: _ClassVar[int]
    disk: str
    file_system: str
    free_bytes: int
    total_bytes: int
    database_bytes: int
    database_bytes_in_use: int
    quota_bytes: int
    log_syncs: Times
    history_share: float
    set_aside: _containers.RepeatedCompositeFieldContainer[SetAside]
    own_quota_bytes: int
    index_bytes: int
    memory_bytes: int
    own_memory_bytes: int
    memory_refusal: str
    def __init__(self, disk: _Optional[str] = ..., file_system: _Optional[str] = ..., free_bytes: _Optional[int] = ..., total_bytes: _Optional[int] = ..., database_bytes: _Optional[int] = ..., database_bytes_in_use: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., log_syncs: _Optional[_Union[Times, _Mapping]] = ..., history_share: _Optional[float] = ..., set_aside: _Optional[_Iterable[_Union[SetAside, _Mapping]]] = ..., own_quota_bytes: _Optional[int] = ..., index_bytes: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., own_memory_bytes: _Optional[int] = ..., memory_refusal: _Optional[str] = ...) -> None: ...

class SetAside(_message.Message):
    __slots__ = ("path", "bytes", "reason")
    PATH_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    path: str
    bytes: int
    reason: str
    def __init__(self, path: _Optional[str] = ..., bytes: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class Times(_message.Message):
    __slots__ = ("counts", "total")
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    counts: _containers.RepeatedScalarFieldContainer[int]
    total: float
    def __init__(self, counts: _Optional[_Iterable[int]] = ..., total: _Optional[float] = ...) -> None: ...

class Certificate(_message.Message):
    __slots__ = ("flag", "file", "ends_at")
    FLAG_FIELD_NUMBER: _ClassVar[int]
    FILE_FIELD_NUMBER: _ClassVar[int]
    ENDS_AT_FIELD_NUMBER: _ClassVar[int]
    flag: str
    file: str
    ends_at: float
    def __init__(self, flag: _Optional[str] = ..., file: _Optional[str] = ..., ends_at: _Optional[float] = ...) -> None: ...

class Load(_message.Message):
    __slots__ = ("puts", "deletes", "ranges", "txns", "proposals_pending", "watches", "watches_behind", "compact_revision")
    PUTS_FIELD_NUMBER: _ClassVar[int]
    DELETES_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    TXNS_FIELD_NUMBER: _ClassVar[int]
    PROPOSALS_PENDING_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    WATCHES_BEHIND_FIELD_NUMBER: _ClassVar[int]
    COMPACT_REVISION_FIELD_NUMBER: _ClassVar[int]
    puts: int
    deletes: int
    ranges: int
    txns: int
    proposals_pending: int
    watches: int
    watches_behind: int
    compact_revision: int
    def __init__(self, puts: _Optional[int] = ..., deletes: _Optional[int] = ..., ranges: _Optional[int] = ..., txns: _Optional[int] = ..., proposals_pending: _Optional[int] = ..., watches: _Optional[int] = ..., watches_behind: _Optional[int] = ..., compact_revision: _Optional[int] = ...) -> None: ...

class Memories(_message.Message):
    __slots__ = ("events", "since", "backup_at", "crashes")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    BACKUP_AT_FIELD_NUMBER: _ClassVar[int]
    CRASHES_FIELD_NUMBER: _ClassVar[int]
    events: int
    since: float
    backup_at: float
    crashes: int
    def __init__(self, events: _Optional[int] = ..., since: _Optional[float] = ..., backup_at: _Optional[float] = ..., crashes: _Optional[int] = ...) -> None: ...

class Drill(_message.Message):
    __slots__ = ("at", "passed", "passed_at", "outage", "summary", "other")
    AT_FIELD_NUMBER: _ClassVar[int]
    PASSED_FIELD_NUMBER: _ClassVar[int]
    PASSED_AT_FIELD_NUMBER: _ClassVar[int]
    OUTAGE_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    OTHER_FIELD_NUMBER: _ClassVar[int]
    at: float
    passed: bool
    passed_at: float
    outage: float
    summary: str
    other: Drill
    def __init__(self, at: _Optional[float] = ..., passed: _Optional[bool] = ..., passed_at: _Optional[float] = ..., outage: _Optional[float] = ..., summary: _Optional[str] = ..., other: _Optional[_Union[Drill, _Mapping]] = ...) -> None: ...
