"""The client's side of a gRPC call: the headers of the request, and the status with which the call ended.

`End.outcome` is the only place that decides whether a failed write might have been applied.

Source: grpc's PROTOCOL-HTTP2.md and http-grpc-status-mapping.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.errors import NOT_FOR_LEARNER, NOT_PRIMARY_LESSOR, TOO_MANY_REQUESTS, Code, Outcome
from raftkv.net.grpc_messages import ADVICE_KEY, OUTCOME_KEY, is_grpc, status_of
from raftkv.net.hindrance import ErrorWithKind
from raftkv.net.http2.errors import ErrorCode
from raftkv.net.http2.hpack import Fields, encode
from raftkv.pb import paths

_RESETS: Final[dict[int, tuple[Code, str]]] = {
    ErrorCode.REFUSED_STREAM: (Code.UNAVAILABLE, "the server takes no more calls"),
    ErrorCode.CANCEL: (Code.UNAVAILABLE, "the server closed the call"),
    ErrorCode.INTERNAL_ERROR: (Code.UNAVAILABLE, "the server broke the call off"),
    ErrorCode.ENHANCE_YOUR_CALM: (Code.RESOURCE_EXHAUSTED, "the server finds this client too busy"),
    ErrorCode.INADEQUATE_SECURITY: (Code.PERMISSION_DENIED, "the connection is not secure enough for the server"),
}
_HTTP_STATUSES: Final = {
    b"400": Code.INTERNAL,
    b"401": Code.UNAUTHENTICATED,
    b"403": Code.PERMISSION_DENIED,
    b"404": Code.UNIMPLEMENTED,
    b"429": Code.UNAVAILABLE,
    b"502": Code.UNAVAILABLE,
    b"503": Code.UNAVAILABLE,
    b"504": Code.UNAVAILABLE,
}
"""gRPC codes for the HTTP statuses that a proxy sends in place of the server."""
_REFUSALS: Final = frozenset(
    {
        Code.INVALID_ARGUMENT,
        Code.NOT_FOUND,
        Code.ALREADY_EXISTS,
        Code.PERMISSION_DENIED,
        Code.FAILED_PRECONDITION,
        Code.OUT_OF_RANGE,
        Code.UNIMPLEMENTED,
        Code.UNAUTHENTICATED,
    }
)


class NotConnected(ErrorWithKind):
    """There is no connection to the server. The text gives the reason."""


@dataclass(frozen=True, slots=True)
class End:
    """The status with which a gRPC call ended.

    Attributes:
        code: gRPC status code, which is OK if the server has sent everything.
        message: text of the status, usually from the server.
        declared: outcome of a write, from the server's trailer `raftkv-outcome`; empty if there is none.
        was_refused: whether the server refused the call without processing it.
        advice: the cause and the remedy, from the server's trailer `raftkv-advice`; empty if there is none.
    """

    code: Code
    message: str = ""
    declared: str = ""
    was_refused: bool = False
    advice: str = ""

    def __post_init__(self) -> None:
        # etcd's server sends this refusal without a code, and its Go client restores the code from the text.
        if self.code is Code.UNKNOWN and self.message == TOO_MANY_REQUESTS:
            object.__setattr__(self, "code", Code.RESOURCE_EXHAUSTED)
        # Another member serves the calls that etcd refuses at a learner, or at a leader that has lost its quorum. etcd
        # 3.7 sends FAILED_PRECONDITION and UNKNOWN for them.
        if self.message in (NOT_FOR_LEARNER, NOT_PRIMARY_LESSOR):
            object.__setattr__(self, "code", Code.UNAVAILABLE)
            object.__setattr__(self, "was_refused", True)

    @property
    def outcome(self) -> Outcome:
        """Whether a write in this failed call might have been applied. UNKNOWN unless the status rules it out."""
        if self.declared:
            is_not_applied = self.declared == "not-applied"
        elif self.code is Code.RESOURCE_EXHAUSTED:
            # etcd sends this code before it applies a request, but gRPC also sends it if the *response* is too large.
            is_not_applied = self.was_refused or self.message.startswith("etcdserver: ")
        else:
            is_not_applied = self.was_refused or self.code in _REFUSALS
        return Outcome.NOT_APPLIED if is_not_applied else Outcome.UNKNOWN


class CallEnded(Exception):
    """A call ended without the expected response."""

    def __init__(self, end: End) -> None:
        super().__init__(end.message or end.code.name)
        self.end = end


def request_headers(authority: str, path: str, *, is_secure: bool, metadata: Sequence[tuple[str, str]] = ()) -> bytes:
    """Return the encoded headers that begin a call. They can be reused, and `timeout_header` can be appended."""
    return encode(
        [
            (b":method", b"POST"),
            (b":scheme", b"https" if is_secure else b"http"),
            (b":authority", authority.encode()),
            (b":path", path.encode()),
            (b"te", b"trailers"),
            (b"content-type", b"application/grpc"),
            *((name.encode(), value.encode()) for name, value in metadata),
        ]
    )


def timeout_header(timeout_s: float | None) -> bytes:
    """Return the encoded header `grpc-timeout`, whose number has at most eight digits, or nothing for None."""
    if timeout_s is None:
        return b""
    return encode([(b"grpc-timeout", b"%dm" % min(99_999_999, max(1, round(timeout_s * 1000))))])


def end_in_headers(fields: Fields) -> End | None:
    """Return how a gRPC call ended according to its headers or trailers, or None if the call continues.

    `grpc-status` takes precedence over the HTTP status, which is all that a proxy might send.
    """
    found = dict(fields)
    status = status_of(fields)
    if status is not None:
        code = Code(status[0]) if status[0] in Code._value2member_map_ else Code.UNKNOWN
        declared, advice = found.get(OUTCOME_KEY, b""), found.get(ADVICE_KEY, b"")
        return End(code, status[1], declared.decode("latin-1"), advice=advice.decode("latin-1"))
    http_status = found.get(b":status")
    if http_status is None:
        return None
    if http_status != b"200":
        code = _HTTP_STATUSES.get(http_status, Code.UNKNOWN)
        return End(code, f"Received http2 header with status: {http_status.decode('latin-1')}")
    content_type = found.get(b"content-type")
    if content_type is not None and not is_grpc(content_type):
        return End(Code.UNKNOWN, f"the answer is not gRPC: its content type is {content_type.decode('latin-1')!r}")
    return None


def end_by_reset(code: int) -> End:
    """Return the status of a call after its stream was reset with this HTTP/2 error code."""
    status, message = _RESETS.get(code, (Code.INTERNAL, f"the server broke the call off with code {code}"))
    return End(status, message, was_refused=code == ErrorCode.REFUSED_STREAM)


def is_renewal_cut_by_proxy(path: str, end: End) -> bool:
    """Return whether etcd's gRPC proxy has cancelled a lease renewal, as it does when the client's side ends.

    The client must then leave its side open until the answer. Doing so always would cost every server more.

    Source: `LeaseKeepAlive` in etcd's grpcproxy/lease.go.
    """
    return path == paths.LEASE_KEEP_ALIVE and end.message == "context canceled"
