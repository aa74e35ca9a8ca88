"""The ids by which `raftkv doctor` finds members on the same host or disk."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.system import host


def test_data_directories_on_one_local_disk_have_the_same_host_id(tmp_path: Path) -> None:
    (tmp_path / "n1").mkdir()
    (tmp_path / "n2").mkdir()

    assert host.disk_of(tmp_path / "n1").id == host.disk_of(tmp_path / "n2").id != ""


def test_a_disk_has_no_host_id_if_the_host_is_unknown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A device number alone is the same on many hosts."""
    monkeypatch.setattr(host, "BOOT_ID", tmp_path / "hidden")

    disk = host.disk_of(tmp_path)

    assert disk.id == ""
    assert disk.total_bytes > 0
