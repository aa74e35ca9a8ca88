"""One server of any system with etcd's flags, on its own ports."""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support import free_port
from tests.tls.certificates import Issued
from tests.tls.command import environment

COMMANDS = {"etcd": ["etcd"], "raftkv": [sys.executable, "-m", "raftkv", "serve"]}
"""The command that starts each system. All of them take the same flags, and the tests run on each."""

START_S = 30.0


@contextmanager
def serving(system: str, directory: Path, *, own: Issued | None = None, client_ca: Path | None = None) -> Iterator[str]:
    """The URL of an empty server.

    Args:
        system: a key of COMMANDS.
        directory: for its data and its log.
        own: its certificate, or None for a server without TLS.
        client_ca: the CA whose certificates clients need.
    """
    command = COMMANDS[system]
    directory.mkdir(parents=True)
    url, peer = f"{'https' if own else 'http'}://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
    flags = {
        "name": "n1",
        "data-dir": str(directory / "data"),
        "listen-client-urls": url,
        "advertise-client-urls": url,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": f"n1={peer}",
    }
    if own is not None:
        flags |= {"cert-file": str(own.cert), "key-file": str(own.key)}
    if client_ca is not None:
        flags |= {"trusted-ca-file": str(client_ca), "client-cert-auth": "true"}
    words = [*command, *(f"--{name}={value}" for name, value in flags.items())]
    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(words, stdout=log, stderr=log, env=environment()) as process,
    ):
        try:
            _wait_for(urlsplit(url).port or 0, process)
            yield url
        finally:
            process.kill()


def _wait_for(port: int, process: subprocess.Popen[bytes]) -> None:
    """Wait until it accepts connections."""
    end = time.monotonic() + START_S
    while time.monotonic() < end and process.poll() is None:
        try:
            socket.create_connection(("127.0.0.1", port), timeout=1).close()
            return
        except OSError:
            time.sleep(0.02)
    pytest.fail(f"{process.args!r} does not listen")
