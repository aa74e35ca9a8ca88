"""A small S3 server in memory: GET, PUT with conditions, DELETE, and lists of objects. Signatures are checked only by
MinIO, in `test_minio.py`.
"""

from __future__ import annotations

import hashlib
import os
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qsl, urlsplit

import pytest


class Request(NamedTuple):
    method: str
    target: str
    headers: Message
    client_port: int


class Reply(NamedTuple):
    status: int
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = ()


class FakeS3(ThreadingHTTPServer):
    """Attributes:
    objects: content by path.
    ignores_conditions: behave like a server without conditional writes.
    pause: if set, a write with `If-Match` waits here between the test of its condition and its effect.
    conflict_status: status of the next write whose `If-Match` is false; later ones get 412.
    conflict_gate: if set, the next write whose `If-Match` is false waits for this event before its response.
    rejects_quotes: `If-Match` is true only without quotation marks.
    omits_etag: methods whose responses have no ETag.
    allows_deleting: whether DELETE is permitted.
    conditions: every `If-Match` that was received.
    requests: every request that was received.
    replies: the next requests get these responses, and have no effect.
    after_write: replaces the response to a write that was executed: an HTTP status, "hang up" or "hang".
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects: dict[str, bytes] = {}
        self.ignores_conditions = False
        self.pause: threading.Barrier | None = None
        self.conflict_status = 412
        self.conflict_gate: threading.Event | None = None
        self.rejects_quotes = False
        self.omits_etag: tuple[str, ...] = ()
        self.allows_deleting = True
        self.conditions: list[str] = []
        self.requests: list[Request] = []
        self.replies: list[Reply] = []
        self.after_write: int | str = 200
        self.has_ended = threading.Event()
        self.one_at_a_time = threading.Lock()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_address[1]}"


class _Handler(BaseHTTPRequestHandler):
    server: FakeS3
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self._handle(b"")

    def do_PUT(self) -> None:
        self._handle(self.rfile.read(int(self.headers["Content-Length"])))

    def do_POST(self) -> None:
        self.do_PUT()

    def do_DELETE(self) -> None:
        self._handle(b"")

    def _handle(self, body: bytes) -> None:
        self.server.requests.append(Request(self.command, self.path, self.headers, self.client_address[1]))
        if self.server.replies:
            reply = self.server.replies.pop(0)
            self._answer(reply.status, reply.body, headers=reply.headers)
            return
        if "?" in self.path:
            self._list()
            return
        if self.command == "PUT":
            self._put(body)
        elif self.command == "DELETE":
            self._delete()
        elif (present := self.server.objects.get(self.path)) is None:
            self._answer(404, b"<Error><Code>NoSuchKey</Code></Error>")
        else:
            self._answer(200, present, present)

    def _put(self, body: bytes) -> None:
        server, status, pause, gate = self.server, 412, None, None
        with server.one_at_a_time:
            is_allowed = server.ignores_conditions or self._is_allowed(server.objects.get(self.path))
            if "If-Match" in self.headers:
                server.conditions.append(self.headers["If-Match"])
                pause = server.pause
                if not is_allowed:
                    status, server.conflict_status = server.conflict_status, 412
                    gate, server.conflict_gate = server.conflict_gate, None
            if is_allowed and pause is None:
                server.objects[self.path] = body
        if gate is not None:
            gate.wait()
        if not is_allowed:
            self._answer(status, b"<Error><Code>PreconditionFailed</Code></Error>")
            return
        if pause is not None:
            with suppress(threading.BrokenBarrierError):  # No second write has arrived.
                pause.wait()
            server.objects[self.path] = body
        if isinstance(server.after_write, int):
            self._answer(server.after_write, b"", body)
            return
        if server.after_write == "hang":
            server.has_ended.wait()
        self.close_connection = True

    def _delete(self) -> None:
        if self.server.allows_deleting:
            self.server.objects.pop(self.path, None)
            self._answer(204, b"")
        else:
            self._answer(403, b"<Error><Code>AccessDenied</Code></Error>")

    def _list(self) -> None:
        """Answer ListObjectsV2."""
        url = urlsplit(self.path)
        wanted = url.path.rstrip("/") + "/" + dict(parse_qsl(url.query, strict_parsing=True))["prefix"]
        found = (f"<Contents><Key>{path}</Key></Contents>" for path in self.server.objects if path.startswith(wanted))
        self._answer(200, f"<ListBucketResult>{''.join(found)}</ListBucketResult>".encode())

    def _is_allowed(self, present: bytes | None) -> bool:
        if self.headers["If-None-Match"] == "*":
            return present is None
        if present is None:
            return False
        return self.headers["If-Match"] == (_etag(present).strip('"') if self.server.rejects_quotes else _etag(present))

    def _answer(
        self, status: int, body: bytes, stored: bytes | None = None, headers: tuple[tuple[str, str], ...] = ()
    ) -> None:
        self.send_response(status)
        for name, value in headers:
            self.send_header(name, value)
        if "Content-Length" in dict(headers):  # The body breaks off.
            self.close_connection = True
        else:
            self.send_header("Content-Length", str(len(body)))
        if stored is not None and self.command not in self.server.omits_etag:
            self.send_header("ETag", _etag(stored))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the name in the standard library
        """Log nothing."""


def _etag(content: bytes) -> str:
    return f'"{hashlib.md5(content, usedforsecurity=False).hexdigest()}"'


@contextmanager
def fake_s3(tls: ssl.SSLContext | None = None) -> Iterator[FakeS3]:
    """Run the server on a thread."""
    with FakeS3() as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
        thread.start()
        try:
            yield server
        finally:
            server.has_ended.set()
            server.shutdown()
            thread.join()


def configure_aws(monkeypatch: pytest.MonkeyPatch, directory: Path, url: str) -> None:
    """Replace the AWS settings of this host by test keys and the server `url`. The AWS files are `config` and
    `credentials` in `directory`. A request for Amazon would end at the same server, as its proxy.
    """
    for name in list(os.environ):
        if name.startswith(("AWS_", "BOTO_")) or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    variables = {
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": "test-key",
        "AWS_SECRET_ACCESS_KEY": "test-secret",
        "AWS_ENDPOINT_URL": url,
        "AWS_CONFIG_FILE": f"{directory}/config",
        "AWS_SHARED_CREDENTIALS_FILE": f"{directory}/credentials",
        "BOTO_CONFIG": f"{directory}/boto",
        "HTTPS_PROXY": url,
        "NO_PROXY": "127.0.0.1",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
