"""The kinds of reasons for which a server gives no response, so that a diagnosis need not read the text of an error."""

from __future__ import annotations

import socket
from enum import IntEnum
from typing import Self

from raftkv.errors import NOT_CAUGHT_UP, USER_NAME_EMPTY, Code, DeadlineExceeded, RequestError


class FailureKind(IntEnum):
    """Why a server gave no response. Members exchange these numbers in diagnostic reports, so they must not change."""

    UNKNOWN = 0
    SILENCE = 1
    """Nothing came back in time: the process is paused or cut off, or its host is down."""
    CLOSED_PORT = 2
    """The host refuses the connection. No process listens there, or a firewall rejects it."""
    LOOKUP = 3
    TLS = 4
    """The server runs, but the TLS handshake fails."""
    HUNG_UP = 5
    """The connection is closed at once, by a server with other TLS settings, or by a proxy without its server."""
    ONLY_PLAIN = 6
    """The server was not asked, because it would get the credentials unencrypted."""
    LOGIN = 7
    """The server requires authentication, or denies the permission."""
    NOT_CAUGHT_UP = 8
    """The member has not caught up with its cluster."""
    REJECTED = 9
    """Both nodes run, but one does not accept the other as a member of its cluster."""
    OLD_RELEASE = 10
    OTHER_SECRET = 11
    """The peer runs, but its certificate is not derived from this member's secret."""

    @classmethod
    def _missing_(cls, _value: object) -> FailureKind:
        """A later release might know more kinds."""
        return cls.UNKNOWN


class ErrorWithKind(Exception):
    """An error that carries its `FailureKind`, in the attribute `hindrance`."""

    hindrance = FailureKind.UNKNOWN

    def because(self, cause: FailureKind | Exception) -> Self:
        """Set the kind, or take that of another error. Returns this error."""
        self.hindrance = cause if isinstance(cause, FailureKind) else failure_kind_of(cause)
        return self


def failure_kind_of(error: Exception) -> FailureKind:
    """Return the kind of an error from a socket, from `ssl`, from a name lookup or from a request."""
    import ssl  # Slow to import, and most commands have no errors.

    match error:
        case ErrorWithKind():
            return error.hindrance
        case TimeoutError() | DeadlineExceeded():
            return FailureKind.SILENCE
        case RequestError() if error.message == NOT_CAUGHT_UP:
            return FailureKind.NOT_CAUGHT_UP
        case RequestError():
            is_denied = error.code in (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED)
            return FailureKind.LOGIN if is_denied or error.message == USER_NAME_EMPTY else FailureKind.UNKNOWN
        case ConnectionRefusedError():
            return FailureKind.CLOSED_PORT
        case socket.gaierror():
            return FailureKind.LOOKUP
        case ConnectionError() | ssl.SSLEOFError() | ssl.SSLZeroReturnError():
            return FailureKind.HUNG_UP
        case ssl.SSLError():
            return FailureKind.TLS
        case _:
            return FailureKind.UNKNOWN
