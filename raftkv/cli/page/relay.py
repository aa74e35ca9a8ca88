"""The HTTP server of `raftkv page`. It serves the page's files, and passes on the requests that have its token.

Every user of the host and every web site can reach this port, so the token alone guards the command's rights. A browser
gets it for a *code*, which is part of an address and works once. The page sends the token in a header, which no other
origin may set. A cookie would also go to the other ports of the host.
"""

from __future__ import annotations

import json
import re
import secrets
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any, Final

from raftkv.cli.page.upstream import Upstream
from raftkv.errors import RequestError
from raftkv.net.page_files import COMMON, INDEX, JSON, TEXT, file_headers, file_name, static_files, with_facts
from raftkv.system.platforms import IS_WINDOWS

ENTRY: Final = "/page/continue"
LOCAL_HOST: Final = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d+)?", re.IGNORECASE)
"""A tunnel can have any port. No other site can have these names, so DNS rebinding fails."""
PASSED_ON: Final = re.compile(r"/(page|v3)/[a-z/-]+")
REQUEST_BYTES_MAX: Final = 128 << 20
"""Far above what a member accepts, so that its own limit decides."""
IDLE_S: Final = 30.0
NO_TOKEN: Final = "open the last address that raftkv page has printed"  # noqa: S105 - a message


class Relay(ThreadingTCPServer):
    """Listens on 127.0.0.1. `announce` gets an address at first, and another one whenever that has been used."""

    daemon_threads = True
    allow_reuse_address = not IS_WINDOWS  # There, it would share a port that is in use.
    request_queue_size = 64

    def __init__(self, port: int, upstream: Upstream, *, announce: Callable[[str], None]) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.upstream = upstream
        self.files = static_files()
        self._announce = announce
        self._lock = threading.Lock()
        self._token = secrets.token_urlsafe()
        self._codes: set[str] = set()
        self._announced = ""

    def new_address(self) -> str:
        code = secrets.token_urlsafe(16)
        self._codes.add(code)
        return f"http://127.0.0.1:{self.server_address[1]}{ENTRY}?{code}"

    def invite(self) -> None:
        self._announced = self.new_address()
        self._announce(self._announced)

    def redeem(self, code: str) -> str:
        """Return the token for an unused code, or else an empty string."""
        with self._lock:
            if code not in self._codes:
                return ""
            self._codes.remove(code)
            if self._announced.endswith(code):
                self.invite()
            return self._token

    def accepts(self, token: str) -> bool:
        return secrets.compare_digest(token.encode(), self._token.encode())

    def log_out(self) -> None:
        """End the access of all tabs and browsers."""
        self._token = secrets.token_urlsafe()

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exception(), OSError):  # Browsers drop their connections at any time.
            super().handle_error(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    """Answers one request. Connections are not kept, because a browser repeats even a POST if a reused one breaks."""

    server: Relay
    timeout = IDLE_S
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        is_get = self.command == "GET"
        if not LOCAL_HOST.fullmatch(self.headers.get("Host", "")):
            self._refuse(HTTPStatus.MISDIRECTED_REQUEST, "allowed as the host: 127.0.0.1 or localhost")
        elif is_get and path == ENTRY:
            self._enter(query)
        elif is_get and file_name(path) in self.server.files:
            self._send_file(file_name(path))
        elif not self._has_token():
            self._refuse(HTTPStatus.UNAUTHORIZED, NO_TOKEN)
        else:
            self._answer(path)

    do_POST = do_GET  # noqa: N815 - the base class calls this name

    def _has_token(self) -> bool:
        return self.server.accepts(self.headers.get("Authorization", ""))

    def _enter(self, code: str) -> None:
        if "Sec-Purpose" in self.headers:  # A browser prefetches what is typed, and might discard the response.
            self._refuse(HTTPStatus.SERVICE_UNAVAILABLE, "this address cannot be prefetched")
        else:
            self._send_file(INDEX, token=self.server.redeem(code))

    def _send_file(self, name: str, *, token: str = "") -> None:
        content_type, content = self.server.files[name]
        if name == INDEX:
            content = with_facts(content, relayed="true", token=token)
        self._respond(HTTPStatus.OK, [*file_headers(name, content_type, ()), ("Cache-Control", "no-store")], content)

    def _answer(self, path: str) -> None:
        length = self.headers.get("Content-Length", "0")
        if not re.fullmatch(r"[0-9]{1,9}", length) or int(length) > REQUEST_BYTES_MAX:
            self._refuse(HTTPStatus.BAD_REQUEST, f"invalid Content-Length; allowed: 0 to {REQUEST_BYTES_MAX}")
            return
        body = self.rfile.read(int(length))
        if len(body) < int(length):
            return
        if path == "/page/log-out":
            self.server.log_out()
            self._respond(HTTPStatus.OK, [*COMMON, JSON], b"{}")
        elif path == "/page/user":
            self._respond(HTTPStatus.OK, [*COMMON, JSON], json.dumps({"user": self.server.upstream.user()}).encode())
        elif PASSED_ON.fullmatch(path):
            self._pass_on(path, body or None)
        else:
            self._refuse(HTTPStatus.NOT_FOUND, "not found")

    def _pass_on(self, path: str, body: bytes | None) -> None:
        try:
            answer = self.server.upstream.request(self.command, path, body)
        except RequestError as error:
            self._refuse(HTTPStatus.BAD_GATEWAY, error.message)
            return
        with answer, suppress(RequestError):  # The page notices a response that is cut off.
            self._begin(answer.status, [*COMMON, *answer.headers])
            while (piece := answer.read()) and self._has_token():
                self.wfile.write(piece)

    def _refuse(self, status: int, why: str) -> None:
        self._respond(status, [*COMMON, TEXT], f"{why}\n".encode())

    def _respond(self, status: int, headers: Iterable[tuple[str, str]], content: bytes) -> None:
        self._begin(status, [*headers, ("Content-Length", str(len(content)))])
        self.wfile.write(content)

    def _begin(self, status: int, headers: Iterable[tuple[str, str]]) -> None:
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Addresses contain codes, so nothing is logged."""
