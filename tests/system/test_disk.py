"""Texts and kinds of disk errors."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from raftkv.errors import DiskFullError, StorageError
from raftkv.system.disk import disk_errors, temporary_name
from tests.interrupting import interruptions


def fail(number: int) -> None:
    with disk_errors(Path("/d/file")):
        raise OSError(number, os.strerror(number))


def test_disk_errors_name_the_path_and_their_kind() -> None:
    for number in (errno.ENOSPC, errno.EDQUOT):
        with pytest.raises(DiskFullError, match=r"^/d/file: "):
            fail(number)
    with pytest.raises(StorageError, match=r"^/d/file: Input/output error$") as caught:
        fail(errno.EIO)
    assert not isinstance(caught.value, DiskFullError)


def test_an_interruption_at_any_line_leaves_no_temporary_directory(tmp_path: Path) -> None:
    def work() -> None:
        with temporary_name(tmp_path, "copy-") as copy:
            copy.mkdir()
            (copy / "data").write_bytes(b"secret")

    for place in interruptions(work):
        assert list(tmp_path.iterdir()) == [], place
