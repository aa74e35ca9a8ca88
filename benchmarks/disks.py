"""Create a small disk for each node: an ext4 file system in a file, through a loop device. Needs root."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

DISK_BYTES = 1 << 30
"""Room for the data of one round of a benchmark, for a snapshot of this data, and for the log."""
UMOUNT_WAIT_S = 10.0


def missing_for_disks() -> str | None:
    """Return the reason why this host cannot create such disks, or None if it can."""
    if os.geteuid() != 0:
        return "root"
    if not Path("/dev/loop-control").exists():
        return "loop devices"
    return next((tool for tool in ("mkfs.ext4", "mount", "umount") if shutil.which(tool) is None), None)


@contextmanager
def disks_at(places: Sequence[Path], images: Path) -> Iterator[None]:
    """Create a new disk for each of these directories, and mount it there. When the `with` block ends, the disks are
    unmounted and removed.
    """
    images.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, images)
        for number, place in enumerate(places):
            image = images / f"{number}.img"
            with image.open("wb") as file:
                file.truncate(DISK_BYTES)
            subprocess.run(["mkfs.ext4", "-q", "-F", "-m", "0", str(image)], check=True)
            place.mkdir(mode=0o700)
            subprocess.run(["mount", "-o", "loop", str(image), str(place)], check=True)
            stack.callback(_unmount, place)
            place.chmod(0o700)  # etcd requires that only its user can read the data directory.
        yield


def _unmount(place: Path) -> None:
    """Unmount a disk. If a killed process still uses the disk, try again."""
    end = time.monotonic() + UMOUNT_WAIT_S
    while subprocess.run(["umount", str(place)], capture_output=True, check=False).returncode:
        if time.monotonic() > end:
            raise TimeoutError(f"{place} cannot be unmounted: somebody still uses it")
        time.sleep(0.05)
