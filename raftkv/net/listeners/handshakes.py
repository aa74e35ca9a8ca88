"""Features of TLS handshakes that Python lacks: new certificates at run time, alerts after errors, extra checks."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

_WORDS = b"Client sent an HTTP request to an HTTPS server.\n"
WITHOUT_TLS = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%b" % (len(_WORDS), _WORDS)
"""Response to a client that sends HTTP without TLS, with the same text as from Go and etcd."""


failures: ContextVar[list[ssl.SSLError] | None] = ContextVar("failures", default=None)
"""Collects the errors of failed TLS handshakes, because an event loop only reports that the client has disconnected."""


class ChangingContext(ssl.SSLContext):
    """A TLS context that uses the current certificates for each new connection.

    After a change of certificates, no client can resume an earlier TLS session, because the new TLS context has no
    sessions.

    Attributes:
        refresh: looks for changed certificates. Await it between accepting a connection and its handshake.
    """

    def __init__(
        self, _protocol: int, current: Callable[[], ssl.SSLContext], refresh: Callable[[], Awaitable[None]]
    ) -> None:
        self._current = current
        self.refresh = refresh

    def wrap_bio(
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *arguments: Any, **options: Any
    ) -> ssl.SSLObject:
        """The event loop calls this method for each new connection."""
        connection = self._current().wrap_bio(incoming, outgoing, *arguments, **options)
        assert isinstance(connection, AlertingHandshake), f"a context that makes {type(connection)}"
        connection.outgoing = outgoing
        connection.failures = failures.get()
        return connection


def checked_by(check: Callable[[ssl.SSLObject], object]) -> type[ssl.SSLObject]:
    """Return an `SSLObject` class that calls `check` after the handshake of an outgoing connection. If `check` raises
    SSLError, the handshake fails.
    """

    class CheckedHandshake(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()
            check(self)

    return CheckedHandshake


class AlertingHandshake(ssl.SSLObject):
    """Tells the client why its handshake failed.

    After a failed handshake, event loops close the connection without sending the alert in which OpenSSL tells the
    client the reason. To make the event loop send the TLS alert, this class first reports a failed handshake as a
    handshake that needs more data. The error is raised when the client sends more data or disconnects.

    Attributes:
        outgoing: buffer for data that the event loop sends to the client.
        failures: list from the variable `failures`, which receives the error.
    """

    outgoing: ssl.MemoryBIO
    failures: list[ssl.SSLError] | None = None
    _failure: ssl.SSLError | None = None

    def do_handshake(self) -> None:
        if self._failure is not None:
            raise self._failure
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise
        except ssl.SSLError as error:
            if self.failures is not None:
                self.failures.append(error)
            if error.reason == "HTTP_REQUEST":
                self.outgoing.write(WITHOUT_TLS)
            if not self.outgoing.pending:  # There is no alert to send, because the client does not use TLS.
                raise
            self._failure = error
            raise ssl.SSLWantReadError from error
