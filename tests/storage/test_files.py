"""File operations of the operating system, and the errors that they raise."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path

import pytest

from raftkv.storage.files import OS_FILES, read_file


def test_written_bytes_are_read_back(tmp_path: Path) -> None:
    handle = OS_FILES.open(tmp_path / "file", create=True)
    OS_FILES.write(handle, b"hello", 3)
    OS_FILES.write(handle, bytearray(b"J"), 3)

    assert OS_FILES.read(handle, 100, 0) == b"\0\0\0Jello"
    assert OS_FILES.read(handle, 2, 4) == b"el"
    assert OS_FILES.read(handle, 2, 100) == b""
    assert OS_FILES.size(handle) == 8
    OS_FILES.sync(handle)
    OS_FILES.sync_dir(tmp_path)
    OS_FILES.close(handle)


def test_only_a_synced_handle_makes_each_write_durable(tmp_path: Path) -> None:
    handles = [OS_FILES.open(tmp_path / "file", create=True), OS_FILES.open(tmp_path / "file", is_synced=True)]

    assert [bool(fcntl.fcntl(handle, fcntl.F_GETFL) & os.O_DSYNC) for handle in handles] == [False, True]
    for handle in handles:
        OS_FILES.close(handle)


def test_a_missing_file_is_created_only_on_request(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        OS_FILES.open(tmp_path / "file")
    OS_FILES.close(OS_FILES.open(tmp_path / "file", create=True))
    assert (tmp_path / "file").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("refusal", [None, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS])
def test_allocating_a_file_works_without_posix_fallocate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refusal: int | None
) -> None:
    """Some file systems cannot reserve space, and macOS has no such call."""

    def refuse(handle: int, offset: int, size: int) -> None:
        raise OSError(refusal, "no")

    if refusal is not None:
        monkeypatch.setattr(os, "posix_fallocate", refuse, raising=False)
    handle = OS_FILES.open(tmp_path / "file", create=True)
    OS_FILES.write(handle, b"x" * 100, 0)
    OS_FILES.allocate(handle, 50)
    assert OS_FILES.size(handle) == 50
    OS_FILES.allocate(handle, 8192)
    assert OS_FILES.read(handle, 9000, 0) == b"x" * 50 + bytes(8142)
    OS_FILES.close(handle)


def test_reserving_space_on_a_full_disk_raises_disk_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(handle: int, offset: int, size: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "posix_fallocate", full, raising=False)
    handle = OS_FILES.open(tmp_path / "file", create=True)
    with pytest.raises(OSError, match="No space"):
        OS_FILES.allocate(handle, 100)
    OS_FILES.close(handle)


def test_a_partial_write_is_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda handle, data, offset: whole(handle, bytes(data)[:7], offset))
    handle = OS_FILES.open(tmp_path / "file", create=True)
    OS_FILES.write(handle, bytes(range(100)), 5)
    OS_FILES.close(handle)

    assert (tmp_path / "file").read_bytes() == bytes(5) + bytes(range(100))


def test_a_file_lock_holds_until_its_handle_is_closed(tmp_path: Path) -> None:
    first = OS_FILES.open(tmp_path / "LOCK", create=True)
    second = OS_FILES.open(tmp_path / "LOCK")
    assert OS_FILES.lock(first)
    assert not OS_FILES.lock(second)

    OS_FILES.close(first)

    assert OS_FILES.lock(second)
    OS_FILES.close(second)


@pytest.mark.parametrize("make", [os.mkdir, os.mkfifo])
def test_reading_something_that_is_no_file_fails_at_once_with_its_name(make, tmp_path):
    make(tmp_path / "odd")

    with pytest.raises(OSError, match="odd"):
        read_file(OS_FILES, tmp_path / "odd", bytes_max=10)
