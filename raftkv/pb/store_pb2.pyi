from raftkv.pb import auth_pb2 as _auth_pb2
from raftkv.pb import mvcc_pb2 as _mvcc_pb2
from raftkv.pb import rpc_pb2 as _rpc_pb2
from raftkv.pb import settings_pb2 as _settings_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Command(_message.Message):
    __slots__ = ("put", "delete_range", "txn", "compaction", "publish", "range", "member_update", "lease_grant", "lease_revoke", "lease_renew", "clock_advance", "open_session", "alarm", "raise_version", "auth", "sign_in", "tokens_used", "settings", "increment", "lock", "claim", "jump", "compact_past", "sign_out", "session", "sequence", "settled_below")
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_RANGE_FIELD_NUMBER: _ClassVar[int]
    TXN_FIELD_NUMBER: _ClassVar[int]
    COMPACTION_FIELD_NUMBER: _ClassVar[int]
    PUBLISH_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    MEMBER_UPDATE_FIELD_NUMBER: _ClassVar[int]
    LEASE_GRANT_FIELD_NUMBER: _ClassVar[int]
    LEASE_REVOKE_FIELD_NUMBER: _ClassVar[int]
    LEASE_RENEW_FIELD_NUMBER: _ClassVar[int]
    CLOCK_ADVANCE_FIELD_NUMBER: _ClassVar[int]
    OPEN_SESSION_FIELD_NUMBER: _ClassVar[int]
    ALARM_FIELD_NUMBER: _ClassVar[int]
    RAISE_VERSION_FIELD_NUMBER: _ClassVar[int]
    AUTH_FIELD_NUMBER: _ClassVar[int]
    SIGN_IN_FIELD_NUMBER: _ClassVar[int]
    TOKENS_USED_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    INCREMENT_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    JUMP_FIELD_NUMBER: _ClassVar[int]
    COMPACT_PAST_FIELD_NUMBER: _ClassVar[int]
    SIGN_OUT_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    SETTLED_BELOW_FIELD_NUMBER: _ClassVar[int]
    put: _rpc_pb2.PutRequest
    delete_range: _rpc_pb2.DeleteRangeRequest
    txn: _rpc_pb2.TxnRequest
    compaction: _rpc_pb2.CompactionRequest
    publish: _rpc_pb2.Member
    range: _rpc_pb2.RangeRequest
    member_update: _rpc_pb2.MemberUpdateRequest
    lease_grant: _rpc_pb2.LeaseGrantRequest
    lease_revoke: _rpc_pb2.LeaseRevokeRequest
    lease_renew: _rpc_pb2.LeaseKeepAliveRequest
    clock_advance: ClockAdvance
    open_session: OpenSessionRequest
    alarm: AlarmChange
    raise_version: int
    auth: AuthChange
    sign_in: SignIn
    tokens_used: TokensUsed
    settings: _settings_pb2.SettingsChange
    increment: IncrementRequest
    lock: LockRequest
    claim: ClaimRequest
    jump: Jump
    compact_past: int
    sign_out: SignOut
    session: int
    sequence: int
    settled_below: int
    def __init__(self, put: _Optional[_Union[_rpc_pb2.PutRequest, _Mapping]] = ..., delete_range: _Optional[_Union[_rpc_pb2.DeleteRangeRequest, _Mapping]] = ..., txn: _Optional[_Union[_rpc_pb2.TxnRequest, _Mapping]] = ..., compaction: _Optional[_Union[_rpc_pb2.CompactionRequest, _Mapping]] = ..., publish: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ..., range: _Optional[_Union[_rpc_pb2.RangeRequest, _Mapping]] = ..., member_update: _Optional[_Union[_rpc_pb2.MemberUpdateRequest, _Mapping]] = ..., lease_grant: _Optional[_Union[_rpc_pb2.LeaseGrantRequest, _Mapping]] = ..., lease_revoke: _Optional[_Union[_rpc_pb2.LeaseRevokeRequest, _Mapping]] = ..., lease_renew: _Optional[_Union[_rpc_pb2.LeaseKeepAliveRequest, _Mapping]] = ..., clock_advance: _Optional[_Union[ClockAdvance, _Mapping]] = ..., open_session: _Optional[_Union[OpenSessionRequest, _Mapping]] = ..., alarm: _Optional[_Union[AlarmChange, _Mapping]] = ..., raise_version: _Optional[int] = ..., auth: _Optional[_Union[AuthChange, _Mapping]] = ..., sign_in: _Optional[_Union[SignIn, _Mapping]] = ..., tokens_used: _Optional[_Union[TokensUsed, _Mapping]] = ..., settings: _Optional[_Union[_settings_pb2.SettingsChange, _Mapping]] = ..., increment: _Optional[_Union[IncrementRequest, _Mapping]] = ..., lock: _Optional[_Union[LockRequest, _Mapping]] = ..., claim: _Optional[_Union[ClaimRequest, _Mapping]] = ..., jump: _Optional[_Union[Jump, _Mapping]] = ..., compact_past: _Optional[int] = ..., sign_out: _Optional[_Union[SignOut, _Mapping]] = ..., session: _Optional[int] = ..., sequence: _Optional[int] = ..., settled_below: _Optional[int] = ...) -> None: ...

class IncrementRequest(_message.Message):
    __slots__ = ("key", "by", "least", "most", "lease", "creates", "lease_if_new", "head_min", "head_max", "tail")
    KEY_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    LEAST_FIELD_NUMBER: _ClassVar[int]
    MOST_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    CREATES_FIELD_NUMBER: _ClassVar[int]
    LEASE_IF_NEW_FIELD_NUMBER: _ClassVar[int]
    HEAD_MIN_FIELD_NUMBER: _ClassVar[int]
    HEAD_MAX_FIELD_NUMBER: _ClassVar[int]
    TAIL_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    by: int
    least: int
    most: int
    lease: int
    creates: bool
    lease_if_new: int
    head_min: bytes
    head_max: bytes
    tail: bytes
    def __init__(self, key: _Optional[bytes] = ..., by: _Optional[int] = ..., least: _Optional[int] = ..., most: _Optional[int] = ..., lease: _Optional[int] = ..., creates: _Optional[bool] = ..., lease_if_new: _Optional[int] = ..., head_min: _Optional[bytes] = ..., head_max: _Optional[bytes] = ..., tail: _Optional[bytes] = ...) -> None: ...

class IncrementResponse(_message.Message):
    __slots__ = ("result", "value", "version")
    class Result(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        ADDED: _ClassVar[IncrementResponse.Result]
        MISSING: _ClassVar[IncrementResponse.Result]
        OTHER_VALUE: _ClassVar[IncrementResponse.Result]
        OUT_OF_BOUNDS: _ClassVar[IncrementResponse.Result]
    ADDED: IncrementResponse.Result
    MISSING: IncrementResponse.Result
    OTHER_VALUE: IncrementResponse.Result
    OUT_OF_BOUNDS: IncrementResponse.Result
    RESULT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    result: IncrementResponse.Result
    value: bytes
    version: int
    def __init__(self, result: _Optional[_Union[IncrementResponse.Result, str]] = ..., value: _Optional[bytes] = ..., version: _Optional[int] = ...) -> None: ...

class LockRequest(_message.Message):
    __slots__ = ("prefix", "lease", "grant_ttl", "value", "leaves")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    GRANT_TTL_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    LEAVES_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    lease: int
    grant_ttl: int
    value: bytes
    leaves: bool
    def __init__(self, prefix: _Optional[bytes] = ..., lease: _Optional[int] = ..., grant_ttl: _Optional[int] = ..., value: _Optional[bytes] = ..., leaves: _Optional[bool] = ...) -> None: ...

class LockResponse(_message.Message):
    __slots__ = ("create_revision", "ttl", "key_count", "is_behind_writer")
    CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    KEY_COUNT_FIELD_NUMBER: _ClassVar[int]
    IS_BEHIND_WRITER_FIELD_NUMBER: _ClassVar[int]
    create_revision: int
    ttl: int
    key_count: int
    is_behind_writer: bool
    def __init__(self, create_revision: _Optional[int] = ..., ttl: _Optional[int] = ..., key_count: _Optional[int] = ..., is_behind_writer: _Optional[bool] = ...) -> None: ...

class WaitForTurnRequest(_message.Message):
    __slots__ = ("prefix", "lease", "create_revision", "slots", "is_reader")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    IS_READER_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    lease: int
    create_revision: int
    slots: int
    is_reader: bool
    def __init__(self, prefix: _Optional[bytes] = ..., lease: _Optional[int] = ..., create_revision: _Optional[int] = ..., slots: _Optional[int] = ..., is_reader: _Optional[bool] = ...) -> None: ...

class WaitForTurnResponse(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class ClaimRequest(_message.Message):
    __slots__ = ("prefix", "lease", "token", "count", "ahead", "stop_words", "first_notes", "finishes", "finishes_revision")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    AHEAD_FIELD_NUMBER: _ClassVar[int]
    STOP_WORDS_FIELD_NUMBER: _ClassVar[int]
    FIRST_NOTES_FIELD_NUMBER: _ClassVar[int]
    FINISHES_FIELD_NUMBER: _ClassVar[int]
    FINISHES_REVISION_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    lease: int
    token: bytes
    count: int
    ahead: int
    stop_words: _containers.RepeatedScalarFieldContainer[bytes]
    first_notes: bytes
    finishes: _containers.RepeatedScalarFieldContainer[bytes]
    finishes_revision: int
    def __init__(self, prefix: _Optional[bytes] = ..., lease: _Optional[int] = ..., token: _Optional[bytes] = ..., count: _Optional[int] = ..., ahead: _Optional[int] = ..., stop_words: _Optional[_Iterable[bytes]] = ..., first_notes: _Optional[bytes] = ..., finishes: _Optional[_Iterable[bytes]] = ..., finishes_revision: _Optional[int] = ...) -> None: ...

class ClaimResponse(_message.Message):
    __slots__ = ("revision", "jobs", "free_count", "is_held_up", "due_ns")
    class Job(_message.Message):
        __slots__ = ("job", "notes")
        JOB_FIELD_NUMBER: _ClassVar[int]
        NOTES_FIELD_NUMBER: _ClassVar[int]
        job: _mvcc_pb2.KeyValue
        notes: _mvcc_pb2.KeyValue
        def __init__(self, job: _Optional[_Union[_mvcc_pb2.KeyValue, _Mapping]] = ..., notes: _Optional[_Union[_mvcc_pb2.KeyValue, _Mapping]] = ...) -> None: ...
    REVISION_FIELD_NUMBER: _ClassVar[int]
    JOBS_FIELD_NUMBER: _ClassVar[int]
    FREE_COUNT_FIELD_NUMBER: _ClassVar[int]
    IS_HELD_UP_FIELD_NUMBER: _ClassVar[int]
    DUE_NS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    jobs: _containers.RepeatedCompositeFieldContainer[ClaimResponse.Job]
    free_count: int
    is_held_up: bool
    due_ns: int
    def __init__(self, revision: _Optional[int] = ..., jobs: _Optional[_Iterable[_Union[ClaimResponse.Job, _Mapping]]] = ..., free_count: _Optional[int] = ..., is_held_up: _Optional[bool] = ..., due_ns: _Optional[int] = ...) -> None: ...

class WaitForJobsRequest(_message.Message):
    __slots__ = ("prefix", "wait_ms", "count", "worker", "now_ns")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    NOW_NS_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    wait_ms: int
    count: int
    worker: bytes
    now_ns: int
    def __init__(self, prefix: _Optional[bytes] = ..., wait_ms: _Optional[int] = ..., count: _Optional[int] = ..., worker: _Optional[bytes] = ..., now_ns: _Optional[int] = ...) -> None: ...

class WaitForJobsResponse(_message.Message):
    __slots__ = ("revision", "free_count", "due_ns", "cluster_version")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    FREE_COUNT_FIELD_NUMBER: _ClassVar[int]
    DUE_NS_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    free_count: int
    due_ns: int
    cluster_version: int
    def __init__(self, revision: _Optional[int] = ..., free_count: _Optional[int] = ..., due_ns: _Optional[int] = ..., cluster_version: _Optional[int] = ...) -> None: ...

class SessionRecord(_message.Message):
    __slots__ = ("used_at_ms", "settled_below", "sequences", "checks", "revisions", "answers", "user", "used_at_index")
    USED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    SETTLED_BELOW_FIELD_NUMBER: _ClassVar[int]
    SEQUENCES_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    USED_AT_INDEX_FIELD_NUMBER: _ClassVar[int]
    used_at_ms: int
    settled_below: int
    sequences: _containers.RepeatedScalarFieldContainer[int]
    checks: _containers.RepeatedScalarFieldContainer[int]
    revisions: _containers.RepeatedScalarFieldContainer[int]
    answers: _containers.RepeatedScalarFieldContainer[bytes]
    user: str
    used_at_index: int
    def __init__(self, used_at_ms: _Optional[int] = ..., settled_below: _Optional[int] = ..., sequences: _Optional[_Iterable[int]] = ..., checks: _Optional[_Iterable[int]] = ..., revisions: _Optional[_Iterable[int]] = ..., answers: _Optional[_Iterable[bytes]] = ..., user: _Optional[str] = ..., used_at_index: _Optional[int] = ...) -> None: ...

class Caller(_message.Message):
    __slots__ = ("user", "auth_revision", "is_node", "commands")
    USER_FIELD_NUMBER: _ClassVar[int]
    AUTH_REVISION_FIELD_NUMBER: _ClassVar[int]
    IS_NODE_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    user: str
    auth_revision: int
    is_node: bool
    commands: int
    def __init__(self, user: _Optional[str] = ..., auth_revision: _Optional[int] = ..., is_node: _Optional[bool] = ..., commands: _Optional[int] = ...) -> None: ...

class AuthChange(_message.Message):
    __slots__ = ("enable", "disable", "user_add", "user_delete", "user_change_password", "user_grant_role", "user_revoke_role", "role_add", "role_delete", "role_grant_permission", "role_revoke_permission")
    ENABLE_FIELD_NUMBER: _ClassVar[int]
    DISABLE_FIELD_NUMBER: _ClassVar[int]
    USER_ADD_FIELD_NUMBER: _ClassVar[int]
    USER_DELETE_FIELD_NUMBER: _ClassVar[int]
    USER_CHANGE_PASSWORD_FIELD_NUMBER: _ClassVar[int]
    USER_GRANT_ROLE_FIELD_NUMBER: _ClassVar[int]
    USER_REVOKE_ROLE_FIELD_NUMBER: _ClassVar[int]
    ROLE_ADD_FIELD_NUMBER: _ClassVar[int]
    ROLE_DELETE_FIELD_NUMBER: _ClassVar[int]
    ROLE_GRANT_PERMISSION_FIELD_NUMBER: _ClassVar[int]
    ROLE_REVOKE_PERMISSION_FIELD_NUMBER: _ClassVar[int]
    enable: _rpc_pb2.AuthEnableRequest
    disable: _rpc_pb2.AuthDisableRequest
    user_add: _rpc_pb2.AuthUserAddRequest
    user_delete: _rpc_pb2.AuthUserDeleteRequest
    user_change_password: _rpc_pb2.AuthUserChangePasswordRequest
    user_grant_role: _rpc_pb2.AuthUserGrantRoleRequest
    user_revoke_role: _rpc_pb2.AuthUserRevokeRoleRequest
    role_add: _rpc_pb2.AuthRoleAddRequest
    role_delete: _rpc_pb2.AuthRoleDeleteRequest
    role_grant_permission: _rpc_pb2.AuthRoleGrantPermissionRequest
    role_revoke_permission: _rpc_pb2.AuthRoleRevokePermissionRequest
    def __init__(self, enable: _Optional[_Union[_rpc_pb2.AuthEnableRequest, _Mapping]] = ..., disable: _Optional[_Union[_rpc_pb2.AuthDisableRequest, _Mapping]] = ..., user_add: _Optional[_Union[_rpc_pb2.AuthUserAddRequest, _Mapping]] = ..., user_delete: _Optional[_Union[_rpc_pb2.AuthUserDeleteRequest, _Mapping]] = ..., user_change_password: _Optional[_Union[_rpc_pb2.AuthUserChangePasswordRequest, _Mapping]] = ..., user_grant_role: _Optional[_Union[_rpc_pb2.AuthUserGrantRoleRequest, _Mapping]] = ..., user_revoke_role: _Optional[_Union[_rpc_pb2.AuthUserRevokeRoleRequest, _Mapping]] = ..., role_add: _Optional[_Union[_rpc_pb2.AuthRoleAddRequest, _Mapping]] = ..., role_delete: _Optional[_Union[_rpc_pb2.AuthRoleDeleteRequest, _Mapping]] = ..., role_grant_permission: _Optional[_Union[_rpc_pb2.AuthRoleGrantPermissionRequest, _Mapping]] = ..., role_revoke_permission: _Optional[_Union[_rpc_pb2.AuthRoleRevokePermissionRequest, _Mapping]] = ...) -> None: ...

class SignIn(_message.Message):
    __slots__ = ("user", "auth_revision", "digest", "ttl_ms")
    USER_FIELD_NUMBER: _ClassVar[int]
    AUTH_REVISION_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    user: str
    auth_revision: int
    digest: bytes
    ttl_ms: int
    def __init__(self, user: _Optional[str] = ..., auth_revision: _Optional[int] = ..., digest: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class SignOut(_message.Message):
    __slots__ = ("digest",)
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    digest: bytes
    def __init__(self, digest: _Optional[bytes] = ...) -> None: ...

class TokensUsed(_message.Message):
    __slots__ = ("digests",)
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    digests: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, digests: _Optional[_Iterable[bytes]] = ...) -> None: ...

class AuthRecord(_message.Message):
    __slots__ = ("is_on", "revision", "since")
    IS_ON_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    is_on: bool
    revision: int
    since: int
    def __init__(self, is_on: _Optional[bool] = ..., revision: _Optional[int] = ..., since: _Optional[int] = ...) -> None: ...

class EtcdLease(_message.Message):
    __slots__ = ("ID", "TTL")
    ID_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    ID: int
    TTL: int
    def __init__(self, ID: _Optional[int] = ..., TTL: _Optional[int] = ...) -> None: ...

class UserRecord(_message.Message):
    __slots__ = ("password", "is_without_password", "roles", "since")
    PASSWORD_FIELD_NUMBER: _ClassVar[int]
    IS_WITHOUT_PASSWORD_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    password: str
    is_without_password: bool
    roles: _containers.RepeatedScalarFieldContainer[str]
    since: int
    def __init__(self, password: _Optional[str] = ..., is_without_password: _Optional[bool] = ..., roles: _Optional[_Iterable[str]] = ..., since: _Optional[int] = ...) -> None: ...

class RoleRecord(_message.Message):
    __slots__ = ("permissions",)
    PERMISSIONS_FIELD_NUMBER: _ClassVar[int]
    permissions: _containers.RepeatedCompositeFieldContainer[_auth_pb2.Permission]
    def __init__(self, permissions: _Optional[_Iterable[_Union[_auth_pb2.Permission, _Mapping]]] = ...) -> None: ...

class TokenRecord(_message.Message):
    __slots__ = ("user", "auth_revision", "ttl_ms", "used_at_ms")
    USER_FIELD_NUMBER: _ClassVar[int]
    AUTH_REVISION_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    USED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    user: str
    auth_revision: int
    ttl_ms: int
    used_at_ms: int
    def __init__(self, user: _Optional[str] = ..., auth_revision: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., used_at_ms: _Optional[int] = ...) -> None: ...

class ClockAdvance(_message.Message):
    __slots__ = ("term", "now_ms", "coarse", "wall_ms", "offsets")
    TERM_FIELD_NUMBER: _ClassVar[int]
    NOW_MS_FIELD_NUMBER: _ClassVar[int]
    COARSE_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    term: int
    now_ms: int
    coarse: bool
    wall_ms: int
    offsets: _containers.RepeatedCompositeFieldContainer[ClockOffset]
    def __init__(self, term: _Optional[int] = ..., now_ms: _Optional[int] = ..., coarse: _Optional[bool] = ..., wall_ms: _Optional[int] = ..., offsets: _Optional[_Iterable[_Union[ClockOffset, _Mapping]]] = ...) -> None: ...

class ClockOffset(_message.Message):
    __slots__ = ("member", "ahead_ms")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    AHEAD_MS_FIELD_NUMBER: _ClassVar[int]
    member: int
    ahead_ms: int
    def __init__(self, member: _Optional[int] = ..., ahead_ms: _Optional[int] = ...) -> None: ...

class AlarmChange(_message.Message):
    __slots__ = ("request", "by_itself")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    BY_ITSELF_FIELD_NUMBER: _ClassVar[int]
    request: _rpc_pb2.AlarmRequest
    by_itself: bool
    def __init__(self, request: _Optional[_Union[_rpc_pb2.AlarmRequest, _Mapping]] = ..., by_itself: _Optional[bool] = ...) -> None: ...

class AlarmTable(_message.Message):
    __slots__ = ("alarms",)
    class Alarm(_message.Message):
        __slots__ = ("alarm", "by_itself")
        ALARM_FIELD_NUMBER: _ClassVar[int]
        BY_ITSELF_FIELD_NUMBER: _ClassVar[int]
        alarm: _rpc_pb2.AlarmMember
        by_itself: bool
        def __init__(self, alarm: _Optional[_Union[_rpc_pb2.AlarmMember, _Mapping]] = ..., by_itself: _Optional[bool] = ...) -> None: ...
    ALARMS_FIELD_NUMBER: _ClassVar[int]
    alarms: _containers.RepeatedCompositeFieldContainer[AlarmTable.Alarm]
    def __init__(self, alarms: _Optional[_Iterable[_Union[AlarmTable.Alarm, _Mapping]]] = ...) -> None: ...

class MemberChange(_message.Message):
    __slots__ = ("add", "remove", "promote", "tie_breaker", "rebuild", "branch", "caller")
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_FIELD_NUMBER: _ClassVar[int]
    TIE_BREAKER_FIELD_NUMBER: _ClassVar[int]
    REBUILD_FIELD_NUMBER: _ClassVar[int]
    BRANCH_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    add: _rpc_pb2.Member
    remove: int
    promote: int
    tie_breaker: TieBreaker
    rebuild: Rebuild
    branch: Branch
    caller: Caller
    def __init__(self, add: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ..., remove: _Optional[int] = ..., promote: _Optional[int] = ..., tie_breaker: _Optional[_Union[TieBreaker, _Mapping]] = ..., rebuild: _Optional[_Union[Rebuild, _Mapping]] = ..., branch: _Optional[_Union[Branch, _Mapping]] = ..., caller: _Optional[_Union[Caller, _Mapping]] = ...) -> None: ...

class Branch(_message.Message):
    __slots__ = ("parent", "revision", "timeline", "bump")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    BUMP_FIELD_NUMBER: _ClassVar[int]
    parent: int
    revision: int
    timeline: int
    bump: int
    def __init__(self, parent: _Optional[int] = ..., revision: _Optional[int] = ..., timeline: _Optional[int] = ..., bump: _Optional[int] = ...) -> None: ...

class Jump(_message.Message):
    __slots__ = ("revision_by_clock", "revision_min", "bump", "compacts", "keeps_revision", "keeps_leases", "is_pending", "parent", "timeline", "source")
    REVISION_BY_CLOCK_FIELD_NUMBER: _ClassVar[int]
    REVISION_MIN_FIELD_NUMBER: _ClassVar[int]
    BUMP_FIELD_NUMBER: _ClassVar[int]
    COMPACTS_FIELD_NUMBER: _ClassVar[int]
    KEEPS_REVISION_FIELD_NUMBER: _ClassVar[int]
    KEEPS_LEASES_FIELD_NUMBER: _ClassVar[int]
    IS_PENDING_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    revision_by_clock: int
    revision_min: int
    bump: int
    compacts: bool
    keeps_revision: bool
    keeps_leases: bool
    is_pending: bool
    parent: int
    timeline: int
    source: int
    def __init__(self, revision_by_clock: _Optional[int] = ..., revision_min: _Optional[int] = ..., bump: _Optional[int] = ..., compacts: _Optional[bool] = ..., keeps_revision: _Optional[bool] = ..., keeps_leases: _Optional[bool] = ..., is_pending: _Optional[bool] = ..., parent: _Optional[int] = ..., timeline: _Optional[int] = ..., source: _Optional[int] = ...) -> None: ...

class SkipRevisionsRequest(_message.Message):
    __slots__ = ("revision_min", "source")
    REVISION_MIN_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    revision_min: int
    source: int
    def __init__(self, revision_min: _Optional[int] = ..., source: _Optional[int] = ...) -> None: ...

class Branches(_message.Message):
    __slots__ = ("branches", "founder", "origins")
    BRANCHES_FIELD_NUMBER: _ClassVar[int]
    FOUNDER_FIELD_NUMBER: _ClassVar[int]
    ORIGINS_FIELD_NUMBER: _ClassVar[int]
    branches: _containers.RepeatedCompositeFieldContainer[Branch]
    founder: int
    origins: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, branches: _Optional[_Iterable[_Union[Branch, _Mapping]]] = ..., founder: _Optional[int] = ..., origins: _Optional[_Iterable[int]] = ...) -> None: ...

class Rebuild(_message.Message):
    __slots__ = ("lost", "new")
    LOST_FIELD_NUMBER: _ClassVar[int]
    NEW_FIELD_NUMBER: _ClassVar[int]
    lost: int
    new: _rpc_pb2.Member
    def __init__(self, lost: _Optional[int] = ..., new: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ...) -> None: ...

class TieBreaker(_message.Message):
    __slots__ = ("address", "id")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    address: str
    id: int
    def __init__(self, address: _Optional[str] = ..., id: _Optional[int] = ...) -> None: ...

class MemberTable(_message.Message):
    __slots__ = ("members", "removed", "tie_breaker", "branches", "pending_jump", "sources")
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    TIE_BREAKER_FIELD_NUMBER: _ClassVar[int]
    BRANCHES_FIELD_NUMBER: _ClassVar[int]
    PENDING_JUMP_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    removed: _containers.RepeatedScalarFieldContainer[int]
    tie_breaker: TieBreaker
    branches: _containers.RepeatedCompositeFieldContainer[Branch]
    pending_jump: Jump
    sources: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, members: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., removed: _Optional[_Iterable[int]] = ..., tie_breaker: _Optional[_Union[TieBreaker, _Mapping]] = ..., branches: _Optional[_Iterable[_Union[Branch, _Mapping]]] = ..., pending_jump: _Optional[_Union[Jump, _Mapping]] = ..., sources: _Optional[_Iterable[int]] = ...) -> None: ...

class CommandBatch(_message.Message):
    __slots__ = ("origin", "incarnation", "sequence", "settled_below", "callers", "commands")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    SETTLED_BELOW_FIELD_NUMBER: _ClassVar[int]
    CALLERS_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    origin: int
    incarnation: int
    sequence: int
    settled_below: int
    callers: _containers.RepeatedCompositeFieldContainer[Caller]
    commands: _containers.RepeatedCompositeFieldContainer[Command]
    def __init__(self, origin: _Optional[int] = ..., incarnation: _Optional[int] = ..., sequence: _Optional[int] = ..., settled_below: _Optional[int] = ..., callers: _Optional[_Iterable[_Union[Caller, _Mapping]]] = ..., commands: _Optional[_Iterable[_Union[Command, _Mapping]]] = ...) -> None: ...

class CommandColumns(_message.Message):
    __slots__ = ("commands",)
    class Puts(_message.Message):
        __slots__ = ("key", "value", "lease", "prev_kv", "ignore_value", "ignore_lease")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        LEASE_FIELD_NUMBER: _ClassVar[int]
        PREV_KV_FIELD_NUMBER: _ClassVar[int]
        IGNORE_VALUE_FIELD_NUMBER: _ClassVar[int]
        IGNORE_LEASE_FIELD_NUMBER: _ClassVar[int]
        key: _containers.RepeatedScalarFieldContainer[bytes]
        value: _containers.RepeatedScalarFieldContainer[bytes]
        lease: _containers.RepeatedScalarFieldContainer[int]
        prev_kv: _containers.RepeatedScalarFieldContainer[bool]
        ignore_value: _containers.RepeatedScalarFieldContainer[bool]
        ignore_lease: _containers.RepeatedScalarFieldContainer[bool]
        def __init__(self, key: _Optional[_Iterable[bytes]] = ..., value: _Optional[_Iterable[bytes]] = ..., lease: _Optional[_Iterable[int]] = ..., prev_kv: _Optional[_Iterable[bool]] = ..., ignore_value: _Optional[_Iterable[bool]] = ..., ignore_lease: _Optional[_Iterable[bool]] = ...) -> None: ...
    class Commands(_message.Message):
        __slots__ = ("put", "session", "sequence", "settled_below")
        PUT_FIELD_NUMBER: _ClassVar[int]
        SESSION_FIELD_NUMBER: _ClassVar[int]
        SEQUENCE_FIELD_NUMBER: _ClassVar[int]
        SETTLED_BELOW_FIELD_NUMBER: _ClassVar[int]
        put: CommandColumns.Puts
        session: _containers.RepeatedScalarFieldContainer[int]
        sequence: _containers.RepeatedScalarFieldContainer[int]
        settled_below: _containers.RepeatedScalarFieldContainer[int]
        def __init__(self, put: _Optional[_Union[CommandColumns.Puts, _Mapping]] = ..., session: _Optional[_Iterable[int]] = ..., sequence: _Optional[_Iterable[int]] = ..., settled_below: _Optional[_Iterable[int]] = ...) -> None: ...
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    commands: CommandColumns.Commands
    def __init__(self, commands: _Optional[_Union[CommandColumns.Commands, _Mapping]] = ...) -> None: ...

class OpenSessionRequest(_message.Message):
    __slots__ = ("salt",)
    SALT_FIELD_NUMBER: _ClassVar[int]
    salt: int
    def __init__(self, salt: _Optional[int] = ...) -> None: ...

class OpenSessionResponse(_message.Message):
    __slots__ = ("header", "session", "ttl_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    session: int
    ttl_ms: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., session: _Optional[int] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class NumberedRequest(_message.Message):
    __slots__ = ("number", "hold_ms", "batch")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    HOLD_MS_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    number: int
    hold_ms: int
    batch: bytes
    def __init__(self, number: _Optional[int] = ..., hold_ms: _Optional[int] = ..., batch: _Optional[bytes] = ...) -> None: ...

class NumberedResponse(_message.Message):
    __slots__ = ("number", "response", "failure")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    number: int
    response: bytes
    failure: Failure
    def __init__(self, number: _Optional[int] = ..., response: _Optional[bytes] = ..., failure: _Optional[_Union[Failure, _Mapping]] = ...) -> None: ...

class BatchRequest(_message.Message):
    __slots__ = ("commands",)
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    commands: _containers.RepeatedCompositeFieldContainer[Command]
    def __init__(self, commands: _Optional[_Iterable[_Union[Command, _Mapping]]] = ...) -> None: ...

class BatchResponse(_message.Message):
    __slots__ = ("header", "timeline", "origin", "answers")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    timeline: int
    origin: int
    answers: _containers.RepeatedCompositeFieldContainer[Answer]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., timeline: _Optional[int] = ..., origin: _Optional[int] = ..., answers: _Optional[_Iterable[_Union[Answer, _Mapping]]] = ...) -> None: ...

class Answer(_message.Message):
    __slots__ = ("put", "delete_range", "txn", "compaction", "range", "failure", "increment", "lock", "claim")
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_RANGE_FIELD_NUMBER: _ClassVar[int]
    TXN_FIELD_NUMBER: _ClassVar[int]
    COMPACTION_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    INCREMENT_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    put: _rpc_pb2.PutResponse
    delete_range: _rpc_pb2.DeleteRangeResponse
    txn: _rpc_pb2.TxnResponse
    compaction: _rpc_pb2.CompactionResponse
    range: _rpc_pb2.RangeResponse
    failure: Failure
    increment: IncrementResponse
    lock: LockResponse
    claim: ClaimResponse
    def __init__(self, put: _Optional[_Union[_rpc_pb2.PutResponse, _Mapping]] = ..., delete_range: _Optional[_Union[_rpc_pb2.DeleteRangeResponse, _Mapping]] = ..., txn: _Optional[_Union[_rpc_pb2.TxnResponse, _Mapping]] = ..., compaction: _Optional[_Union[_rpc_pb2.CompactionResponse, _Mapping]] = ..., range: _Optional[_Union[_rpc_pb2.RangeResponse, _Mapping]] = ..., failure: _Optional[_Union[Failure, _Mapping]] = ..., increment: _Optional[_Union[IncrementResponse, _Mapping]] = ..., lock: _Optional[_Union[LockResponse, _Mapping]] = ..., claim: _Optional[_Union[ClaimResponse, _Mapping]] = ...) -> None: ...

class Failure(_message.Message):
    __slots__ = ("code", "message", "outcome", "limit", "advice")
    class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[Failure.Outcome]
        NOT_APPLIED: _ClassVar[Failure.Outcome]
    UNKNOWN: Failure.Outcome
    NOT_APPLIED: Failure.Outcome
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    code: int
    message: str
    outcome: Failure.Outcome
    limit: int
    advice: str
    def __init__(self, code: _Optional[int] = ..., message: _Optional[str] = ..., outcome: _Optional[_Union[Failure.Outcome, str]] = ..., limit: _Optional[int] = ..., advice: _Optional[str] = ...) -> None: ...
