"""The host of this node: its ID, the disk of the data directory, and the limits and usage of this process.

Members that share a host or a disk compute the same ID for it, so the diagnostic command `raftkv doctor` can tell which
can fail together.
"""

from __future__ import annotations

import hashlib
import os
import re
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

if sys.platform != "win32":  # `raftkv top` imports this module there, but asks the nodes for these values.
    import resource

BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
"""The ID of the running kernel, which is the same in all containers of a host. Some sandboxes hide it."""
MOUNTS: Final = Path("/proc/self/mountinfo")
SHARED_FILE_SYSTEMS: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "fuse.glusterfs", "lustre", "gpfs", "ocfs2", "gfs2"}
)
"""File systems that several hosts can mount. The source of the mount, such as `server:/path`, identifies the disk."""
_ESCAPED: Final = re.compile(r"\\(\d{3})")


@dataclass(frozen=True, slots=True)
class Disk:
    """The file system of a data directory. `id` is empty if no ID that is unique across hosts can be computed."""

    id: str = ""
    file_system: str = ""
    total_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Mount:
    """A mounted file system, whose directory `root` appears at `point`."""

    root: str = ""
    point: str = ""
    file_system: str = ""
    source: str = ""
    options: tuple[str, ...] = ()


def machine_id() -> str:
    """Return an ID of this host; an empty string if the ID cannot be read."""
    try:
        return _digest(BOOT_ID.read_text().strip())
    except OSError:
        return ""


def disk_of(path: Path) -> Disk:
    """Find the file system that holds a directory."""
    with suppress(OSError):
        place = os.path.realpath(path)
        mounts = [mount_of(line) for line in MOUNTS.read_text().splitlines()]
        around = [one for one in mounts if os.path.commonpath([one.point, place]) == one.point]
        mount = max(around, key=lambda one: len(one.point), default=Mount())
        file_system, source = mount.file_system, mount.source
        if file_system not in SHARED_FILE_SYSTEMS:
            host = machine_id()
            source = f"{host} {os.stat(place).st_dev}" if host else ""  # Device numbers are only unique within a host.
        size = os.statvfs(place)
        return Disk(_digest(source), file_system, size.f_blocks * size.f_frsize)
    return Disk()


def mount_of(line: str) -> Mount:
    """Parse a line of /proc/self/mountinfo. Source: proc_pid_mountinfo(5)."""
    fields, _, more = line.partition(" - ")
    root, point = map(_unescaped, fields.split(" ")[3:5])
    file_system, source, *options = more.split(" ")
    return Mount(root, point, file_system, _unescaped(source), tuple(",".join(options).split(",")))


def _unescaped(text: str) -> str:
    return _ESCAPED.sub(lambda found: chr(int(found[1], 8)), text)


def _digest(text: str) -> str:
    return hashlib.sha256(f"raftkv {text}".encode()).hexdigest()[:16] if text else ""


def open_files_max() -> int:
    """Return the maximum number of open files of this process; 0 if unlimited."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 0 if hard == resource.RLIM_INFINITY else hard


def processor_time_s() -> float:
    """Return the CPU time of this process."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


def resident_bytes() -> int:
    """Return the resident memory of this process, including mapped pages of the database."""
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()
    except (OSError, IndexError, ValueError):
        return 0
