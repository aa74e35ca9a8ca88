"""An `Operation` carries one caller's request and result. `batch_request` encodes several as a batch.

A *batch* is raftkv's request with several operations. A *session* numbers a client's writes, so that the cluster
applies a repeated write only once (`transport/session.py`).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final, Generic, Protocol, TypeVar

from raftkv.errors import Outcome
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.pb.encode_requests import command_head, sequence_field, settled_below_field

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """A kind of operation.

    Attributes:
        name: name of the field for the request in `store.Command`, and of the field for the response in `store.Answer`.
        is_batched: whether the operation can be part of a batch.
        path: path of the unary RPC with the same effect; empty if there is none.
        parse: function that parses the response of the RPC.
        reads: whether the operation changes no data, so that the client may send it several times.
        is_idempotent: whether a write may be sent several times without a session. Its caller handles the error that
            a second copy gets.
        renews: whether the operation renews a lease, and must therefore not wait for other operations.
        is_stream: the RPC returns several messages. The client joins these messages and parses them as one message.
        otherwise: another kind with the same effect, which is used if the server does not have this RPC.
    """

    name: str
    is_batched: bool = False
    path: str
    parse: Callable[[bytes], Any]
    reads: bool = False
    is_idempotent: bool = False
    renews: bool = False
    is_stream: bool = False
    otherwise: Kind | None = None


PUT: Final = Kind(name="put", is_batched=True, path=paths.PUT, parse=rpc_pb2.PutResponse.FromString)
DELETE: Final = Kind(
    name="delete_range", is_batched=True, path=paths.DELETE_RANGE, parse=rpc_pb2.DeleteRangeResponse.FromString
)
TXN: Final = Kind(name="txn", is_batched=True, path=paths.TXN, parse=rpc_pb2.TxnResponse.FromString)
# The server writes every transaction of a batch to the Raft log. A transaction that only reads needs no log entry, so
# the client sends it as a separate call.
TXN_READ: Final = Kind(name="txn", path=paths.TXN, parse=rpc_pb2.TxnResponse.FromString, reads=True)
RANGE: Final = Kind(name="range", is_batched=True, path=paths.RANGE, parse=rpc_pb2.RangeResponse.FromString, reads=True)
# raftkv's *compound commands* do the work of several etcd calls. They exist only in batches, and only if
# `Engine.has_compound_commands`.
INCREMENT: Final = Kind(name="increment", is_batched=True, path="", parse=store_pb2.IncrementResponse.FromString)
LOCK: Final = Kind(name="lock", is_batched=True, path="", parse=store_pb2.LockResponse.FromString)
LONG_RANGE: Final = Kind(
    name="long_range",
    path=paths.RANGE_STREAM,
    parse=lambda raw: rpc_pb2.RangeStreamResponse.FromString(raw).range_response,
    reads=True,
    is_stream=True,
    otherwise=RANGE,
)
# A physical compaction returns only after the old revisions were removed from the disk. If a physical compaction were
# part of a batch, all other operations would wait for it.
COMPACT: Final = Kind(name="compaction", path=paths.COMPACT, parse=rpc_pb2.CompactionResponse.FromString)
MEMBERS: Final = Kind(
    name="members",
    path=paths.MEMBER_LIST,
    parse=rpc_pb2.MemberListResponse.FromString,
    reads=True,
)
STATUS: Final = Kind(name="status", path=paths.STATUS, parse=rpc_pb2.StatusResponse.FromString, reads=True)
HASH_KV: Final = Kind(name="hash_kv", path=paths.HASH_KV, parse=rpc_pb2.HashKVResponse.FromString, reads=True)

MEMBER_ADD: Final = Kind(name="member_add", path=paths.MEMBER_ADD, parse=rpc_pb2.MemberAddResponse.FromString)
MEMBER_REMOVE: Final = Kind(
    name="member_remove", path=paths.MEMBER_REMOVE, parse=rpc_pb2.MemberRemoveResponse.FromString
)
MEMBER_UPDATE: Final = Kind(
    name="member_update", path=paths.MEMBER_UPDATE, parse=rpc_pb2.MemberUpdateResponse.FromString
)
MEMBER_PROMOTE: Final = Kind(
    name="member_promote", path=paths.MEMBER_PROMOTE, parse=rpc_pb2.MemberPromoteResponse.FromString
)
OPEN_SESSION: Final = Kind(
    name="open_session",
    path=paths.OPEN_SESSION,
    parse=store_pb2.OpenSessionResponse.FromString,
    reads=True,  # Opening a session can be repeated, because servers delete unused sessions.
)
MOVE_LEADER: Final = Kind(name="move_leader", path=paths.MOVE_LEADER, parse=rpc_pb2.MoveLeaderResponse.FromString)


class Waiter(Protocol):
    """Receives the result of an operation, like an `asyncio.Future` or a `ThreadWaiter`."""

    def done(self) -> bool: ...
    def set_result(self, result: Any, /) -> None: ...
    def set_exception(self, exception: BaseException, /) -> None: ...


SIGNAL_CHECK_INTERVAL_S: Final = 0.5
"""Interval at which a waiting thread checks for signals. The handler of a signal that arrives just before the main
thread starts to wait would otherwise run only after the response.
"""


class ThreadWaiter:
    """Lets a thread sleep until a result arrives. It uses a plain lock, because a `Future` is several times slower."""

    __slots__ = ("_exception", "_lock", "_result", "_set")

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()
        self._set = False
        self._result: Any = None
        self._exception: BaseException | None = None

    def done(self) -> bool:
        """Return whether there is a result or an exception."""
        return self._set

    def set_result(self, result: Any) -> None:
        """Store the result, and wake the waiting thread. Called at most once, on the event loop."""
        assert not self._set, "an operation was answered twice"
        self._set = True
        self._result = result
        self._lock.release()

    def set_exception(self, exception: BaseException) -> None:
        """Store the exception, and wake the waiting thread. Called at most once, on the event loop."""
        assert not self._set, "an operation was answered twice"
        self._set = True
        self._exception = exception
        self._lock.release()

    def sleep(self, timeout: float) -> bool:
        """Sleep until the result arrives. Returns False if it has not after `timeout` seconds."""
        return self._lock.acquire(timeout=timeout)

    def result(self) -> Any:
        """Return the result that has arrived, or raise its exception."""
        exception, self._exception = self._exception, None
        if exception is not None:
            try:
                raise exception
            finally:
                # Break the reference cycle between the exception and this stack frame, which would keep the caller's
                # objects in memory.
                exception = None
        return self._result


class Numbering(Protocol):
    """The part of a session that an operation needs: `tag` is its encoded ID, and all writes with a number below
    `settled_below` have their results.
    """

    tag: bytes

    @property
    def settled_below(self) -> int: ...
    def used(self) -> None: ...


class Operation(Generic[T]):
    """One caller's operation.

    Attributes:
        kind: type of the operation, which determines the RPC.
        request: the encoded request.
        convert: function that converts the response to the caller's result, and runs on the caller's thread.
        alone: never send the operation in a batch, because its response might be large or late.
        lacked_room: whether an overloaded server has refused its batch as a whole, so that it now joins only small ones.
        deadline: deadline by the clock `time.monotonic()`; set when the operation is submitted.
        waiter: receives the response; set when the operation is submitted.
        session: session that allows the client to repeat the write; set when the write is first sent, if the server has
            sessions.
        sequence: number of the write in its session.
        moves: how often the operation was sent to another server because a server did not respond.
        left_attempts: how many attempts at the servers that the client has left can still get a response.
        was_sent: whether the operation was ever sent to a server.
        in_doubt: whether an earlier attempt to send the operation has an unknown outcome.
        last_error: why the last attempt to send the operation has failed; empty if no attempt has failed.
        trace: the traced call to which the operation belongs; set only by `raftkv.otel`.
    """

    __slots__ = (
        "alone",
        "convert",
        "deadline",
        "in_doubt",
        "kind",
        "lacked_room",
        "last_error",
        "left_attempts",
        "moves",
        "request",
        "sequence",
        "session",
        "trace",
        "waiter",
        "was_sent",
    )

    def __init__(self, kind: Kind, request: bytes, convert: Callable[[Any], T], *, alone: bool = False) -> None:
        self.kind = kind
        self.request = request
        self.convert = convert
        self.alone = alone or not kind.is_batched
        self.lacked_room = False
        self.deadline = 0.0
        self.waiter: Waiter
        self.trace: object
        self.session: Numbering | None = None
        self.sequence = 0
        self.moves = self.left_attempts = 0
        self.was_sent = False
        self.in_doubt = False
        self.last_error = ""

    @property
    def is_repeatable(self) -> bool:
        """Whether the client can send the operation again without applying it twice."""
        return self.kind.reads or self.session is not None or self.kind.is_idempotent

    @property
    def outcome_unsent(self) -> Outcome:
        """The outcome to report if the client gives up now: UNKNOWN if an earlier attempt might have been applied."""
        return Outcome.UNKNOWN if self.in_doubt else Outcome.NOT_APPLIED

    def end_left_attempt(self) -> None:
        self.left_attempts -= 1

    def settle(self, response: Any) -> None:
        """Pass the response to the caller, unless the caller already has a result or no longer waits."""
        if not self.waiter.done():
            self.waiter.set_result(response)

    def fail(self, error: BaseException) -> None:
        """Raise an exception for the caller, unless the caller already has a result or no longer waits."""
        if not self.waiter.done():
            self.waiter.set_exception(error)


def batch_request(operations: Iterable[Operation[Any]]) -> bytes:
    """Encode a `store.BatchRequest` from encoded requests, in a tenth of the time that protobuf would take.

    Each operation is one element of `commands`. A write in a session also has the session's ID and its sequence number,
    and the first write of each session has `settled_below`.
    """
    parts: list[bytes] = []
    last: Numbering | None = None
    for operation in operations:
        request, session = operation.request, operation.session
        numbering = b""
        if session is not None:
            numbering = session.tag + sequence_field(operation.sequence)
            if session is not last:
                numbering += settled_below_field(session.settled_below)
                last = session
        parts += (command_head(operation.kind.name, len(request), len(numbering)), request, numbering)
    return b"".join(parts)


def session_field(session_id: int) -> bytes:
    """Return the encoded field `session`."""
    return store_pb2.Command(session=session_id).SerializeToString()
