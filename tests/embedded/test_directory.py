"""The directory of an embedded member (`raftkv.member`), with its data and its sockets."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.embedded.directory import Home
from raftkv.errors import ConfigError
from raftkv.net.addresses import UNIX_PATH_BYTES_MAX


@pytest.fixture
def deep(tmp_path: Path) -> Iterator[Home]:
    """A directory whose path is too long for sockets."""
    yield Home.create(tmp_path / ("long-" * 20))
    for link in tmp_path.glob("*/sockets"):
        if link.readlink().is_symlink():
            link.readlink().unlink()


def test_the_root_of_a_new_volume_is_accepted(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    (tmp_path / "lost+found").mkdir()

    assert Home.create(tmp_path).directory == tmp_path


def test_for_a_volume_of_another_user_the_error_suggests_a_subdirectory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)

    with pytest.raises(ConfigError, match=f"belongs to another user; .* such as {tmp_path}/raftkv"):
        Home.create(tmp_path)


def test_short_paths_do_not_depend_on_the_login_session(
    deep: Home, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    (deep.directory / "sockets").symlink_to(tmp_path / "raftkv-1")  # Removed at the last logout.

    deep.shorten_paths()

    assert not deep.socket("member").is_relative_to(tmp_path)
    assert len(str(deep.socket("member"))) <= UNIX_PATH_BYTES_MAX
    assert deep.socket("member").parent.samefile(deep.directory)


@pytest.mark.long
def test_a_copy_of_a_directory_does_not_use_the_sockets_of_the_original(deep: Home) -> None:
    deep.shorten_paths()
    copy = Home(shutil.copytree(deep.directory, deep.directory.with_name("copy-" * 20), symlinks=True))

    copy.shorten_paths()

    assert copy.socket("kv").parent.samefile(copy.directory)


def test_the_time_since_an_upgrade_survives_restarts_until_the_next_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Home.create(tmp_path).upgraded_s()
    os.utime(tmp_path / "member.version", (0, 0))
    assert Home.create(tmp_path).upgraded_s() > 1e9

    monkeypatch.setattr("raftkv.embedded.directory.CLUSTER_VERSION", 1000)

    assert Home.create(tmp_path).upgraded_s() < 1e9
