"""Keeps damaged or outdated data, which a member can no longer use, in a subdirectory of the data directory.

    <data-dir>/set-aside/2026-12-24T02-38-11Z-damaged/wal, state, ...
                                                      reason.txt

The files are renamed, and not copied. Data that was set aside is deleted when the disk has no room for the new member's
data. No committed data is lost when the damaged data is deleted, because the other members have copies.
"""

from __future__ import annotations

import logging
import os
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv.disk import disk_errors, sync_directory
from raftkv.storage.data_dir import FORMAT_FILE, SET_ASIDE

REASON_FILE: Final = "reason.txt"
FREE_BYTES_MIN: Final = 128 * 1024 * 1024
"""Minimum free disk space for the log and the database of an empty member."""
_DATA: Final = ("state", "snapshots", "wal", "peers.json", "force-new-cluster.done", FORMAT_FILE)
"""Names of the files and directories to move, in this order. If only some of these files have been moved, the data
directory still counts as damaged.
"""

log = logging.getLogger("raftkv.storage")


@dataclass(frozen=True, slots=True)
class SetAside:
    """Damaged or outdated data of a member, which was moved to a subdirectory.

    Attributes:
        path: the subdirectory that contains the data.
        bytes_on_disk: disk space that the data occupies.
        reason: the error that made the data unusable.
    """

    path: Path
    bytes_on_disk: int
    reason: str


def set_aside(data_dir: Path, *, kind: str, reason: str) -> Path | None:
    """Durably move the data of a stopped member to a subdirectory. Before this call, the caller must have locked the
    member's data directory.

    Args:
        data_dir: the member's data directory. Certificates and the flight record are not moved.
        kind: a word that becomes part of the subdirectory's name.
        reason: the complete error message, which is stored with the data.

    Returns:
        The path of the new subdirectory. If there was no data, or if the data was deleted because the disk is full, the
        result is None.

    Raises:
        StorageError: the disk failed. A further call of this function moves the remaining files.
    """
    with disk_errors(f"cannot set aside the data in {data_dir}"):
        names = [name for name in _DATA if os.path.lexists(data_dir / name)]
        if not names:
            return None
        target = _free_target(data_dir, kind, names)
        target.mkdir(mode=0o700, parents=True, exist_ok=True)
        (target / REASON_FILE).write_text(f"{reason}\n")
        for name in names:
            (data_dir / name).rename(target / name)
        for path in (target, target.parent, data_dir):
            sync_directory(path)
        _make_room(data_dir, needed=_bytes_on_disk(target) + FREE_BYTES_MIN)
        return target if target.exists() else None


def list_set_aside(data_dir: Path) -> list[SetAside]:
    """Return a list of all damaged or outdated data that was moved to subdirectories of a data directory, oldest first.

    Raises:
        StorageError: the data directory cannot be read.
    """
    with disk_errors(data_dir / SET_ASIDE):
        return [SetAside(path, _bytes_on_disk(path), _reason(path)) for path in _kept(data_dir)]


def _free_target(data_dir: Path, kind: str, names: list[str]) -> Path:
    """Return a subdirectory that contains none of these names. Data can be set aside twice within one second."""
    first = target = data_dir / SET_ASIDE / f"{time.strftime('%Y-%m-%dT%H-%M-%SZ', time.gmtime())}-{kind}"
    number = 1
    while any(os.path.lexists(target / name) for name in names):
        number += 1
        target = first.with_name(f"{first.name}-{number}")
    return target


def _make_room(data_dir: Path, *, needed: int) -> None:
    """Delete damaged or outdated data, oldest first, until `needed` bytes of disk space are free."""
    for path in _kept(data_dir):
        if shutil.disk_usage(data_dir).free >= needed:
            return
        log.warning("deletes %s: the disk needs room for the new copy of the data", path)
        shutil.rmtree(path)


def _kept(data_dir: Path) -> list[Path]:
    directory = data_dir / SET_ASIDE
    return sorted(path for path in directory.iterdir() if path.is_dir()) if directory.is_dir() else []


def _reason(path: Path) -> str:
    file = path / REASON_FILE
    return file.read_text(errors="replace").strip() if file.exists() else ""


def _bytes_on_disk(path: Path) -> int:
    return sum(file.lstat().st_blocks * 512 for file in _files(path))


def _files(path: Path) -> Iterator[Path]:
    return (file for file in path.rglob("*") if file.is_file())
