"""Start raftkv and etcd for benchmarks."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from benchmarks import measure
from raftkv.lab.cluster import SERVE, LocalCluster

COMMANDS: dict[str, Sequence[str]] = {"raftkv": SERVE, "etcd": ["etcd"]}
QUOTA_BYTES = 8 * 1024**3
"""Quota of both systems. The default of 2 GiB is too small for the history between two compactions."""


def note(text: str) -> None:
    """Print progress to standard error."""
    print(text, file=sys.stderr, flush=True)


@contextmanager
def running(system: str, *, quota_bytes: int = QUOTA_BYTES, tls: bool = False) -> Iterator[LocalCluster]:
    """Run three new nodes of raftkv or etcd on a real disk until the block ends, with default settings except for the
    quota.

    With TLS, the nodes do not require client certificates, because h2load has none.
    """
    flags = ["--quota-backend-bytes", str(quota_bytes), *(("--trusted-ca-file", "") if tls else ())]
    parent = measure.scratch_directory()
    with LocalCluster.temporary(command=COMMANDS[system], flags=flags, proxy=False, tls=tls, parent=parent) as cluster:
        note(f"{system}: starting 3 nodes in {cluster.directory}")
        cluster.up()
        yield cluster


def turns(systems: Sequence[str], repeats: int) -> list[tuple[int, str]]:
    """Return the order A B, B A, …, in which a slow change of the host's speed affects both systems equally."""
    return [(turn, system) for turn in range(repeats) for system in (systems if turn % 2 == 0 else systems[::-1])]
