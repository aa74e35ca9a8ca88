"""The owners of files after root has worked in a data directory."""

from __future__ import annotations

import os

import pytest

from raftkv.storage.owners import advice_for, owner_kept

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")


def test_links_and_the_files_of_a_volume_keep_their_owner(tmp_path):
    data_dir = tmp_path / "data"
    for directory in (data_dir / "lost+found", data_dir / "wal", tmp_path / "elsewhere"):
        directory.mkdir(parents=True)
    os.chown(data_dir, 4000, 4000)

    with owner_kept(data_dir, like=data_dir):
        for name in ("data/.hidden", "data/wal/segment", "elsewhere/file", "elsewhere/other"):
            (tmp_path / name).touch()
        (data_dir / "directory-link").symlink_to(tmp_path / "elsewhere")
        (data_dir / "file-link").symlink_to(tmp_path / "elsewhere/file")
        (data_dir / "second-name").hardlink_to(tmp_path / "elsewhere/other")

    given = {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if path.lstat().st_uid}
    assert given == {"data", "data/wal", "data/wal/segment"}


def test_the_advice_for_a_file_of_another_user_names_chown(tmp_path):
    (tmp_path / "ours").touch()
    (tmp_path / "theirs").touch()
    os.chown(tmp_path / "theirs", 4000, 4000)

    assert advice_for(tmp_path, tmp_path / "theirs").endswith(f"chown -R root {tmp_path}")
    assert advice_for(tmp_path, tmp_path / "ours") == ""
