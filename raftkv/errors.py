"""All exceptions of raftkv.

    RaftkvError
    ├── ConfigError               a flag, field or argument is invalid
    ├── RequestError              a request failed; has .code (gRPC status), .message (etcd's text), .outcome
    │   ├── InvalidArgument
    │   ├── NotFound
    │   │   └── LeaseLost         a lease has ended, and with it its keys and locks
    │   ├── FailedPrecondition
    │   │   └── SessionExpired    the server does not know the client's session
    │   ├── OutOfRange
    │   │   ├── Compacted         the requested revision was compacted
    │   │   └── FutureRevision    the requested revision does not exist yet
    │   ├── ResourceExhausted
    │   ├── PermissionDenied
    │   ├── Unauthenticated
    │   ├── Unimplemented
    │   ├── DataLoss
    │   ├── Unavailable           no leader, the server stops, or the connection was lost
    │   ├── DeadlineExceeded      no response in time; also a TimeoutError
    │   │   ├── StillTaken        another caller still holds the lock, or still leads
    │   │   └── Unserved          no server could handle it in time; also an Unavailable
    │   │       └── Unreachable   no server could be connected to
    │   └── Cancelled
    ├── StorageError              a failure of this node's disk or data directory
    │   ├── DataDirError          in use, of another node or cluster, unreadable, or of a newer format
    │   │   └── DataLostError     data that this member had is missing, or an older copy took its place
    │   │       └── DivergedError the data belongs to another history than that of the other members
    │   ├── CorruptionError       stored data is damaged
    │   └── DiskFullError
    ├── ListenError               cannot listen on an address
    ├── MemberStartError          the cluster member of an application did not start (`raftkv.member`)
    ├── MemberRemovedError        this node was removed from its cluster
    └── PeerError                 a peer has another cluster, ID or protocol version
        ├── PeerDiverged          a peer has another history
        └── PeerDataError         a peer has lost its data, or has an older copy
            └── PeerTooOld        a peer's program does not support the cluster version

A failed write has an ``outcome``. NOT_APPLIED means that the write never takes effect. UNKNOWN means that the write
might have taken effect, or might still take effect later. The outcome of a failed read is always NOT_APPLIED.

A *session* is the cluster's record of a client's numbered writes, by which it recognizes a retry. A write is *settled*
once the client will not repeat it. A *history* is a cluster's sequence of committed entries (`raftkv.lineage`). The
*cluster version* is the level of features that all members support (`raftkv.version`).

This module must not import gRPC, so it defines gRPC's status codes as plain numbers. The error texts are those of etcd
(3.4.23, rpctypes), because Go clients compare them.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, IntEnum

__all__ = [
    "Cancelled",
    "Code",
    "Compacted",
    "ConfigError",
    "CorruptionError",
    "DataDirError",
    "DataLoss",
    "DataLostError",
    "DeadlineExceeded",
    "DiskFullError",
    "DivergedError",
    "FailedPrecondition",
    "FutureRevision",
    "InvalidArgument",
    "LeaseLost",
    "ListenError",
    "MemberRemovedError",
    "MemberStartError",
    "NotFound",
    "OutOfRange",
    "Outcome",
    "PeerDataError",
    "PeerDiverged",
    "PeerError",
    "PeerTooOld",
    "PermissionDenied",
    "RaftkvError",
    "RequestError",
    "ResourceExhausted",
    "SessionExpired",
    "StillTaken",
    "StorageError",
    "Unauthenticated",
    "Unavailable",
    "Unimplemented",
    "Unreachable",
    "Unserved",
]


class Code(IntEnum):
    """gRPC status codes, https://grpc.io/docs/guides/status-codes/."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class Outcome(Enum):
    """Whether a write that raised an exception was applied."""

    NOT_APPLIED = "not applied"
    UNKNOWN = "unknown"


class RaftkvError(Exception):
    """Base class of all exceptions that raftkv raises."""


class ConfigError(RaftkvError, ValueError):
    """A setting is invalid. The error message says what is wrong and which values are allowed."""


class RequestError(RaftkvError):
    """A request failed.

    Attributes:
        code: the gRPC status code.
        message: the error text, which is the same as in etcd.
        outcome: whether a failed write was applied, which is NOT_APPLIED or UNKNOWN.
    """

    code: Code = Code.UNKNOWN
    advice: str = ""
    """The cause and the remedy, if a server must keep them out of `message`, because programs compare that."""
    default_outcome: Outcome = Outcome.NOT_APPLIED

    def __init__(self, message: str, *, outcome: Outcome | None = None, code: Code | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.outcome = self.default_outcome if outcome is None else outcome
        if code is not None:
            self.code = code


class InvalidArgument(RequestError):
    """The request is malformed or exceeds a limit. Repeating it does not help."""

    code = Code.INVALID_ARGUMENT


class NotFound(RequestError):
    """The key, lease or member does not exist."""

    code = Code.NOT_FOUND


class LeaseLost(NotFound):
    """A lease has ended, so its keys were deleted, and its locks and elections are lost.

    If no renewal was confirmed within the TTL, the client raises `LeaseLost` itself, without a response from a server.
    """


class FailedPrecondition(RequestError):
    """The state of the store does not allow the request, for example because a lease with this ID exists."""

    code = Code.FAILED_PRECONDITION


class SessionExpired(FailedPrecondition):
    """The server does not know the session of a write: it was idle for too long, or belongs to another cluster."""


class OutOfRange(RequestError):
    """A revision or a TTL is outside of the allowed range."""

    code = Code.OUT_OF_RANGE


class Compacted(OutOfRange):
    """The requested revision was compacted. Request a later revision.

    Attributes:
        compact_revision: the oldest revision that still exists. Only watches receive this revision;
            otherwise, the value is 0.
    """

    def __init__(
        self, message: str, *, outcome: Outcome | None = None, code: Code | None = None, compact_revision: int = 0
    ) -> None:
        super().__init__(message, outcome=outcome, code=code)
        self.compact_revision = compact_revision


class FutureRevision(OutOfRange):
    """The requested revision does not exist yet."""


class ResourceExhausted(RequestError):
    """The store is full, or has too many requests."""

    code = Code.RESOURCE_EXHAUSTED


class PermissionDenied(RequestError):
    """The user has no permission for the request."""

    code = Code.PERMISSION_DENIED


class Unauthenticated(RequestError):
    """The login is missing or has expired."""

    code = Code.UNAUTHENTICATED


class Unimplemented(RequestError):
    """The server does not support the request."""

    code = Code.UNIMPLEMENTED


class DataLoss(RequestError):
    """The cluster has found corrupt data, and refuses the request."""

    code = Code.DATA_LOSS


class Unavailable(RequestError):
    """No server could handle the request. The attribute `outcome` tells whether a write might have been applied."""

    code = Code.UNAVAILABLE
    default_outcome = Outcome.UNKNOWN


class DeadlineExceeded(RequestError, TimeoutError):
    """No response has arrived in time. A write might have been applied, or might still be applied later."""

    code = Code.DEADLINE_EXCEEDED
    default_outcome = Outcome.UNKNOWN


class StillTaken(DeadlineExceeded):
    """The wait for a lock, a semaphore or an election has timed out while another caller was the owner."""


class Unserved(DeadlineExceeded, Unavailable):
    """No server could handle the request in time, for example because there was no leader."""


class Unreachable(Unserved):
    """No connection to a server could be opened in time. The error message contains the reason."""


class Cancelled(RequestError):
    """The call was cancelled before its response arrived."""

    code = Code.CANCELLED
    default_outcome = Outcome.UNKNOWN


class StorageError(RaftkvError):
    """A failure of this node's disk or data directory. The node stops."""


class DataDirError(StorageError):
    """The data directory is in use, belongs to another node or cluster, is unreadable, or has a newer format."""


class DataLostError(DataDirError):
    """The data of this member is missing, or was replaced by an older copy. The member must not vote with the remaining
    data.

    Attributes:
        peer_urls: peer URLs of the other members, if a peer has sent them.
        is_final: whether the error must be recorded, because the next start might not meet the member that shows it.
    """

    def __init__(self, message: str, *, peer_urls: Collection[str] = (), is_final: bool = False) -> None:
        super().__init__(message)
        self.peer_urls = peer_urls
        self.is_final = is_final


class DivergedError(DataLostError):
    """This member and other members have different histories. Its data might be the only copy of some writes."""


class CorruptionError(StorageError):
    """Stored data is damaged. The damaged data was neither changed nor removed."""


class DiskFullError(StorageError):
    """The disk or the quota is full."""


class ListenError(RaftkvError):
    """Cannot listen on an address: the port is in use, or the address is not on this host."""


class MemberStartError(RaftkvError):
    """An application's member did not become ready. The message has the reason, or the last lines of its log."""


class MemberRemovedError(RaftkvError):
    """This node was removed from its cluster. The removed node stops, and its data is no longer needed."""

    def __init__(self, *args: object, is_final: bool = False) -> None:
        super().__init__(*args)
        self.is_final = is_final
        """See `DataLostError`."""


class PeerError(RaftkvError):
    """A peer belongs to another cluster, or has an unexpected member ID or protocol version."""


class PeerDiverged(PeerError):
    """A peer has another history than this member, so the two must not exchange entries or snapshots."""


class PeerDataError(PeerError):
    """A peer has lost its data, or has only an older copy. It must not take part in the cluster."""


class PeerTooOld(PeerDataError):
    """A peer's program is too old for the cluster version. It must not take part in the cluster."""


# Error texts of etcd.

KEY_NOT_PROVIDED = "etcdserver: key is not provided"
KEY_NOT_FOUND = "etcdserver: key not found"
VALUE_PROVIDED = "etcdserver: value is provided"
LEASE_PROVIDED = "etcdserver: lease is provided"
TOO_MANY_OPERATIONS = "etcdserver: too many operations in txn request"
DUPLICATE_KEY = "etcdserver: duplicate key given in txn request"
INVALID_SORT_OPTION = "etcdserver: invalid sort option"
REQUEST_TOO_LARGE = "etcdserver: request is too large"
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
FUTURE_REVISION = "etcdserver: mvcc: required revision is a future revision"
NO_SPACE = "etcdserver: mvcc: database space exceeded"
CORRUPT = "etcdserver: corrupt cluster"
STALE_SNAPSHOT = "raftkv: this member has no quorum, so its snapshot might lack acknowledged writes"
TOO_MANY_REQUESTS = "etcdserver: too many requests"
LEASE_NOT_FOUND = "etcdserver: requested lease not found"
LEASE_ENDED = "raftkv: the lease of this key cannot be renewed after a restore; wait until the key has expired"
LEASE_EXISTS = "etcdserver: lease already exists"
LEASE_TTL_TOO_LARGE = "etcdserver: too large lease TTL"
NOT_CAUGHT_UP = "raftkv: use another member, because this one has not caught up with its cluster yet"
NO_LEADER = "etcdserver: no leader"
NOT_LEADER = "etcdserver: not leader"
LEADER_CHANGED = "etcdserver: leader changed"
BAD_TRANSFEREE = "etcdserver: bad leader transferee"
TRANSFER_TIMED_OUT = "etcdserver: request timed out, leader transfer took too long"
MEMBER_NOT_FOUND = "etcdserver: member not found"
MEMBER_EXISTS = "etcdserver: member ID already exist"
PEER_URLS_EXIST = "etcdserver: Peer URLs already exists"
BAD_MEMBER_URLS = "etcdserver: given member URLs are invalid"
NOT_ENOUGH_STARTED = "etcdserver: re-configuration failed due to not enough started members"
NOT_FOR_LEARNER = "etcdserver: rpc not supported for learner"
NOT_PRIMARY_LESSOR = "not a primary lessor"
NOT_A_LEARNER = "etcdserver: can only promote a learner member"
LEARNER_NOT_READY = "etcdserver: can only promote a learner member which is in sync with leader"
TOO_MANY_LEARNERS = "etcdserver: too many learner members in cluster"
UNHEALTHY = "etcdserver: unhealthy cluster"
AUTH_NOT_ENABLED = "etcdserver: authentication is not enabled"
AUTH_REVISION_OLD = "etcdserver: revision of auth store is old"
UNKNOWN_LOGIN = "etcdserver: invalid auth token"
AUTH_FAILED = "etcdserver: authentication failed, invalid user ID or password"
INVALID_AUTH_MANAGEMENT = "etcdserver: invalid auth management"
PERMISSION_DENIED = "etcdserver: permission denied"
ROOT_USER_NOT_FOUND = "etcdserver: root user does not exist"
ROOT_ROLE_NOT_FOUND = "etcdserver: root user does not have root role"
USER_NAME_EMPTY = "etcdserver: user name is empty"
LOGIN_IS_OVER = (UNKNOWN_LOGIN, AUTH_REVISION_OLD, USER_NAME_EMPTY)
"""Error texts for a login token that is unknown or no longer valid. The request was not executed."""
USER_NOT_FOUND = "etcdserver: user name not found"
USER_EXISTS = "etcdserver: user name already exists"
ROLE_NAME_EMPTY = "etcdserver: role name is empty"
ROLE_NOT_FOUND = "etcdserver: role name not found"
ROLE_EXISTS = "etcdserver: role name already exists"
ROLE_NOT_GRANTED = "etcdserver: role is not granted to the user"
PERMISSION_NOT_GIVEN = "etcdserver: permission not given"
PERMISSION_NOT_GRANTED = "etcdserver: permission is not granted to the role"
STOPPED = "etcdserver: server stopped"
REMOVED = "etcdserver: the member has been permanently removed from the cluster"
TIMED_OUT = "etcdserver: request timed out"
TIMED_OUT_LEADER_FAILURE = "etcdserver: request timed out, possibly due to previous leader failure"
SESSION_EXPIRED = "raftkv: the session is unknown or has expired"
SESSION_SETTLED = "raftkv: the client has settled this write of its session already"
SESSION_SHARED = "raftkv: another write has this number in the session: two clients use it"
SESSION_FULL = "raftkv: too many writes of the session are not settled"
TOO_MANY_SESSIONS = "raftkv: too many sessions"
TOO_MANY_ALARMS = "raftkv: too many alarms of ids that are no members"
WRITTEN = "raftkv: what the request writes was written; "
ANSWER_TOO_LARGE = WRITTEN + "its answer, of more than {size} MiB, cannot be given"
ANSWERS_TOO_LARGE = WRITTEN + "its answer exceeds {small} MiB, and together with those of concurrent writes {size} MiB"
SMALL_ANSWERS_TOO_LARGE = WRITTEN + "the answers to concurrent writes have used up their reserve of {size} MiB"
ANSWERS_READ_TOO_MUCH = WRITTEN + "its ranges, with those of concurrent writes, look at more than {keys:,} keys"
ANSWER_NOT_KEPT = "raftkv: the write was made; its answer was too large to be kept for asking again"
COMPARES_TOO_MUCH = "raftkv: the compares of the txn look at more than {keys:,} keys"
DELETIONS_TOO_MUCH = "raftkv: the deletions of the txn look at more than {keys:,} keys together"
COMPARES_TOO_LARGE = "raftkv: the compares of the txn look at more than {size} GiB of values"
BATCH_ANSWERS_TOO_LARGE = (
    "raftkv: the answers to one batch are too large together: ask for fewer at a time, or for each by itself"
)
KEY_TOO_LONG = "etcdserver: key is longer than {limit} bytes, the limit of raftkv's storage engine"

_CLASS_BY_CODE: dict[Code, type[RequestError]] = {
    cls.code: cls
    for cls in (
        InvalidArgument,
        NotFound,
        FailedPrecondition,
        OutOfRange,
        ResourceExhausted,
        PermissionDenied,
        Unauthenticated,
        Unimplemented,
        DataLoss,
        Unavailable,
        DeadlineExceeded,
        Cancelled,
    )
}
_CLASS_BY_MESSAGE: dict[str, type[RequestError]] = {
    COMPACTED: Compacted,
    FUTURE_REVISION: FutureRevision,
    SESSION_EXPIRED: SessionExpired,
}


def request_error(code: int, message: str, *, outcome: Outcome | None = None) -> RequestError:
    """Return the exception for a gRPC status. As in etcd's clients, a known error text decides the class. For other
    texts, the code does.
    """
    known = Code(code) if code in Code._value2member_map_ else Code.UNKNOWN
    cls = _CLASS_BY_MESSAGE.get(message) or _CLASS_BY_CODE.get(known, RequestError)
    return cls(message, outcome=outcome, code=known)


def as_result(error: RequestError) -> RequestError:
    """Remove the traceback and the context of a caught error that is passed on as a value.

    Both refer to stack frames. If one of these holds the error, a reference cycle keeps all their requests and responses
    until the next garbage collection, which an idle node may not run for hours.
    """
    error.__context__ = error.__cause__ = None
    return error.with_traceback(None)
