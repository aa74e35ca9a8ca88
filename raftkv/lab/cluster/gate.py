"""A gate is a port that accepts connections for one target node, and identifies the source node of each connection.

A raftkv node connects to each peer through a separate port of the proxy (``--peer-dial``), so the port identifies the
source. Nodes of etcd all use the peer's URL from the member list. The gate listens at this URL, asks the kernel which
process has connected, and reads that process's ``--name`` flag. This works only on Linux, and only for processes of the
same user.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

from raftkv.lab.cluster.ports import LOOPBACK
from raftkv.lab.cluster.relay import Side
from raftkv.lab.cluster.state import TOKEN_VARIABLE
from raftkv.system.process import processes_with

_PROC = Path("/proc")


class Acceptor(Protocol):
    """A link between two nodes, with the methods that a `Gate` calls."""

    def take(self, side: Side) -> None:
        """Handle a new connection from the link's source node."""

    def forget(self, side: Side) -> None:
        """If a closed connection belongs to this link, remove it from the link's list of connections."""


class Gate:
    """Accepts all connections for one target node, and passes each connection to the link of its source node.

    Args:
        token: value of the environment variable that all processes of the cluster have.
        links: the link of each source node, by the node's name. Connections from other processes are reset.
    """

    def __init__(self, port: int, *, token: str, links: Mapping[str, Acceptor]) -> None:
        self._port = port
        self._token = token
        self._links = links
        self._listener: asyncio.Server | None = None

    async def open(self) -> None:
        """Accept connections, even while the target node refuses them."""
        loop = asyncio.get_running_loop()
        self._listener = await loop.create_server(
            lambda: Side(on_made=self._accepted, on_lost=self._lost), LOOPBACK, self._port
        )

    def close(self) -> None:
        """Stop listening."""
        if self._listener is not None:
            self._listener.close()

    def _accepted(self, side: Side) -> None:
        name = name_of_caller(side.peer_port, self._port, self._token)
        link = self._links.get(name or "")
        if link is None:
            side.abort()
        else:
            link.take(side)

    def _lost(self, side: Side) -> None:
        for link in self._links.values():
            link.forget(side)


def name_of_caller(port: int, dialled: int, token: str) -> str | None:
    """Return the ``--name`` flag of the process that opened the loopback connection from ``port`` to ``dialled``. The
    result is None if the process does not belong to this cluster.
    """
    inode = _inode_of(port, dialled)
    if inode is None:
        return None
    for process in processes_with(TOKEN_VARIABLE, token):
        if _holds(process.pid, f"socket:[{inode}]"):
            return _name_of(process.pid)
    return None


def _inode_of(port: int, dialled: int) -> str | None:
    wanted = (_hex_address(port), _hex_address(dialled))
    for line in (_PROC / "net/tcp").read_text().splitlines()[1:]:
        fields = line.split()
        if (fields[1], fields[2]) == wanted:
            return fields[9]
    return None


def _hex_address(port: int) -> str:
    return f"0100007F:{port:04X}"  # The kernel prints the bytes of 127.0.0.1 in reverse order.


def _holds(pid: int, link: str) -> bool:
    try:
        entries = list((_PROC / str(pid) / "fd").iterdir())
    except OSError:
        return False  # The process has ended.
    return any(_target_of(entry) == link for entry in entries)


def _target_of(entry: Path) -> str:
    try:
        return os.readlink(entry)
    except OSError:
        return ""  # The process has closed the file descriptor in the meantime.


def _name_of(pid: int) -> str | None:
    try:
        words = (_PROC / str(pid) / "cmdline").read_text().split("\0")
    except OSError:
        return None
    return words[words.index("--name") + 1] if "--name" in words else None
