"""An archive in S3 for `benchmarks.disaster`: MinIO on loopback, behind a proxy that counts requests and breaks some."""

from __future__ import annotations

import http.client
import os
import random
import secrets
import shutil
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import patch

from tests.rigs.minio import running_minio

BUCKET = "backups"
FAULTS = ("503", "500", "lost request", "lost response", "half a response")


class Proxy(ThreadingHTTPServer):
    """Forwards requests to MinIO.

    Attributes:
        failing_share: share of the requests that get one of `FAULTS`.
        fates: number of requests by fault; `""` counts those without one.
    """

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, minio_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.minio_port = minio_port
        self.failing_share = 0.0
        self.fates: Counter[str] = Counter()
        self._random = random.Random(1)
        self._lock = threading.Lock()

    def next_fate(self) -> str:
        with self._lock:
            fate = self._random.choice(FAULTS) if self._random.random() < self.failing_share else ""
            self.fates[fate] += 1
            return fate


class _Handler(BaseHTTPRequestHandler):
    server: Proxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        self._minio = http.client.HTTPConnection("127.0.0.1", self.server.minio_port)
        with closing(self._minio), suppress(ConnectionError):  # The client was killed.
            super().handle()

    def do_GET(self) -> None:
        body, fate = self.rfile.read(int(self.headers["Content-Length"] or 0)), self.server.next_fate()
        self.close_connection = bool(fate)
        if fate == "lost request":
            return
        if fate.isdigit():
            status, data = int(fate), b"<Error><Code>InternalError</Code></Error>"
        else:
            self._minio.request(self.command, self.path, body, dict(self.headers))
            response = self._minio.getresponse()
            status, data = response.status, response.read()
        if fate == "lost response":
            return
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data[: len(data) // 2] if fate == "half a response" else data)

    do_PUT = do_DELETE = do_GET  # noqa: N815 - the names in the standard library


def new_archive(proxy: Proxy | None) -> str:
    """Return an unused address in the bucket. Without a proxy, it is empty, for which a site takes a directory."""
    return f"s3://{BUCKET}/{secrets.token_hex(4)}" if proxy else ""


@contextmanager
def minio(failing_share: float) -> Iterator[Proxy]:
    """Run MinIO and the proxy. Meanwhile, they replace all AWS settings of this process and its children."""
    if not shutil.which("minio"):
        raise SystemExit("--s3 needs the program minio (conda-forge: minio-server)")
    with ExitStack() as stack:
        proxy = stack.enter_context(Proxy(stack.enter_context(running_minio(BUCKET))))
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        stack.callback(proxy.shutdown)
        stack.enter_context(patch.dict(os.environ, AWS_ENDPOINT_URL=f"http://127.0.0.1:{proxy.server_port}"))
        proxy.failing_share = failing_share
        yield proxy
