"""Measure the host, and the memory, processor time and disk space of each node, from Linux's /proc."""

from __future__ import annotations

import os
import platform
import subprocess
import sys
import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from raftkv.lab.cluster import LocalCluster, probe
from tests.rigs.gauges import MIB, allocated_bytes, cpu_seconds, lines_of, memory_bytes
from tests.rigs.scratch import SCRATCH, file_system_of

QUIET_S, QUIET_SHARE = 0.5, 0.1
"""Nodes are quiet if together they use less than this share of a processor for this number of seconds."""
QUIET_WAIT_S = 30.0


@dataclass(frozen=True, kw_only=True)
class NodeFigures:
    """The memory, processor time and disk space of one node at one time.

    Attributes:
        private_mib: memory that the process has allocated itself.
        mapped_mib: memory for pages of mapped files, mainly of the database. The kernel reclaims these pages when it
            needs memory.
    """

    name: str
    private_mib: float
    mapped_mib: float
    cpu_s: float
    disk_mib: float
    log_mib: float


@dataclass(frozen=True, kw_only=True)
class Leadership:
    """A cluster's leader, its Raft term, and the revision of the store."""

    leader: str | None
    term: int
    revision: int


def leadership(cluster: LocalCluster) -> Leadership:
    """Ask every node for its leader, term and revision."""
    answers = probe.statuses(cluster.endpoints, tls=cluster.tls, deadline_s=5.0)
    known = [answer for answer in answers.values() if isinstance(answer, probe.NodeAnswer)]
    return Leadership(
        leader=probe.leader_of(answers),
        term=max((answer.term for answer in known), default=0),
        revision=max((answer.revision for answer in known), default=0),
    )


def missing_revisions(before: Leadership, after: Leadership, *, acknowledged: int, failed: int) -> int:
    """Return the difference between the number of acknowledged writes and the increase of the store's revision. The
    result must be 0.

    Every successful put creates one revision. A failed put may also have created a revision.
    """
    grown = after.revision - before.revision
    return max(acknowledged - grown, grown - acknowledged - failed, 0)


def endpoints_leader_first(cluster: LocalCluster) -> list[str]:
    """Return the endpoints in the order in which a client should try them, beginning with the leader's endpoint."""
    leader = cluster.wait_for_leader()
    endpoints = cluster.endpoints
    return [endpoints[leader], *(endpoint for name, endpoint in endpoints.items() if name != leader)]


def figures(cluster: LocalCluster) -> list[NodeFigures]:
    """Return the memory, processor time and disk space of every node."""
    found = []
    for name in cluster.names:
        pid = cluster.pid(name) or 0
        data = cluster.data_path(name)
        private, mapped = memory_bytes(pid)
        found.append(
            NodeFigures(
                name=name,
                private_mib=round(private / MIB, 1),
                mapped_mib=round(mapped / MIB, 1),
                cpu_s=round(cpu_seconds(pid), 2),
                disk_mib=round(allocated_bytes(data) / MIB, 1),
                log_mib=round(sum(allocated_bytes(path) for path in data.rglob("wal") if path.is_dir()) / MIB, 1),
            )
        )
    return found


def wait_until_quiet(cluster: LocalCluster) -> None:
    """Wait until the nodes have finished the work that an earlier load has left, but at most for `QUIET_WAIT_S`.

    A compaction returns when the leader has removed the history. The followers would slow down the next measurement.
    """
    pids, end = [cluster.pid(name) or 0 for name in cluster.names], time.monotonic() + QUIET_WAIT_S
    while time.monotonic() < end:
        before = sum(map(cpu_seconds, pids))
        time.sleep(QUIET_S)
        if sum(map(cpu_seconds, pids)) - before < QUIET_SHARE * QUIET_S:
            return


def device_bytes_written(path: Path) -> int | None:
    """Return the bytes that all processes have written to the block device of a path, or None if it has none."""
    device = path.stat().st_dev
    lines = lines_of(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(lines[0].split()[6]) * 512 if lines else None  # Linux counts sectors of 512 bytes on every device.


def machine() -> dict[str, Any]:
    """Return the properties of the host that affect the figures."""
    SCRATCH.mkdir(exist_ok=True)
    model = next(
        (line.partition(":")[2].strip() for line in lines_of("/proc/cpuinfo") if line.startswith("model name")),
        platform.machine(),
    )
    memory = next((int(line.split()[1]) for line in lines_of("/proc/meminfo") if line.startswith("MemTotal")), 0)
    return {
        "cpu": model,
        "cores": os.cpu_count(),
        "memory_gib": round(memory / MIB, 1),
        "kernel": platform.release(),
        "python": python_name(sys.executable),
        "file_system": file_system_of(SCRATCH),
        "fdatasync_p50_ms": fdatasync_ms(SCRATCH),
    }


def python_name(program: str) -> str:
    """Return an interpreter's version, as in "3.14.1 (optimized)" if its build reports `--enable-optimizations`."""
    script = "import platform, sysconfig; print(platform.python_version(), sysconfig.get_config_var('CONFIG_ARGS'))"
    version, _, flags = subprocess.check_output([program, "-c", script], text=True).partition(" ")
    return f"{version} (optimized)" if "--enable-optimizations" in flags else version


def fdatasync_ms(directory: Path, *, times: int = 200) -> float:
    """Return the median time to append 4 KiB to a file and sync it, in milliseconds."""
    path = directory / f"fdatasync.{os.getpid()}"
    taken = []
    descriptor = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o600)
    try:
        for _ in range(times):
            os.write(descriptor, b"x" * 4096)
            start = time.perf_counter()
            os.fdatasync(descriptor)
            taken.append(time.perf_counter() - start)
    finally:
        os.close(descriptor)
        path.unlink()
    return round(sorted(taken)[len(taken) // 2] * 1000, 3)


def node_line(node: NodeFigures | Mapping[str, Any]) -> str:
    """Return the figures of one node as text."""
    found = asdict(node) if isinstance(node, NodeFigures) else node
    return (
        f"{found['name']}: {found['private_mib']} MiB private, {found['mapped_mib']} MiB of mapped files; "
        f"{found['disk_mib']} MiB on disk, {found['log_mib']} of it log; {found['cpu_s']} s of CPU"
    )
