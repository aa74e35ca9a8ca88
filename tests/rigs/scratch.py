"""A directory on a real disk, for the data of long runs."""

from pathlib import Path

SCRATCH = Path(".raftkv")


def scratch_directory() -> Path:
    """Return a directory for the data of clusters. The working directory must be on a real disk.

    Raises:
        SystemExit: the directory is on a tmpfs, where an fsync has no effect.
    """
    SCRATCH.mkdir(exist_ok=True)
    if (kind := file_system_of(SCRATCH)) in ("tmpfs", "ramfs"):
        raise SystemExit(f"{SCRATCH.absolute()} is on a {kind}: run this from a directory on a real disk")
    return SCRATCH


def file_system_of(path: Path) -> str:
    """Return the type of the file system that contains a path."""
    best, kind = "", "unknown"
    for line in Path("/proc/mounts").read_text().splitlines():
        _, mount, fs, *_ = line.split()
        if path.resolve().is_relative_to(mount) and len(mount) >= len(best):
            best, kind = mount, fs
    return kind
