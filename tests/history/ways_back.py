"""Operations that take a store back to an older state, or move it. Its clients keep the addresses of hosts 1 to 3."""

from __future__ import annotations

import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import raftkv
from raftkv.backup.archive import Archive
from tests.backup.world import backing_up, wait_restored
from tests.history.hosts import Hosts
from tests.server.etcd_process import running_etcd
from tests.server.process import WAIT_S

ALL = (1, 2, 3)
PATIENCE = (f"--dial-timeout={WAIT_S:g}s", f"--command-timeout={WAIT_S:g}s")


class Store:
    """Three members of raftkv, a single one, or one of etcd, and whatever replaces them."""

    def __init__(self, hosts: Hosts, stack: ExitStack) -> None:
        self.hosts = hosts
        self.endpoints = [hosts.client_urls[number] for number in ALL]
        self._etcd = stack.enter_context(ExitStack())
        self._saved_count = 0

    def start(self, system: str) -> None:
        if system == "raftkv":
            self.hosts.up(ALL, *self.hosts.three)
        elif system == "single":
            self.hosts.up(1)
        else:
            urls = {"listen_client_urls": self.endpoints[0], "advertise_client_urls": self.endpoints[0]}
            self._etcd.enter_context(running_etcd(self.hosts.directory / "etcd", **urls))

    def connect(self) -> raftkv.Client:
        """A new client, which has seen no earlier history."""
        return raftkv.connect(self.endpoints, timeout=WAIT_S)

    def run(self, *words: object) -> str:
        return self.hosts.cli("--endpoints", ",".join(self.endpoints), *PATIENCE, *words)

    def save(self, way: str) -> Path:
        """Keep the present state for `go_back`. For a force, that is the disk of member 3, which stays down."""
        if way == "copy":
            return self.hosts.copy(1)
        self._saved_count += 1
        saved = self.hosts.directory / f"saved-{self._saved_count}"
        if way == "snapshot":
            line = ["etcdctl", "--endpoints", self.endpoints[0], *PATIENCE, "snapshot", "save", str(saved)]
            subprocess.run(line, check=True, capture_output=True)
        elif way == "backup":
            with self.connect() as kv:
                revision = kv.put("saved", "").revision
            with backing_up(Archive.at(str(saved)), self.endpoints, saved.with_suffix(".work")) as board:
                wait_restored(board, revision)
        else:
            self.hosts.get(3, "any")  # It has then applied every write.
            self.hosts.stop(3)
            self.hosts.disk(3).rename(saved)
        return saved

    def go_back(self, way: str, saved: Path, *flags: str) -> None:
        self._destroy()
        if way == "snapshot":
            # Two members serve before the third is restored.
            for numbers in ((1, 2), (3,)):
                for number in numbers:
                    self._restore(way, saved, number, *self.hosts.three, *flags)
                self.hosts.up(numbers, *self.hosts.three)
        elif way == "backup":
            self._restore(way, saved, 1, *flags)
            self.hosts.up(1)
        elif way == "copy":
            shutil.copytree(saved, self.hosts.disk(1))
            self.hosts.up(1)
        else:
            shutil.copytree(saved, self.hosts.disk(3))
            self.hosts.up(3, *self.hosts.three, "--force-new-cluster", *flags)

    def migrate(self) -> None:
        """Copy the store to host 4. Host 1 then joins the new cluster."""
        self.hosts.up(4)
        self.hosts.cli(*PATIENCE, "migrate", self.endpoints[0], "--once", at=4)
        self._destroy()
        self.hosts.up(1, "--join", self.hosts.client_urls[4])

    def _restore(self, way: str, saved: Path, number: int, *flags: str) -> None:
        member = ("--name", f"n{number}", "--data-dir", self.hosts.disk(number))
        self.run(way, "restore", saved, *member, "--initial-advertise-peer-urls", self.hosts.peer_urls[number], *flags)

    def _destroy(self) -> None:
        self._etcd.close()
        self.hosts.crash(*(number for number, node in self.hosts.nodes.items() if number in ALL and node.is_alive))
        for number in ALL:
            if self.hosts.disk(number).exists():
                self.hosts.replace_disk(number)
