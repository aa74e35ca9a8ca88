"""A real etcd per test session (two for tests that write with both tools), and both command lines as functions."""

from __future__ import annotations

import io
import math
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from raftkv.cli.main import run
from raftkv.lab.cluster.ports import hold_ports, port_of
from tests.needs import require
from tests.server import etcd_process

LONG_TIMEOUT_S = 60.0
"""Timeout of commands. The default of 5 s is too short on a busy host."""


@dataclass(frozen=True)
class Outcome:
    """The result of a command: exit code, stdout, stderr."""

    code: int
    out: bytes
    err: bytes


Command = Callable[..., Outcome]


@dataclass(frozen=True)
class Etcd:
    """A running etcd."""

    endpoint: str
    pid: int = 0
    """Distinguishes it from an earlier one on the same port."""


def etcdctl(*arguments: str, stdin: bytes = b"") -> Outcome:
    """Run the real etcdctl."""
    environment = {k: v for k, v in os.environ.items() if not k.startswith("ETCDCTL_")} | {"ETCDCTL_API": "3"}
    command = ["etcdctl", f"--command-timeout={LONG_TIMEOUT_S:g}s", *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, env=environment, timeout=2 * LONG_TIMEOUT_S)
    return Outcome(done.returncode, done.stdout, done.stderr)


@pytest.fixture
def raftkv(monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]) -> Command:
    """Run raftkv's command line in this process."""
    for variable in list(os.environ):
        if variable.startswith(("RAFTKV_", "ETCDCTL_")):
            monkeypatch.delenv(variable)
    monkeypatch.setenv("ETCDCTL_COMMAND_TIMEOUT", f"{LONG_TIMEOUT_S:g}s")

    def call(*arguments: str, stdin: bytes = b"") -> Outcome:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        code = run(arguments)
        sys.stdout.flush()
        sys.stderr.flush()
        captured = capfdbinary.readouterr()
        return Outcome(code, captured.out, captured.err)

    return call


@contextmanager
def running_etcd(directory: Path) -> Iterator[Etcd]:
    require("etcdctl")
    with etcd_process.running_etcd(directory) as server:
        yield Etcd(*server)


@pytest.fixture(scope="session")
def etcd(tmp_path_factory: pytest.TempPathFactory, needs_etcd: None) -> Iterator[Etcd]:
    """A real etcd, empty at first, for all tests of the session."""
    with running_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


@pytest.fixture(scope="session")
def quiet_etcd(tmp_path_factory: pytest.TempPathFactory, needs_etcd: None) -> Iterator[Etcd]:
    """Another etcd without leases that expire, so that nothing changes by itself."""
    with running_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


@pytest.fixture
def etcd_pair(tmp_path: Path, needs_etcd: None) -> Iterator[tuple[Etcd, Etcd]]:
    """Two empty servers: one for etcdctl, and one for raftkv."""
    with running_etcd(tmp_path / "theirs") as theirs, running_etcd(tmp_path / "ours") as ours:
        yield theirs, ours


@pytest.fixture
def busy_host(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes doctor ignore slow disks, which are normal on a busy host, and gives the nodes more time to answer."""
    monkeypatch.setattr("raftkv.diagnosis.doctor.machines.SYNC_SLOW_S", math.inf)
    monkeypatch.setattr("raftkv.cli.diagnosis.reports.ANSWER_WAIT_S", LONG_TIMEOUT_S)
    monkeypatch.setattr(
        "raftkv.cli.diagnosis.reports.DIAL_WAIT_S", 3.0
    )  # Also the time for which refused connections are tried.


@pytest.fixture
def silent_endpoint() -> Iterator[str]:
    """A server that accepts connections and never responds."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture
def dead_endpoint() -> Iterator[str]:
    """An address on which nothing listens."""
    (holder,) = hold_ports(1)
    with holder:
        yield f"127.0.0.1:{port_of(holder)}"
