"""On a volume without free space, write-back fails long after `write` has succeeded."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.errors import StorageError
from raftkv.storage import Wal, WalOptions
from tests.rigs.disks import Disk, require_disks, run
from tests.storage.helpers import entry, save

pytestmark = pytest.mark.long

OPTIONS = WalOptions(segment_bytes=4 << 20)
ALLOCATED_AT_ONCE = ("-J", "size=8", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0")


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Disk]:
    """A file system of 400 MiB on a volume that has 96 MiB."""
    require_disks()
    pool = tmp_path / "pool"
    pool.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=96m", "none", str(pool))
    disk = Disk(pool / "image", tmp_path / "disk", size=400 << 20, mkfs_options=ALLOCATED_AT_ONCE)
    disk.mount()
    yield disk
    disk.unmount()
    run("umount", str(pool))


def fill(path: Path) -> None:
    free = os.statvfs(path.parent)
    with path.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, free.f_bavail * free.f_frsize)


def test_entries_of_a_failed_sync_survive_a_restart_and_a_power_cut(volume: Disk) -> None:
    log = volume.mount_point / "log"
    wal, _ = Wal.open(log, options=OPTIONS)
    wal.append([save(entry(1))])
    wal.close()
    run("sync", "-f", str(volume.mount_point))
    rest = volume.image.with_name("rest")
    fill(rest)
    wal, _ = Wal.open(log, options=OPTIONS)
    with pytest.raises(StorageError):
        wal.append([save(entry(2, data=b"x" * 2_000_000))])  # More than the zeros that the log has written ahead.
    wal.close()
    rest.unlink()

    wal, restarted = Wal.open(log, options=OPTIONS)
    wal.close()
    volume.cut_power()
    volume.unmount()
    volume.mount()
    wal, found = Wal.open(log, options=OPTIONS)
    wal.close()

    assert found.entries == restarted.entries
