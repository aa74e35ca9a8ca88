"""Keeps damaged or outdated data, which a member can no longer use, in a subdirectory of the data directory.

    <data-dir>/set-aside/2026-12-24T02-38-11Z-damaged/wal, state, ...
                                                      reason.txt

The files are renamed, and not copied. Only an operator deletes them, even if the disk is full, because they might be the
only copy of an acknowledged write. Each subdirectory is a data directory, which `put_back` makes the current one again.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv.errors import DataDirError
from raftkv.storage.data_dir import FORMAT_FILE, LOCK_FILE, SET_ASIDE
from raftkv.storage.refusal import REFUSAL_FILE
from raftkv.system.disk import disk_errors, sync_directory

REASON_FILE: Final = "reason.txt"
BY_HAND: Final = "an operator has set it aside"
_PUTTING_BACK: Final = "putting-back"
_DATA: Final = ("state", "snapshots", "wal", "peers.json", "force-new-cluster.done", REFUSAL_FILE, FORMAT_FILE)
"""The files to move. `FORMAT_FILE` is last, so that a partly moved data directory is recognized as damaged."""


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
    """Durably move the data of a stopped member to a subdirectory. The caller must have locked the data directory.

    Returns the subdirectory; None if there was no data.

    Args:
        data_dir: certificates and the node's log of events (`flight_file`) in it are not moved.
        kind: a word that becomes part of the subdirectory's name.
        reason: the complete error message, which is stored with the data.

    Raises:
        StorageError: the disk failed. A further call moves the remaining files.
    """
    with disk_errors(f"cannot set aside the data in {data_dir}"):
        names = [name for name in _DATA if os.path.lexists(data_dir / name)]
        if not names:
            return None
        target = _unfinished(data_dir, names) or _free_target(data_dir, kind)
        target.mkdir(mode=0o700, parents=True, exist_ok=True)
        (target / REASON_FILE).write_text(f"{reason}\n")
        for name in names:
            (data_dir / name).rename(target / name)
        for path in (target, target.parent, data_dir):
            sync_directory(path)
        return target


def put_back(data_dir: Path, kept: Path) -> Path | None:
    """Durably make data that was set aside the current data again. The caller must have locked the data directory.

    Returns:
        The subdirectory to which the current data was moved; None if there was none.

    Raises:
        DataDirError: `kept` does not contain the data of a member.
        StorageError: the disk failed. A further call of this function moves the remaining files.
    """
    with disk_errors(f"cannot put back {kept}"):
        if not (kept / FORMAT_FILE).exists() and not any((kept / name).exists() for name in ("state", "wal")):
            raise DataDirError(f"{kept} holds no data of a member")
        # While this file exists, the files in the data directory have come from `kept`.
        begun, replaced = kept / _PUTTING_BACK, None
        if not begun.exists() or (data_dir / FORMAT_FILE).exists():
            replaced = set_aside(data_dir, kind="replaced", reason=f"{kept.name} was put back")
            begun.touch()
            sync_directory(kept)
        for name in _DATA:
            if os.path.lexists(kept / name):
                (kept / name).rename(data_dir / name)
        sync_directory(data_dir)
        for name in (_PUTTING_BACK, REASON_FILE, LOCK_FILE):
            (kept / name).unlink(missing_ok=True)
        if not os.listdir(kept):
            kept.rmdir()
        sync_directory(kept.parent)
    return replaced


def list_set_aside(data_dir: Path) -> list[SetAside]:
    """List the data that was set aside, oldest first. Raises StorageError if the directory cannot be read."""
    with disk_errors(data_dir / SET_ASIDE):
        return [SetAside(path, _bytes_on_disk(path), _reason(path)) for path in _kept(data_dir)]


def _unfinished(data_dir: Path, names: list[str]) -> Path | None:
    """Return the subdirectory to which an interrupted call has moved the other files of this data, if there is one."""
    last = _kept(data_dir)[-1:]
    return next((path for path in last if not any(os.path.lexists(path / name) for name in names)), None)


def _free_target(data_dir: Path, kind: str) -> Path:
    """Return the path of a new subdirectory. Data can be set aside twice within one second."""
    first = target = data_dir / SET_ASIDE / f"{time.strftime('%Y-%m-%dT%H-%M-%SZ', time.gmtime())}-{kind}"
    number = 1
    while os.path.lexists(target):
        number += 1
        target = first.with_name(f"{first.name}-{number}")
    return target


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
