"""Start raftkv and etcd for benchmarks."""

from __future__ import annotations

import importlib.util
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import click

from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.lab.cluster.ports import hold_ports, port_of
from tests.rigs.scratch import scratch_directory

COMMANDS: dict[str, Sequence[str]] = {"raftkv": SERVE, "etcd": ["etcd"]}
QUOTA_BYTES = 8 * 1024**3
"""Quota of both systems. The default of 2 GiB is too small for the history between two compactions."""


def note(text: str) -> None:
    """Print progress to standard error."""
    print(text, file=sys.stderr, flush=True)


@contextmanager
def running(
    system: str,
    *,
    nodes: int = 3,
    quota_bytes: int = QUOTA_BYTES,
    tls: bool = False,
    command: Sequence[str] | None = None,
) -> Iterator[LocalCluster]:
    """Run new nodes of raftkv or etcd on a real disk until the block ends, with default settings except for the
    quota.

    With TLS, the nodes do not require client certificates, because h2load has none.
    """
    flags = ["--quota-backend-bytes", str(quota_bytes), *(("--trusted-ca-file", "") if tls else ())]
    parent = scratch_directory()
    with LocalCluster.temporary(
        nodes=nodes, command=command or COMMANDS[system], flags=flags, proxy=False, tls=tls, parent=parent
    ) as cluster:
        note(f"{system}: starting {', '.join(cluster.names)} in {cluster.directory}")
        cluster.up()
        yield cluster


@contextmanager
def redis_running(*packages: str) -> Iterator[int]:
    """Run a Redis that syncs every write, and yield its port. The benchmark needs these Python packages."""
    if not (shutil.which("redis-server") and all(map(importlib.util.find_spec, packages))):
        raise click.ClickException(f"--against needs: apt install redis-server; pip install {' '.join(packages)}")
    (holder,) = hold_ports(1)
    with holder, tempfile.TemporaryDirectory(dir=scratch_directory()) as directory:
        port = port_of(holder)
        flags = ["--bind", "127.0.0.1", "--port", str(port), "--appendonly", "yes", "--appendfsync", "always"]
        command = ["redis-server", *flags, "--save", "", "--dir", directory]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as redis:
            try:
                if not any("Ready to accept connections" in line for line in redis.stdout or ()):
                    raise click.ClickException("redis-server did not start")
                yield port
            finally:
                redis.terminate()


def turns(systems: Sequence[str], repeats: int) -> list[tuple[int, str]]:
    """Return the order A B, B A, …, in which a slow change of the host's speed affects both systems equally."""
    return [(turn, system) for turn in range(repeats) for system in (systems if turn % 2 == 0 else systems[::-1])]
