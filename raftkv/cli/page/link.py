"""An HTTP/1.1 connection of `raftkv page` to a member, and the response to one of its requests."""

from __future__ import annotations

import selectors
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Final, Self

from raftkv.errors import LOGIN_IS_OVER, Outcome, RequestError, Unavailable

LIVE: Final = "/page/live"
"""The page's stream of reports."""
NO_QUORUM: Final = b'"has_quorum":false'
PIECE_BYTES: Final = 1 << 16
BROKEN: Final = (OSError, HTTPException)


class Link:
    """A connection to a member. `pem` has the certificates with which it was made."""

    def __init__(self, endpoint: str, connection: socket.socket, pem: object) -> None:
        self.endpoint = endpoint
        self.pem = pem
        self.received_at = time.monotonic()
        self._socket = connection
        self._http = HTTPConnection("localhost")  # Every member accepts this name, unlike that of a load balancer.
        self._http.sock = connection
        self._http.auto_open = False

    @property
    def is_open(self) -> bool:
        """Whether a request can begin. Between requests, a socket is readable only if the member has closed it."""
        if self._http.sock is None:
            return False
        with selectors.DefaultSelector() as selector:
            selector.register(self._socket, selectors.EVENT_READ)
            return not selector.select(0)

    def ask(self, method: str, path: str, body: bytes | None, token: str, timeout_s: float) -> HTTPResponse:
        self.received_at = time.monotonic()
        self._socket.settimeout(timeout_s)
        self._http.request(method, path, body, {"Authorization": token} if token else {})
        return self._http.getresponse()

    def interrupt(self) -> None:
        """End the request that another thread waits for."""
        with suppress(OSError):
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # That of `SSLSocket` would turn decryption off.

    def close(self) -> None:
        self._http.close()


class Answer:
    """The response to a request. `release` gets its link at the end, and whether that can be used again.

    Its methods raise `Unavailable` if the connection breaks.
    """

    def __init__(self, link: Link, release: Callable[[Answer, bool], None], *, is_live: bool) -> None:
        self.link = link
        self.is_live = is_live
        self.lacks_quorum = False
        self._release = release
        self._response: HTTPResponse | None = None
        self._unread = b""
        self._is_complete = False
        self.status = 0
        self.headers: list[tuple[str, str]] = []

    def begin(self, method: str, path: str, body: bytes | None, token: str, timeout_s: float) -> None:
        """Send the request, and wait for the status and the headers."""
        try:
            response = self._response = self.link.ask(method, path, body, token, timeout_s)
        except BROKEN as error:
            raise self._broken() from error
        self.status = response.status
        self.headers = [one for one in response.getheaders() if one[0].lower() in ("content-type", "content-length")]

    def read(self) -> bytes:
        """Return the next piece of the body; nothing at its end."""
        if self._unread:
            piece, self._unread = self._unread, b""
            return piece
        assert self._response is not None, "the request has not begun"
        try:
            piece = self._response.read1(PIECE_BYTES)
        except BROKEN as error:
            raise self._broken() from error
        self.link.received_at = time.monotonic()
        self._is_complete = not piece
        if self.is_live and b'"has_quorum":' in piece:
            self.lacks_quorum = NO_QUORUM in piece
        return piece

    def read_all(self) -> bytes:
        return b"".join(iter(self.read, b""))

    def is_login_refused(self) -> bool:
        """Return whether the member has rejected the credential, and has therefore not executed the request."""
        if self.status not in (HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED):
            return False
        self._unread = self.read_all()
        return any(text.encode() in self._unread for text in LOGIN_IS_OVER)

    def _broken(self) -> RequestError:
        return Unavailable(f"{self.link.endpoint} has not answered.", outcome=Outcome.UNKNOWN)

    def close(self) -> None:
        if self._response is not None:
            self._response.close()
        self._release(self, self._is_complete)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
