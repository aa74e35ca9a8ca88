"""Data that is set aside: it is kept with its reason, and can be put back.

A member moves damaged or outdated files into a subdirectory, instead of deleting them.
"""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from raftkv.errors import DataDirError, DiskFullError, StorageError
from raftkv.storage import DataDir, Identity
from raftkv.storage.files import OsFileSystem
from raftkv.storage.peer_records import DataMark, PeerRecords
from raftkv.storage.set_aside import list_set_aside, put_back, set_aside

ME = Identity(1, 2, "n1")
OTHER = Identity(1, 3, "n1")


def used(directory: Path) -> Path:
    DataDir.open(directory, create=ME).close()
    (directory / "fixtures").mkdir(exist_ok=True)
    return directory


def test_a_directory_whose_data_was_set_aside_can_be_used_by_another_member(tmp_path: Path) -> None:
    kept = set_aside(used(tmp_path), kind="damaged", reason="a bit has flipped")

    assert kept is not None
    assert DataDir.identity_in(kept) == ME
    assert (tmp_path / "fixtures").exists()
    with pytest.raises(DataDirError, match=r"no raftkv\.json"):
        DataDir.open(tmp_path, create=None)
    DataDir.open(tmp_path, create=Identity(1, 3, "n1")).close()
    (found,) = list_set_aside(tmp_path)
    assert (found.path, found.reason) == (kept, "a bit has flipped")
    assert found.bytes_on_disk > 0


def test_an_empty_directory_has_nothing_to_set_aside(tmp_path: Path) -> None:
    assert set_aside(tmp_path, kind="damaged", reason="") is None
    assert list_set_aside(tmp_path) == []


def test_data_that_is_put_back_changes_places_with_the_current_data(tmp_path: Path) -> None:
    kept = set_aside(used(tmp_path), kind="outdated", reason="first")
    DataDir.open(tmp_path, create=OTHER).close()

    replaced = put_back(tmp_path, kept)

    assert (DataDir.identity_in(tmp_path), DataDir.identity_in(replaced)) == (ME, OTHER)
    assert [one.path for one in list_set_aside(tmp_path)] == [replaced]


@pytest.mark.parametrize("renames", range(6))
def test_an_interrupted_exchange_of_data_is_completed_by_repeating_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, renames: int
) -> None:
    kept = set_aside(used(tmp_path), kind="outdated", reason="first")
    DataDir.open(tmp_path, create=OTHER).close()
    rename, left = Path.rename, iter(range(renames))

    def rename_or_fail(source: Path, target: Path) -> None:
        if next(left, None) is None:
            raise OSError(errno.EIO, "Input/output error")
        rename(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", rename_or_fail)
        with pytest.raises(StorageError):
            put_back(tmp_path, kept)

    put_back(tmp_path, kept)

    (replaced,) = list_set_aside(tmp_path)
    for path, owner in ((tmp_path, ME), (replaced.path, OTHER)):
        DataDir.open(path, create=owner).close()


class FullDisk(OsFileSystem):
    def allocate(self, handle: int, size: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")


def test_a_member_can_return_after_an_interrupted_write_of_the_peers_identities(tmp_path: Path) -> None:
    with pytest.raises(DiskFullError):
        PeerRecords(used(tmp_path), files=FullDisk()).record_identity(3, DataMark(1, 1, 1))

    set_aside(tmp_path, kind="damaged", reason="")

    DataDir.open(tmp_path, create=Identity(1, 3, "n1")).close()


def test_data_can_be_set_aside_twice_within_one_second(tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv.storage.set_aside.time.gmtime", lambda: (2026, 1, 1, 0, 0, 0, 3, 1, 0))

    for reason in ("first", "second"):
        (tmp_path / "wal").mkdir()
        (tmp_path / "wal" / "segment").write_text(reason)
        set_aside(tmp_path, kind="damaged", reason=reason)

    kept = [(one.reason, (one.path / "wal" / "segment").read_text()) for one in list_set_aside(tmp_path)]
    assert kept == [("first", "first"), ("second", "second")]
