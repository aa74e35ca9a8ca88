"""A small S3 server in memory: GET, PUT with conditions, DELETE, and lists of objects. It checks signatures by
computing them again.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from raftkv.server.tie_breakers.aws import AwsSettings, signed_headers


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
        self.one_at_a_time = threading.Lock()

    @property
    def settings(self) -> AwsSettings:
        endpoint = f"http://127.0.0.1:{self.server_address[1]}"
        return AwsSettings("test-key", "test-secret", region="eu-central-1", endpoint=endpoint)


class _Handler(BaseHTTPRequestHandler):
    server: FakeS3
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self._handle(b"")

    def do_PUT(self) -> None:
        self._handle(self.rfile.read(int(self.headers["Content-Length"])))

    def do_DELETE(self) -> None:
        self._handle(b"")

    def _handle(self, body: bytes) -> None:
        if not self._is_signed(body):
            self._answer(403, b"<Error><Code>SignatureDoesNotMatch</Code></Error>")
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
        self._answer(200, b"", body)

    def _delete(self) -> None:
        if self.server.allows_deleting:
            self.server.objects.pop(self.path, None)
            self._answer(204, b"")
        else:
            self._answer(403, b"<Error><Code>AccessDenied</Code></Error>")

    def _list(self) -> None:
        """Answer ListObjectsV2."""
        url = urlsplit(self.path)
        wanted = url.path + dict(parse_qsl(url.query, strict_parsing=True))["prefix"]
        found = (f"<Contents><Key>{path}</Key></Contents>" for path in self.server.objects if path.startswith(wanted))
        self._answer(200, f"<ListBucketResult>{''.join(found)}</ListBucketResult>".encode())

    def _is_allowed(self, present: bytes | None) -> bool:
        if self.headers["If-None-Match"] == "*":
            return present is None
        if present is None:
            return False
        return self.headers["If-Match"] == (_etag(present).strip('"') if self.server.rejects_quotes else _etag(present))

    def _is_signed(self, body: bytes) -> bool:
        given = self.headers["Authorization"]
        names = given.partition("SignedHeaders=")[2].partition(",")[0].split(";")
        now = datetime.strptime(self.headers["x-amz-date"], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
        headers = {name: self.headers[name] for name in names}
        path, _, query = self.path.partition("?")
        expected = signed_headers(self.server.settings, self.command, path, headers, body, now, query=query)
        return given == expected["authorization"]

    def _answer(self, status: int, body: bytes, stored: bytes | None = None) -> None:
        self.send_response(status)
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
def fake_s3() -> Iterator[FakeS3]:
    """Run the server on a thread."""
    with FakeS3() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
