"""MinIO on loopback, as a real S3 server."""

from __future__ import annotations

import os
import secrets
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from unittest.mock import patch

from raftkv.errors import Unavailable
from raftkv.net.s3 import S3Client
from tests.support import free_port, wait_for


@contextmanager
def running_minio(bucket: str) -> Iterator[int]:
    """Run MinIO with a bucket, and yield its port. It replaces all AWS settings of this process and its children."""
    port = free_port()
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="minio-"))
        stack.enter_context(patch.dict(os.environ, _environment(port), clear=True))
        command = ["minio", "server", "--quiet", "--address", f"127.0.0.1:{port}", directory]
        server = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        stack.callback(server.kill)
        with closing(S3Client()) as client:
            wait_for(lambda: _has_bucket(client, bucket), "MinIO")
        yield port


def _environment(port: int) -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "BOTO_", "MINIO_"))}
    secret = secrets.token_hex(16)
    return kept | {
        **dict.fromkeys(("AWS_ACCESS_KEY_ID", "MINIO_ROOT_USER"), "test-key"),
        **dict.fromkeys(("AWS_SECRET_ACCESS_KEY", "MINIO_ROOT_PASSWORD"), secret),
        **dict.fromkeys(("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"), os.devnull),
        **dict.fromkeys(("MINIO_UPDATE", "MINIO_BROWSER"), "off"),
        "AWS_EC2_METADATA_DISABLED": "true",
        # A request for Amazon would also end here, at its proxy.
        **dict.fromkeys(("AWS_ENDPOINT_URL", "https_proxy"), f"http://127.0.0.1:{port}"),
        "no_proxy": "127.0.0.1",
    }


def _has_bucket(client: S3Client, name: str) -> bool:
    """Create a bucket; False while the server starts."""
    try:
        return client.call("create_bucket", Bucket=name).status in (200, 409)
    except Unavailable:
        return False
