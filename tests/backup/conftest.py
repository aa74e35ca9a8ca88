from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.backup import process, source
from raftkv.backup.archive import Archive
from raftkv.backup.places import Directory
from raftkv.cli.backup import restoring
from raftkv.lab.cluster import LocalCluster
from raftkv.net.caller import Caller
from tests.backup.make_archive import KEY
from tests.backup.world import FORMAT_1, caller_at
from tests.support import PROGRAM_S, WAIT_S


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """On an overloaded host, a slow member must not count as dead, and a backup must have time to stop."""
    monkeypatch.setattr(source, "TIMEOUT_MIN_S", WAIT_S)
    monkeypatch.setattr(source, "TIMEOUT_MAX_S", WAIT_S)
    monkeypatch.setattr(restoring, "OLD_CLUSTER_S", WAIT_S)
    monkeypatch.setattr(process, "REPORT_TIMEOUT_S", WAIT_S)
    monkeypatch.setattr(process, "END_S", PROGRAM_S)
    monkeypatch.setattr(process, "STOP_S", PROGRAM_S)


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    """One member for all tests of a module, which must not stop it."""
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture
def caller(node: LocalCluster) -> Iterator[Caller]:
    with caller_at([node.endpoint("n1")]) as opened:
        yield opened


@pytest.fixture
def archive(tmp_path: Path) -> Archive:
    return Archive.at(str(tmp_path / "archive"))


@pytest.fixture
def archive_copy(tmp_path: Path) -> Archive:
    """A copy of the archive `format-1`, with its key in the file `key`."""
    (tmp_path / "key").write_text(KEY.hex())
    archive = Archive(Directory(shutil.copytree(FORMAT_1, tmp_path / "own")), [KEY])
    archive.place.prepare()
    return archive
