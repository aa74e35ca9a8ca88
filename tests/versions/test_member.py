"""The directory of `raftkv.member` is used by a release and by the current version in turn.

`raftkv.member` runs a cluster member inside an application.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from signal import SIGSTOP

import pytest

import raftkv
from raftkv.embedded.directory import Home
from raftkv.embedded.upgrading import KEY as REPLACING_KEY
from raftkv.system.process import end_all
from tests.embedded.conftest import member_process_in
from tests.support import free_port, wait_for
from tests.versions.clusters import DEADLINE_S, wait_for_cluster_version
from tests.versions.contents import Contents, contents_of, write_keys
from tests.versions.releases import Version, wait_until_ready

pytestmark = pytest.mark.long


@contextmanager
def applications(version: Version, homes: Sequence[Path], addresses: Sequence[str] = ()) -> Iterator[None]:
    """Run an application in each directory. At the end, the applications and their members are killed with SIGKILL."""
    joining = [(address, ",".join(addresses)) for address in addresses] or [()]
    with ExitStack() as stack:
        programs = [
            stack.enter_context(version.run("application.py", home, *join))
            for home, join in zip(homes, joining, strict=True)
        ]
        for program in programs:
            wait_until_ready(program)
        try:
            yield
        finally:
            members = [member_process_in(home) for home in homes]
            for member in members:
                member.send(SIGSTOP)  # A member would stop in good order when its application ends.
            stack.close()
            end_all(members, grace_s=0)


def endpoint_of(home: Path) -> str:
    return f"unix://{Home(home).socket('kv')}"


def fill(homes: Sequence[Path], last_release: Version) -> list[Contents]:
    """Wait until all hosts vote, write keys of every kind, and return the contents of each member."""
    with raftkv.connect(endpoint_of(homes[0]), timeout=DEADLINE_S) as kv:
        wait_for(lambda: sum(not one.is_learner for one in kv.members()) == len(homes), "vote of every host")
    wait_for_cluster_version(map(endpoint_of, homes), last_release.cluster_version)
    write_keys(last_release, endpoint_of(homes[0]))
    return all_contents(homes)


def all_contents(homes: Sequence[Path]) -> list[Contents]:
    return [contents_of(endpoint_of(home)) for home in homes]


@pytest.mark.parametrize("hosts", [1, 3])
def test_the_directory_of_a_killed_member_is_complete_after_the_upgrade_and_after_the_return_to_the_release(
    hosts: int, last_release: Version, current_version: Version, tmp_path: Path
) -> None:
    """Members raise the cluster version only a day after an upgrade, so the release can still open the directory."""
    homes = [tmp_path / f"host{number}" for number in range(hosts)]
    port = free_port()
    addresses = [f"127.0.0.{2 + number}:{port}" for number in range(hosts)] if hosts > 1 else []
    with applications(last_release, homes, addresses):
        written = fill(homes, last_release)

    for version in (current_version, last_release):
        with applications(version, homes, addresses):
            assert all_contents(homes) == written
            with raftkv.connect(endpoint_of(homes[-1]), timeout=DEADLINE_S) as kv:
                kv.increment("starts")
            written = all_contents(homes)


def test_a_current_application_replaces_the_running_member_of_a_release(
    last_release: Version, current_version: Version, tmp_path: Path
) -> None:
    home = tmp_path / "host"
    with applications(last_release, [home]):
        (written,) = fill([home], last_release)
        old = member_process_in(home)

        with current_version.run("application.py", home) as newer:
            wait_until_ready(newer)
            wait_for(lambda: not old.alive, "end of the old member")
            with raftkv.connect(endpoint_of(home), timeout=DEADLINE_S) as kv:
                wait_for(lambda: not kv.exists(REPLACING_KEY), "end of the replacement")
            assert str(last_release.directory) not in Path(f"/proc/{member_process_in(home).pid}/environ").read_text()
            found = contents_of(endpoint_of(home))

    assert (found.cluster_id, found.member_id, found.keys) == (written.cluster_id, written.member_id, written.keys)
    assert found.history[: len(written.history)] == written.history
