"""Real clusters for tests of programs that use raftkv. The nodes run on this machine, and tests can kill, stop or
disconnect them.

    with raftkv.testing.cluster(3) as c, c.connect() as kv:
        kv.put("k", "v")
        c.kill(c.leader)
        assert kv.get("k").text == "v"

`raftkv.testing.fixtures` has fixtures for pytest. Nodes need the `server` extra, and Linux or macOS.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from raftkv.aio import AsyncClient
from raftkv.client import Client
from raftkv.durations import Duration
from raftkv.errors import ConfigError
from raftkv.lab.errors import LabError
from raftkv.net.endpoints import parse_endpoints
from raftkv.net.namespace import namespace_of
from raftkv.system.extras import how_to_install, import_server
from raftkv.system.platforms import IS_WINDOWS, not_on_windows

if TYPE_CHECKING:
    from raftkv.lab.cluster import LocalCluster

__all__ = ["Cluster", "LabError", "cluster"]

CONNECT_S = 10.0
"""Default timeout of clients, in seconds, which is longer than a failover on a busy machine."""


@contextmanager
def cluster(
    nodes: int = 3, *, flags: Sequence[str] = (), links: bool = True, directory: Path | None = None
) -> Iterator[Cluster]:
    """Start a cluster, and stop it at the end of the `with` block. The processes and their data are removed when the
    `with` block or this process ends.

    Args:
        nodes: number of nodes, 1 to 9.
        flags: additional flags of `raftkv serve` for each node.
        links: whether `partition` can cut links between nodes, which needs an additional process.
        directory: directory in which the data of the nodes is stored; by default, a temporary directory. A directory in
            memory makes writes fast.

    Raises:
        ModuleNotFoundError: the `server` extra is not installed.
        LabError: a node did not start; the message has its last log lines. On Windows, none can.
    """
    if IS_WINDOWS:
        raise LabError(not_on_windows("raftkv.testing, which starts real nodes,"))
    try:
        import_server()
    except ModuleNotFoundError as error:
        what = f"raftkv.testing starts real nodes, which need the server extra: {how_to_install('server')}"
        raise ModuleNotFoundError(what, name=error.name) from error
    from raftkv.lab.cluster import LocalCluster  # Needs the server extra.

    with LocalCluster.temporary(nodes=nodes, proxy=links and nodes > 1, flags=flags, parent=directory) as local:
        local.up()
        yield Cluster(local)


class Cluster:
    """A cluster of the nodes n1, n2, … on this host. Create it with `cluster`. Its methods block, so with asyncio, call
    them on a thread.
    """

    def __init__(self, local: LocalCluster) -> None:
        self._local = local
        self._connected = set(local.names)
        """The nodes that can elect a leader: a majority of nodes that can reach each other, if there is one."""

    @property
    def names(self) -> tuple[str, ...]:
        """Names of all nodes, including the stopped nodes."""
        return tuple(self._local.names)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """Client addresses, in the order of `names`."""
        return tuple(self._local.endpoints.values())

    @property
    def leader(self) -> str:
        """Name of the leader. Waits until a leader is elected.

        Raises:
            LabError: no leader was elected within 30 s.
        """
        leader = self._local.wait_for_leader()
        if leader not in self._connected:  # The old leader is cut off from the majority, but has not stepped down yet.
            leader = self._local.wait_for_leader(other_than=leader)
        return leader

    def endpoint(self, name: str) -> str:
        """Return the client address of one node."""
        return self._local.endpoint(name)

    def connect(self, *names: str, timeout: Duration = CONNECT_S, namespace: str | bytes | None = None) -> Client:
        """Return a client of the named nodes, by default of all. The caller closes it. For `namespace`, see
        `raftkv.connect`.
        """
        return Client(self._addresses(names), timeout=timeout, namespace=namespace_of(namespace))

    def connect_async(
        self, *names: str, timeout: Duration = CONNECT_S, namespace: str | bytes | None = None
    ) -> AsyncClient:
        """Return a client for asyncio; see `connect`."""
        return AsyncClient(self._addresses(names), timeout=timeout, namespace=namespace_of(namespace))

    def kill(self, *names: str) -> None:
        """Kill nodes at once, as in a power failure."""
        self._local.kill(*self._named("kill", names))

    def stop(self, *names: str) -> None:
        """Stop nodes cleanly."""
        self._local.stop(*self._named("stop", names))

    def start(self, *names: str) -> None:
        """Start the named nodes, by default all stopped ones, with their data. Returns when they are ready."""
        self._local.start(names or None)

    def pause(self, *names: str) -> None:
        """Pause nodes: their connections stay open, but they do not answer."""
        self._local.pause(*self._named("pause", names))

    def resume(self, *names: str) -> None:
        """Resume paused nodes."""
        self._local.resume(*self._named("resume", names))

    def partition(self, *groups: str | Iterable[str]) -> None:
        """Cut the links between groups of nodes. A new partition replaces the previous one. A node that is in none of
        the groups is disconnected from all other nodes.

        Clients can still connect to all nodes.
        """
        parts = self._local.partition([[group] if isinstance(group, str) else list(group) for group in groups])
        self._connected = {name for part in parts if 2 * len(part) > len(self.names) for name in part}

    def heal(self) -> None:
        """Restore all links."""
        self._local.heal()
        self._connected = set(self.names)

    def log(self, name: str, lines: int = 50) -> str:
        """Return the last lines of a node's log."""
        return "\n".join(self._local.log_tail(name, lines))

    def __repr__(self) -> str:
        return f"<raftkv cluster of {', '.join(f'{name}: {self._local.process_state(name)}' for name in self.names)}>"

    def _named(self, what: str, names: tuple[str, ...]) -> tuple[str, ...]:
        """Return `names`, or raise ConfigError if it is empty. Only `start` may be called without names."""
        if not names:
            raise ConfigError(f"{what} needs the names of nodes: {', '.join(self.names)}")
        return names

    def _addresses(self, names: Sequence[str]) -> tuple[str, ...]:
        return parse_endpoints([self.endpoint(name) for name in names] or self.endpoints)
