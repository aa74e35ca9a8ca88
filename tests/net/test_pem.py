"""The temporary copy of a private key stays in memory, or else in a private directory."""

import os
import sys
from pathlib import Path

import pytest

from raftkv.net.pem import as_file


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has files in memory")
@pytest.mark.parametrize("is_portable_build", [False, True])
def test_on_linux_a_private_key_never_reaches_the_disk(monkeypatch, is_portable_build):
    if is_portable_build:
        monkeypatch.delattr("os.memfd_create", raising=False)

    with as_file(b"key") as path:
        assert (Path(path).read_bytes(), os.readlink(path)) == (b"key", "/memfd:raftkv-tls (deleted)")


def test_elsewhere_a_private_key_is_in_a_private_directory_that_is_removed(monkeypatch):
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.setattr("sys.platform", "darwin")

    with as_file(b"key") as path:
        assert (Path(path).read_bytes(), Path(path).parent.stat().st_mode & 0o777) == (b"key", 0o700)

    assert not Path(path).parent.exists()
