"""The state file ``cluster.json`` in the directory of a local cluster.

Every operation locks the cluster, reads its state file, and replaces the file atomically. The state file records which
processes should be running, and ``process.py`` asks the kernel which of these processes are running.
"""

from __future__ import annotations

import dataclasses
import fcntl
import json
import os
import secrets
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import pairwise, permutations
from pathlib import Path
from typing import Any

from raftkv.lab.cluster.ports import LOOPBACK, hold_ports, port_of
from raftkv.lab.cluster.zone_layout import assign_zones
from raftkv.lab.errors import LabError
from raftkv.system.process import LOCAL_CLUSTER_VARIABLE, ProcessRef

FORMAT = 1
STATE_FILE = "cluster.json"
LOCK_FILE = "cluster.lock"
OWN_DIRECTORIES = ("certificates", "tie-breaker")
"""Subdirectories that belong to the cluster, and are deleted with it. `local.py` describes them."""
TOKEN_VARIABLE = LOCAL_CLUSTER_VARIABLE


@dataclass(kw_only=True)
class NodeState:
    """The saved state of one node.

    Attributes:
        ended: "stopped" or "killed" if a caller has requested this, or None while the process should run.
        log_offset: position in the log file at which the output since the last start begins.
        starts: how many times the node was started.
        joined: whether the node was added to a running cluster, which changes its flags.
        http_port: port for JSON, health checks and metrics; None if there is none.
        tls: whether the node serves clients with TLS.
        command: command that starts this node, if it differs from the cluster's command.
        zone: the node's failure domain (--zone); empty if it has none.
    """

    name: str
    client_port: int
    peer_port: int
    process: ProcessRef | None = None
    ended: str | None = None
    log_offset: int = 0
    starts: int = 0
    joined: bool = False
    http_port: int | None = None
    tls: bool = False
    command: list[str] | None = None
    zone: str = ""

    @property
    def _scheme(self) -> str:
        return "https" if self.tls else "http"

    @property
    def client_url(self) -> str:
        return f"{self._scheme}://{LOOPBACK}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"http://{LOOPBACK}:{self.peer_port}"

    @property
    def endpoint(self) -> str:
        """The client address of the node, as ``host:port`` or ``https://host:port``."""
        return self.client_url.removeprefix("http://")

    @property
    def http_url(self) -> str | None:
        return None if self.http_port is None else f"{self._scheme}://{LOOPBACK}:{self.http_port}"

    @property
    def ports(self) -> list[int]:
        """Return all ports on which the node listens."""
        return [port for port in (self.client_port, self.peer_port, self.http_port) if port is not None]

    @property
    def alive(self) -> bool:
        return self.process is not None and self.process.alive


@dataclass(frozen=True, kw_only=True)
class LinkPort:
    """The proxy's port for connections from node ``source`` to node ``target``."""

    source: str
    target: str
    port: int


@dataclass(kw_only=True)
class ProxyState:
    """The saved state of the proxy between the nodes."""

    control_port: int
    links: list[LinkPort]
    process: ProcessRef | None = None
    log_offset: int = 0


@dataclass(kw_only=True)
class ClusterState:
    """The contents of the state file of a cluster.

    Attributes:
        token: random text that identifies this cluster. The token is the nodes' --initial-cluster-token, the value of
            an environment variable of each process, and the password for the proxy's control port.
        command: command that starts a server, without flags.
        flags: additional flags for every node.
    """

    token: str
    command: list[str]
    flags: list[str]
    nodes: dict[str, NodeState]
    proxy: ProxyState | None = None
    format: int = field(default=FORMAT)

    @property
    def ports(self) -> list[int]:
        """Return all ports of the nodes and of the proxy."""
        own = [port for node in self.nodes.values() for port in node.ports]
        if self.proxy is not None:
            own += [self.proxy.control_port, *(link.port for link in self.proxy.links)]
        return own

    @property
    def processes(self) -> list[ProcessRef]:
        """Return the last started process of each node and of the proxy, even if the process has ended."""
        known = [node.process for node in self.nodes.values()] + [self.proxy.process if self.proxy else None]
        return [process for process in known if process is not None]

    def flag(self, name: str) -> str | None:
        """Return the value of one of the flags for every node, or None if it is not given."""
        words = [part for word in self.flags for part in word.split("=", 1)]
        return dict(pairwise(words)).get(name)

    def to_json(self) -> str:
        return json.dumps(dataclasses.asdict(self), indent=1)

    @classmethod
    def from_json(cls, text: str) -> ClusterState:
        """Parse the contents of a state file. Raises ValueError, KeyError or TypeError if the text is malformed."""
        raw: dict[str, Any] = json.loads(text)
        if raw["format"] != FORMAT:
            raise ValueError(f"format {raw['format']} (supported: {FORMAT})")
        nodes = {name: NodeState(**node | {"process": _process(node)}) for name, node in raw["nodes"].items()}
        proxy = raw["proxy"]
        if proxy is not None:
            links = [LinkPort(**link) for link in proxy["links"]]
            proxy = ProxyState(**proxy | {"process": _process(proxy), "links": links})
        return cls(**raw | {"nodes": nodes, "proxy": proxy})


def _process(raw: dict[str, Any]) -> ProcessRef | None:
    return None if raw["process"] is None else ProcessRef(**raw["process"])


def exists(directory: Path) -> bool:
    """Return whether the directory contains the state of a cluster."""
    return (directory / STATE_FILE).exists()


def make_directory(directory: Path) -> None:
    """Create the directory for a new cluster, or check that an existing directory does not contain a cluster.

    Raises:
        LabError: the directory cannot be created or written, or contains a cluster or the data of an earlier one.
    """
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise LabError(f"cannot create {directory}: {error.strerror}") from error
    if not os.access(directory, os.W_OK | os.X_OK):
        raise LabError(f"cannot write to {directory}")
    if exists(directory):
        raise LabError(f"a cluster already exists in {directory}")
    stray = next(directory.glob("n[1-9].raftkv"), None)
    if stray is not None:
        raise LabError(f"{stray} has the data of a node, but {STATE_FILE} is missing: move it away first")
    for name in OWN_DIRECTORIES:
        if os.path.lexists(directory / name):
            raise LabError(f"{directory / name} exists, and `down` would delete it: choose another directory")


def load(directory: Path) -> ClusterState:
    """Read the state of the cluster in ``directory``. Raises LabError if it is missing or unreadable."""
    path = directory / STATE_FILE
    try:
        return ClusterState.from_json(path.read_text())
    except FileNotFoundError:
        raise LabError(f"no cluster in {directory} ({STATE_FILE} is missing)") from None
    except OSError as error:
        raise LabError(f"cannot read {path}: {error.strerror}") from error
    except (ValueError, KeyError, TypeError) as error:
        raise LabError(f"cannot parse {path}: {error}") from error


def save(directory: Path, state: ClusterState) -> None:
    """Replace the state file of the cluster atomically."""
    path = directory / STATE_FILE
    beside = path.with_suffix(f".{os.getpid()}.tmp")
    beside.write_text(state.to_json())
    beside.replace(path)


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Lock the cluster, so that no other process or thread can change it. The lock is not reentrant."""
    try:
        descriptor = os.open(directory / LOCK_FILE, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o644)
    except OSError as error:
        reason = error.strerror
        raise LabError(f"the cluster in {directory} cannot be changed: {reason}") from error
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def planned(
    nodes: int,
    *,
    zones: Sequence[str],
    proxy: bool,
    gateway: bool,
    tls: bool,
    command: Sequence[str],
    flags: Sequence[str],
) -> tuple[ClusterState, list[socket.socket]]:
    """Return the state of a new cluster, and the sockets that reserve its ports. See ``LocalCluster.create``."""
    names = [f"n{number}" for number in range(1, nodes + 1)]
    zone_by_node = dict(zip(names, assign_zones(zones, nodes), strict=True))
    links = list(permutations(names, 2)) if proxy else []
    holders = hold_ports((3 if gateway else 2) * nodes + len(links) + bool(links))
    ports = iter([port_of(holder) for holder in holders])
    members = {
        name: NodeState(
            name=name,
            client_port=next(ports),
            peer_port=next(ports),
            http_port=next(ports) if gateway else None,
            tls=tls,
            zone=zone_by_node[name],
        )
        for name in names
    }
    between = None
    if links:
        control_port = next(ports)
        between = ProxyState(
            control_port=control_port, links=[LinkPort(source=a, target=b, port=next(ports)) for a, b in links]
        )
    state = ClusterState(
        token=secrets.token_hex(8), command=list(command), flags=list(flags), nodes=members, proxy=between
    )
    return state, holders
