"""The environment of a page's examples: a directory, its own nodes, and a mapping of the manual's addresses to them."""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from raftkv.lab.cluster import LocalCluster
from tests.docs.page import ROOT, Page
from tests.server.process import Servers, servers_in
from tests.support import memory_directory

ADDRESS = re.compile(r"\b(?:localhost|\d{1,3}(?:\.\d{1,3}){3}):\d{2,5}\b")
ELSEWHERE = re.compile(r"https?://(?!127\.0\.0\.1\b)[^\s\"'/]+")
"""A host without a port, or with a name: no example may connect to it."""

ASKS = re.compile(rf"{ADDRESS.pattern}|connect\(\)|^\$ .*\b(raftkv|etcdctl)\b", re.MULTILINE)
"""An example that needs a node."""

CLIENT_PORT, PEER_PORT = "2379", "2380"
ETCDCTL = """#!/bin/sh
# etcdctl refuses a flag that its environment has too.
case " $* " in *" --endpoints"*) unset ETCDCTL_ENDPOINTS ;; esac
exec {etcdctl} "$@"
"""
OURS = """#!/bin/sh
exec {python} {module} "$@"
"""


@dataclass
class Ground:
    """A directory, and the real address for each address of the manual."""

    directory: Path
    commands: Path
    servers: Servers
    addresses: dict[str, str] = field(default_factory=dict)

    def here(self, text: str) -> str:
        """An example with addresses of the page's nodes, or of unused ports.

        Raises:
            ValueError: it would connect to another host.
        """
        found = ADDRESS.sub(lambda match: self._ours(match[0]), text)
        if foreign := ELSEWHERE.search(found):
            raise ValueError(f"an example that runs asks {foreign[0]}, which is not on this machine")
        return found

    def _ours(self, address: str) -> str:
        address = address.replace("localhost", "127.0.0.1")
        if address not in self.addresses:
            (port,) = self.servers.ports(1)
            self.addresses[address] = f"127.0.0.1:{port}"
        return self.addresses[address]

    def meet(self, host: str, client: str, peer: str) -> None:
        self.addresses |= {f"{host}:{CLIENT_PORT}": client, f"{host}:{PEER_PORT}": peer}

    @property
    def environment(self) -> dict[str, str]:
        """Variables that lead to the nodes if an example names no address."""
        own = {name: value for name, value in os.environ.items() if not name.startswith(("RAFTKV_", "ETCD", "GRPC_"))}
        clients = [ours for address, ours in self.addresses.items() if address.endswith(f":{CLIENT_PORT}")]
        endpoints = ",".join(dict.fromkeys(clients)) or self._ours(f"127.0.0.1:{CLIENT_PORT}")
        path = f"{self.commands}:{own['PATH']}"
        ours = {"RAFTKV_ENDPOINTS": endpoints, "ETCDCTL_ENDPOINTS": endpoints, "ETCDCTL_API": "3"}
        return own | ours | {"PATH": path, "PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1"}


@contextmanager
def empty_ground() -> Iterator[Ground]:
    """An environment without nodes, until the block ends."""
    with ExitStack() as stack:
        directory = stack.enter_context(memory_directory("raftkv-docs-"))  # No page depends on syncing.
        work, commands = directory / "work", directory / "commands"
        work.mkdir()
        commands.mkdir()
        (work / "cluster").symlink_to(ROOT / "cluster")
        _write_commands(commands)
        stack.callback(_take_down, work)
        yield Ground(work, commands, stack.enter_context(servers_in(directory)))


@contextmanager
def ground_of(page: Page) -> Iterator[Ground]:
    """The environment of a page, with the nodes that it needs, until the block ends."""
    text = "".join(block.text for block in page.blocks if block.language in ("python", "console"))
    with ExitStack() as stack:
        ground = stack.enter_context(empty_ground())
        if f"10.0.0.2:{CLIENT_PORT}" in text:
            cluster = stack.enter_context(LocalCluster.temporary(nodes=3, proxy=False, parent=ground.directory.parent))
            cluster.up()
            for number, name in enumerate(cluster.names, 1):
                peer = cluster.peer_url(name).removeprefix("http://")
                ground.meet(f"10.0.0.{number}", cluster.endpoint(name), peer)
            ground.meet("127.0.0.1", *(ground.addresses[f"10.0.0.1:{port}"] for port in (CLIENT_PORT, PEER_PORT)))
        elif ASKS.search(text):
            node = ground.servers.start().ready()
            (peer_port,) = ground.servers.ports(1)
            for host in ("127.0.0.1", "10.0.0.1"):
                ground.meet(host, node.endpoint, f"127.0.0.1:{peer_port}")
        yield ground


def _write_commands(directory: Path) -> None:
    """Create the commands raftkv, python and etcdctl as the manual calls them, for the code in this repository."""
    texts = {
        "raftkv": OURS.format(python=sys.executable, module="-m raftkv"),
        "python": OURS.format(python=sys.executable, module=""),
        "etcdctl": ETCDCTL.format(etcdctl=shutil.which("etcdctl")),
    }
    for name, text in texts.items():
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)


def _take_down(directory: Path) -> None:
    """Stop the local cluster that examples may have left running."""
    for state in list(directory.glob("**/.raftkv/local/cluster.json")):
        LocalCluster.load(state.parent).down()
