"""The memory that this process may use, and the size of the store's in-memory index of keys that fits into it.

A process belongs to one cgroup of each hierarchy, and the limits of all ancestors apply, too. A container sees only a
part of a hierarchy. Swap does not count, because a node that swaps cannot serve.

Source: cgroups(7); "Control Group v2" and "Memory Resource Controller" in the documentation of Linux.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from raftkv.system.host import Mount, mount_of

PROCESS: Final = Path("/proc/self")
RESERVE_BYTES: Final = 256 << 20
"""Memory for everything except the index: the program, the log, requests, and compaction."""
RESERVE_SHARE_MAX: Final = 0.7
"""A small limit still leaves room for an index."""
INDEX_COPIES: Final = 2
"""LMDB keeps a copy of each page that a transaction has changed."""
WARN_AT: Final = 0.7
"""Fraction of `index_bytes_max` at which a node and the diagnostic command `raftkv doctor` warn."""


def index_bytes_max(memory_bytes: int) -> int:
    """Return the size of the largest index with which a node can start and run in this much memory."""
    return max(1, int(memory_bytes - min(RESERVE_BYTES, RESERVE_SHARE_MAX * memory_bytes)) // INDEX_COPIES)


def memory_limit_bytes(process: Path = PROCESS) -> int:
    """Return the lowest limit of the cgroups of a process, or the host's memory if that is less.

    `process` is the directory with the files `cgroup` and `mountinfo`. Files that cannot be read set no limit.
    """
    limits = [int(text) for text in _limits(process) if text.isdecimal()]  # No limit is `max` in version 2.
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *limits])


def _limits(process: Path) -> Iterator[str]:
    mounts = [mount_of(line) for line in _lines(process / "mountinfo") if " - cgroup" in line]
    for line in _lines(process / "cgroup"):
        controllers, _, group = line.partition(":")[2].partition(":")
        for mount in mounts:
            if mount.file_system == "cgroup2" and not controllers:
                for directory in _with_ancestors(group, mount):
                    yield from _lines(directory / "memory.max")
            elif "memory" in mount.options and "memory" in controllers.split(","):
                for directory in _with_ancestors(group, mount):
                    yield from _lines(directory / "memory.limit_in_bytes")
                    # This line includes the ancestors that a container does not see.
                    yield from (
                        one.removeprefix("hierarchical_memory_limit ") for one in _lines(directory / "memory.stat")
                    )


def _with_ancestors(group: str, mount: Mount) -> list[Path]:
    """Return the directories of a cgroup and its ancestors in a mount; none if the cgroup is outside of the mount."""
    path = PurePosixPath(group)
    if not path.is_relative_to(mount.root) or ".." in (inside := path.relative_to(mount.root)).parts:
        return []
    return [Path(mount.point, one) for one in (inside, *inside.parents)]


def _lines(path: Path) -> list[str]:
    try:
        return os.fsdecode(path.read_bytes()).splitlines()
    except OSError:
        return []
