"""The memory and processor time of a process, from Linux's /proc, and the disk space of a directory."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

MIB = 1024 * 1024


def heap_bytes(pid: int) -> int:
    """Return the memory of a running process without any files, such as a node's index. This is cheap enough to poll."""
    found = re.search(r"^RssAnon:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    assert found is not None, f"process {pid} has ended"
    return int(found[1]) * 1024


def memory_bytes(pid: int) -> tuple[int, int]:
    """Return the size of the memory that a process has allocated itself, and the size of its pages of mapped files.
    The first includes files in memory, such as a node's index, because the kernel cannot free them.
    """
    fields = smaps_rollup(lines_of(f"/proc/{pid}/smaps_rollup"))
    anonymous, shared = fields.get("Anonymous", 0), fields.get("Pss_Shmem", 0)
    return anonymous + max(shared, _memory_file_bytes(pid)), fields.get("Rss", 0) - anonymous - shared


def _memory_file_bytes(pid: int) -> int:
    """Return the size of a process's files in memory. smaps lacks their pages that it has not touched through a map."""
    sizes = {}
    for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
        with suppress(FileNotFoundError, ProcessLookupError):  # It was closed meanwhile.
            if str(descriptor.readlink()).startswith("/memfd:"):
                status = descriptor.stat()
                sizes[status.st_ino] = 512 * status.st_blocks
    return sum(sizes.values())


def smaps_rollup(lines: Sequence[str]) -> dict[str, int]:
    """Return the sizes in /proc/PID/smaps_rollup by name, in bytes.

    The `Private_*` sizes include all pages that no other process has mapped, such as those of a database file. The size
    `Anonymous` is the memory that the process has allocated itself.
    """
    found = {}
    for line in lines[1:]:  # Skip the first line, which contains only a range of addresses.
        name, _, size = line.partition(":")
        found[name] = int(size.split()[0]) * 1024
    return found


def cpu_seconds(pid: int, *, with_ended_children: bool = False) -> float:
    """Return the processor time that a process has used, in seconds."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return 0.0
    return sum(map(int, fields[11 : 15 if with_ended_children else 13])) / os.sysconf("SC_CLK_TCK")


def exact_cpu_seconds(pid: int) -> float:
    """Return the processor time of a running process to a nanosecond. /proc counts only in steps of 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)  # Linux's `clock_getcpuclockid`.


def allocated_bytes(path: Path) -> int:
    """Return the disk space of all files below a directory, without those that are deleted meanwhile."""
    total = 0
    for root, _, names in os.walk(path):
        for name in names:
            try:
                total += os.stat(os.path.join(root, name)).st_blocks * 512
            except FileNotFoundError:
                continue
    return total


def lines_of(path: str) -> list[str]:
    try:
        return Path(path).read_text().splitlines()
    except OSError:
        return []
