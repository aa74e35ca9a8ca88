"""Decides whether a write might have been applied although its RPC has failed. Either the write was not applied and
never will be, or its outcome is unknown.

    how the call ended                                      write             write of a session   read
    never sent: there was no connection                     repeated          repeated             repeated
    the server says `not-applied` and UNAVAILABLE           repeated          repeated             repeated
    connection broke, UNAVAILABLE without an outcome        UNKNOWN           repeated             repeated
    CANCELLED, UNKNOWN, ABORTED or INTERNAL from a proxy    UNKNOWN           repeated             repeated
    no response within the deadline                         UNKNOWN           UNKNOWN              raises
    the server rejected it (InvalidArgument, NotFound, …)   NOT_APPLIED       NOT_APPLIED          raises
    any other code, or the server's own INTERNAL, …         UNKNOWN           UNKNOWN              raises

A *session* lets the cluster recognize a repeated write, and apply it only once (`session.py`).

"Repeated" means that the client sends the operation again until its deadline, to another endpoint if there is one. If
the outcome of a session's write is unknown, the client sends the write again. Only an answer from the state machine
then shows whether the write was applied. If a server rejects the second attempt before it reaches the state machine,
the outcome of the first attempt remains unknown.

A call was certainly never processed if `connection.py` had no connection and did not send it, or if the server said so
(HTTP/2's REFUSED_STREAM and GOAWAY).
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any, Final

from google.protobuf.message import DecodeError

from raftkv.client.operation import Operation
from raftkv.client.transport.login import is_about_login
from raftkv.errors import (
    NO_SPACE,
    REQUEST_TOO_LARGE,
    TOO_MANY_OPERATIONS,
    TOO_MANY_REQUESTS,
    UNHEALTHY,
    Code,
    DeadlineExceeded,
    Outcome,
    RequestError,
    request_error,
)
from raftkv.net.grpc_messages import GRPC_OVERHEAD_BYTES
from raftkv.net.grpc_status import End
from raftkv.pb import store_pb2

_ANSWERS = frozenset({Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.FAILED_PRECONDITION, Code.OUT_OF_RANGE})
"""Codes with which the state machine rejects a command. After one of these, no attempt of the write was applied."""
_SILENCE = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED})
_BY_PROXY = frozenset({Code.CANCELLED, Code.UNKNOWN, Code.ABORTED, Code.INTERNAL})
"""Codes with which a proxy or a stopping server ends a call. Such a call can be repeated."""
_LASTING = (
    "etcdserver: ",
    "raftkv: ",
    "grpc: ",
    "the answer is malformed",
    "the answer is not gRPC",
    "Received http2 header with status: 4",
)
"""If an error text begins with one of these strings, another attempt would fail with the same error."""
_OURS = "raftkv: "
"""Prefix of errors about sessions. Such an error rejects only the last attempt; an earlier one might have been applied.
"""

_MESSAGE_TOO_LARGE = re.compile(r"grpc: received message larger than max \(\d+ vs\. (\d{1,20})\)")


@dataclass(frozen=True, slots=True)
class Failure:
    """How a call failed.

    Attributes:
        code: gRPC's status code.
        message: the error text.
        outcome: whether a write in this call might have been applied.
        is_by_proxy: whether a proxy has ended the call, not the server.
        lacks_password: whether the call was not sent because the password function has given no usable password.
        limit: the limit that the request exceeds; 0 unless the server has sent it.
        advice: the cause and the remedy, if the server has sent them beside the text.
    """

    code: Code
    message: str
    outcome: Outcome
    is_by_proxy: bool = field(default=False, compare=False)
    limit: int = 0
    lacks_password: bool = False
    advice: str = ""

    @property
    def is_overload(self) -> bool:
        """Whether the server has refused the call for now, and has executed nothing of it."""
        return self.message == TOO_MANY_REQUESTS and self.outcome is Outcome.NOT_APPLIED

    @property
    def is_transient(self) -> bool:
        """Whether another attempt might succeed, perhaps at another endpoint."""
        return self.code is Code.UNAVAILABLE or self.is_by_proxy

    @property
    def is_silence(self) -> bool:
        """Whether the server might never have processed the call. If so, it might still support the RPC."""
        return self.code in _SILENCE

    def may_resend(self, operation: Operation[Any]) -> bool:
        """Whether repeating the operation is both safe and likely to help."""
        if self.message == UNHEALTHY:
            return False  # A member is missing, so the cluster would soon reject the same change again.
        return self.is_transient and (operation.is_repeatable or self.outcome is Outcome.NOT_APPLIED)

    def error(self, operation: Operation[Any]) -> RequestError:
        """Create an exception. Every caller gets an exception of its own, because a traceback is attached to it."""
        return self.error_of(Outcome.NOT_APPLIED if operation.kind.reads else self._outcome_of(operation))

    def error_of(self, outcome: Outcome) -> RequestError:
        error = request_error(self.code, self.message, outcome=outcome)
        is_refused = self.outcome is Outcome.NOT_APPLIED  # Otherwise, the response was too large.
        if is_refused and (advice := self._advice()):
            error.args = (f"{self.message}; {advice}",)
        return error

    def _advice(self) -> str:
        """Return what to add to the text of an error. Its `message` stays etcd's, which programs compare."""
        if self.message == NO_SPACE:
            return "let workers empty the queues, delete keys and compact, or raise --quota-backend-bytes"
        if self.message == TOO_MANY_OPERATIONS:
            count = self.limit or "default: 128"
            return f"allowed: up to --max-txn-ops of the servers ({count}); put_many() splits rows by itself"
        if (found := _MESSAGE_TOO_LARGE.match(self.message)) or self.message == REQUEST_TOO_LARGE:
            limit = int(found[1]) - GRPC_OVERHEAD_BYTES if found else self.limit
            size = f"{limit} bytes" if limit > 0 else "default: 1.5 MiB"
            return f"allowed: a request of up to --max-request-bytes of the servers ({size})"
        return self.advice

    def _outcome_of(self, operation: Operation[Any]) -> Outcome:
        is_of_this_copy = self.message.startswith(_OURS) or is_about_login(self.message)
        is_of_the_state = self.code in _ANSWERS and not is_of_this_copy
        return Outcome.UNKNOWN if operation.in_doubt and not is_of_the_state else self.outcome


CLOSED: Final = Failure(Code.UNAVAILABLE, "the client is closed", Outcome.NOT_APPLIED)


class CallFailed(Exception):
    """A call has ended without a response. The client catches this exception itself."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure


def failure_of(end: End) -> Failure:
    """Determine what a call that has ended without a response means for a write."""
    code, message = end.code, end.message or f"the call failed with {end.code.name} and no text"
    if code is Code.CANCELLED and message == "CANCELLED":
        # When gRPC's own servers close, they return CANCELLED without a text for calls that they have not started.
        code, message = Code.UNAVAILABLE, "the server closed the call"
    # `declared` is the outcome that a server has stated in its trailers.
    is_by_proxy = code in _BY_PROXY and not end.declared and not message.startswith(_LASTING)
    return Failure(code, message, end.outcome, is_by_proxy=is_by_proxy, advice=end.advice)


def failure_in_answer(failure: store_pb2.Failure) -> Failure:
    """Interpret an error that a server has reported, with its outcome, for a batch or one of its operations."""
    not_applied = failure.outcome == store_pb2.Failure.NOT_APPLIED
    outcome = Outcome.NOT_APPLIED if not_applied else Outcome.UNKNOWN
    return Failure(_code(failure.code), failure.message, outcome, limit=failure.limit, advice=failure.advice)


def is_unserved(answer: object) -> bool:
    """Whether a response or a `Failure` only says that the server could not execute the call in time."""
    if isinstance(answer, store_pb2.BatchResponse):
        return all(one.failure.code in _SILENCE for one in answer.answers)
    return isinstance(answer, Failure) and answer.is_silence


def unreadable(address: str, error: DecodeError) -> Failure:
    """Interpret an invalid response."""
    return Failure(Code.INTERNAL, f"{address} sent a malformed response: {error}", Outcome.UNKNOWN)


def without_password(why: str) -> CallFailed:
    """Return the error of a login that can succeed later, with another result of the password function."""
    return CallFailed(Failure(Code.UNAVAILABLE, why, Outcome.NOT_APPLIED, lacks_password=True))


def deadline_error(
    why: str, outcome: Outcome = Outcome.NOT_APPLIED, *, kind: type[DeadlineExceeded] = DeadlineExceeded
) -> DeadlineExceeded:
    """Return the error for an operation whose deadline has passed."""
    return kind(f"the deadline passed: {why}", outcome=outcome)


def _code(number: int) -> Code:
    return Code(number) if number in Code._value2member_map_ else Code.UNKNOWN
