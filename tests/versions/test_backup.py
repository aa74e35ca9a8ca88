"""The current version restores and continues the archive that the backup of a release has written.

docs/glossary.md explains *timeline*.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.backup import world
from tests.server.process import servers_in
from tests.support import wait_for
from tests.versions.clusters import connect, endpoints_of, kill_and_start_with
from tests.versions.conftest import StartCluster
from tests.versions.contents import Contents, contents_of, write_keys
from tests.versions.releases import Version

pytestmark = pytest.mark.long


@dataclass(frozen=True)
class Backup:
    """An archive and a work directory, both in `directory`. `keys` are the flags for an encrypted archive."""

    directory: Path
    keys: tuple[str, ...]

    @property
    def archive(self) -> Path:
        return self.directory / "archive"

    def command(self, name: str, *flags: object) -> world.Result:
        """Run a command of the current version."""
        return world.raftkv("backup", name, self.archive, *self.keys, *flags)

    def status(self) -> dict:
        return json.loads(self.command("status", "-w", "json").out or "{}")

    def wait_until_stored(self, revision: int) -> None:
        wait_for(lambda: self.status().get("stored_revision", 0) >= revision, f"revision {revision} in the archive")

    @contextmanager
    def running(self, version: Version, endpoints: str) -> Iterator[None]:
        """At the end of the block, the process is killed with SIGKILL."""
        flags = (*self.keys, "--work-dir", str(self.directory / "standby"), "--interval", "100ms")
        command = [*version.raftkv, "--endpoints", endpoints, "backup", "run", str(self.archive), *flags]
        with subprocess.Popen(command) as process:
            try:
                yield
            finally:
                process.kill()

    def restored(self, name: str, *flags: object) -> Contents:
        """Restore the archive without fencing, and read the data from a node of the current version."""
        data_dir = self.directory / name
        done = self.command("restore", "--data-dir", data_dir, "--keep-revision", "--keep-leases", *flags)
        assert done.code == 0, done.err
        with servers_in(self.directory) as servers:
            return data_of(servers.start(data_dir=data_dir).ready().endpoint)


def data_of(endpoint: str) -> Contents:
    """A restored cluster has other IDs and members."""
    return replace(contents_of(endpoint), cluster_id=0, member_id=0, members=set())


@pytest.fixture(params=["plain", "encrypted"])
def backup(request: pytest.FixtureRequest, tmp_path: Path) -> Backup:
    (tmp_path / "key").write_text(bytes(range(32)).hex())
    return Backup(tmp_path, ("--key-file", str(tmp_path / "key")) if request.param == "encrypted" else ())


def test_the_archive_of_a_release_is_restored_whole_and_continued_after_the_upgrade(
    last_release: Version, current_version: Version, start_cluster: StartCluster, backup: Backup
) -> None:
    cluster = start_cluster(last_release, nodes=1)
    endpoint = endpoints_of(cluster)
    with connect(cluster) as kv:
        in_base = kv.put("in the base", "1").revision
        with backup.running(last_release, endpoint):
            backup.wait_until_stored(in_base)
            write_keys(last_release, endpoint)
            backup.wait_until_stored(kv.put("after the compaction", "1").revision)
    old = data_of(endpoint)

    assert backup.restored("old") == old

    kill_and_start_with(cluster, current_version)
    with connect(cluster) as kv:
        kv.put("while no backup ran", "1")
        with backup.running(current_version, endpoint):
            backup.wait_until_stored(old.revision + 1)
            backup.wait_until_stored(kv.delete(prefix="user/").revision)
            bases = 1 if last_release.cluster_version == current_version.cluster_version else 2
            wait_for(lambda: backup.status()["timelines"][0]["bases"] == bases, "the base after the upgrade")

    assert backup.restored("continued") == data_of(endpoint)
    assert backup.restored("earlier", "--revision", old.revision) == old
    (timeline,) = backup.status()["timelines"]
    assert (timeline["bases"], timeline["first_revision"]) == (bases, in_base), "the log has no gap"
    assert backup.command("verify").code == 0
