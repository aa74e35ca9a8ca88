"""Members with the shipped settings still heal after all hosts have got other addresses, as in docs/members.md.

docs/glossary.md explains *secret*.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.needs import needs
from tests.rigs.hosts import hosts
from tests.shipped_members import create_secret, systemd_variables
from tests.support import PROGRAM_S, wait_for

pytestmark = needs("ip", "nsenter", "unshare")

RAFTKV = (sys.executable, "-P", "-m", "raftkv")
NEW = {"n1": "10.0.0.11", "n2": "10.0.0.12", "n3": "10.0.0.13"}


class Site:
    """Three hosts. Their `--initial-cluster` never changes."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self._hosts = dict(zip(NEW, stack.enter_context(hosts(3)), strict=True))
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("RAFTKV_", "ETCD"))}
        self._variables = kept | {"RAFTKV_SECRET_FILE": str(create_secret(directory))}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        stack.callback(lambda: self.kill(*self._processes))

    def start(self, name: str, *flags: str) -> None:
        own = {"RAFTKV_NAME": name, "RAFTKV_DATA_DIR": str(self.directory / name)}
        command = self._hosts[name].command(*RAFTKV, "serve", *flags)
        with (self.directory / f"{name}.log").open("w") as log:
            self._processes[name] = subprocess.Popen(
                command, env=systemd_variables() | self._variables | own, stderr=log
            )

    def kill(self, *names: str) -> None:
        for name in names:
            self._processes[name].kill()
            self._processes.pop(name).wait()

    def erase(self, *names: str) -> None:
        self.kill(*names)
        for name in names:
            shutil.rmtree(self.directory / name)

    def renumber(self) -> None:
        for name, host in self._hosts.items():
            host.run("ip address flush dev eth0")
            host.run(f"ip address add {NEW[name]}/24 dev eth0")

    def wait_for(self, name: str, text: str) -> None:
        log, process = self.directory / f"{name}.log", self._processes[name]
        wait_for(lambda: text in log.read_text() or process.poll() is not None, text, timeout_s=PROGRAM_S)
        assert text in log.read_text()

    def run(self, name: str, *words: str) -> str:
        """Run a command on a host, with its member as the only endpoint."""
        flags = "--endpoints=127.0.0.1:2379", f"--dial-timeout={PROGRAM_S}s", f"--command-timeout={PROGRAM_S}s"
        command = self._hosts[name].command(*RAFTKV, *flags, *words)
        return subprocess.run(command, env=self._variables, stdout=subprocess.PIPE, text=True, check=True).stdout

    def assert_returns(self, name: str) -> None:
        """The member votes, has the data, and publishes its new address."""

        def listed() -> dict[str, object] | None:
            members = json.loads(self.run(name, "member", "list", "-w", "json"))["members"]
            return next((one for one in members if one.get("name") == name and not one.get("isLearner")), None)

        self.wait_for(name, "ready to serve")
        wait_for(listed, f"the vote of {name}", timeout_s=PROGRAM_S)
        assert listed()["clientURLs"] == [f"https://{NEW[name]}:2379"]
        assert self.run(name, "get", "a", "--print-value-only") == "1\n"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, stack)
    for log in tmp_path.glob("*.log"):
        print(log.read_text())  # noqa: T201 - pytest shows it after a failure


def move_all(site: Site) -> None:
    site.kill(*NEW)
    site.renumber()
    for name in NEW:
        site.start(name, *(f"--peer-dial={other}={address}:2380" for other, address in NEW.items() if other != name))
    for name, address in NEW.items():
        site.run("n1", "member", "update", name, f"--peer-urls=https://{address}:2380")
    for name in NEW:
        site.run(name, "put", "a", "1")  # It has now applied the new URLs.
    site.kill(*NEW)
    for name in NEW:
        site.start(name)


def test_moved_members_return_with_empty_disks_and_after_a_restore(site: Site) -> None:
    for name in NEW:
        site.start(name)
    site.run("n1", "put", "a", "0")
    move_all(site)
    site.assert_returns("n1")
    site.run("n1", "snapshot", "save", snapshot := str(site.directory / "backup.db"))

    for name, flags in ("n2", ["--initial-cluster-state=existing"]), ("n3", []):
        site.erase(name)
        site.start(name, *flags)
        site.assert_returns(name)

    site.erase(*NEW)
    site.start("n2")
    site.wait_for("n2", "waits for n1, n3")  # Alone, it creates no cluster.
    own = "--name=n1", f"--data-dir={site.directory / 'n1'}", f"--initial-advertise-peer-urls=https://{NEW['n1']}:2380"
    site.run("n1", "snapshot", "restore", snapshot, *own)
    site.start("n1")
    site.run("n1", "member", "add", "n2", f"--peer-urls=https://{NEW['n2']}:2380")
    site.assert_returns("n2")
    site.run("n1", "member", "add", "n3", f"--peer-urls=https://{NEW['n3']}:2380")
    site.start("n3", f"--listen-peer-urls=https://{NEW['n3']}:2380")
    site.assert_returns("n3")

    site.erase("n2")
    site.start("n2")
    site.assert_returns("n2")
