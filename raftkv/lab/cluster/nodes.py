"""Starts the processes of a local cluster with their flags, environment and logs, and waits until they are ready."""

from __future__ import annotations

import json
import os
import re
import socket
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from raftkv.lab.cluster.access import CertificateFiles
from raftkv.lab.cluster.links import PROXY_READY_TEXT
from raftkv.lab.cluster.ports import CAN_RESERVE_PORTS, hold_again, port_of
from raftkv.lab.cluster.state import TOKEN_VARIABLE, ClusterState, NodeState
from raftkv.lab.errors import LabError
from raftkv.system import logs
from raftkv.system.process import ProcessRef, environment_without_settings, exit_status, spawn

NODE_LISTENS = re.compile("listening for clients|ready to serve client requests")
"""The log line of a node whose ports are open, even without a quorum. etcd logs only the second."""
_PROXY_DEADLINE_S = 60.0
_POLL_S = 0.01
_LOG_LINES_SHOWN = 12


class Launcher:
    """Reserves the ports of a cluster and starts its processes, which inherit the sockets that reserve these ports."""

    def __init__(self, directory: Path, holders: Sequence[socket.socket]) -> None:
        self._directory = directory
        self._holders = list(holders)
        if not CAN_RESERVE_PORTS:
            self.release()

    def data_path(self, name: str) -> Path:
        return self._directory / f"{name}.raftkv"

    def log_path(self, name: str) -> Path:
        return self._directory / f"{name}.log"

    @property
    def certificates(self) -> CertificateFiles:
        """The certificate files of the cluster, which exist only if the cluster uses TLS."""
        return CertificateFiles(self._directory / "certificates")

    def hold(self, state: ClusterState) -> None:
        """Reserve those ports of the cluster that are not in use."""
        if CAN_RESERVE_PORTS:
            held = {port_of(holder) for holder in self._holders}
            self._holders += hold_again(port for port in state.ports if port not in held)

    def release(self) -> None:
        """Release all reserved ports."""
        for holder in self._holders:
            holder.close()
        self._holders.clear()

    def start_node(self, state: ClusterState, node: NodeState) -> None:
        """Start a node and save its PID, without waiting until it is ready. Raises LabError."""
        command = [*(node.command or state.command), *self._node_flags(state, node), *state.flags]
        node.log_offset = _size(self.log_path(node.name))
        node.process = self._spawn(command, node.name, state.token)
        node.ended = None
        node.starts += 1

    def start_proxy(self, state: ClusterState) -> None:
        """Start the proxy without rules, unless it is running. Raises LabError if it is not ready in time."""
        proxy = state.proxy
        if proxy is None or (proxy.process is not None and proxy.process.alive):
            return
        settings = {
            "token": state.token,
            "control_port": proxy.control_port,
            "links": [(link.source, link.target, link.port) for link in proxy.links],
            "targets": {name: node.peer_port for name, node in state.nodes.items()},
        }
        proxy.log_offset = _size(self.log_path("proxy"))
        reading, writing = os.pipe()
        try:
            proxy.process = self._spawn(
                [sys.executable, "-m", "raftkv.lab.cluster.proxy"], "proxy", state.token, stdin=reading
            )
            os.write(writing, json.dumps(settings).encode() + b"\n")
        finally:
            os.close(reading)
            os.close(writing)
        end = time.monotonic() + _PROXY_DEADLINE_S
        while PROXY_READY_TEXT not in logs.read_from(self.log_path("proxy"), proxy.log_offset):
            if not proxy.process.alive or time.monotonic() > end:
                said = "\n  ".join(logs.tail(self.log_path("proxy"), 12, offset=proxy.log_offset))
                raise LabError(f"the proxy between the nodes did not start. Its last log lines:\n  {said}")
            time.sleep(_POLL_S)

    def wait_ready(self, nodes: Sequence[NodeState], *, deadline_s: float) -> None:
        """Wait until the log of each node says that it accepts clients.

        Raises:
            LabError: a node has ended, or is not ready in time. The message has the last lines of its log.
        """
        end = time.monotonic() + deadline_s
        for node in nodes:
            while not NODE_LISTENS.search(logs.read_from(self.log_path(node.name), node.log_offset)):
                if not node.alive:
                    status = exit_status(node.process.pid) if node.process is not None else None
                    raise LabError(
                        self._failure(node, f"exited with status {status}" if status is not None else "ended")
                    )
                if time.monotonic() > end:
                    raise LabError(self._failure(node, f"is not ready after {deadline_s:g} s"))
                time.sleep(_POLL_S)

    def _failure(self, node: NodeState, what: str) -> str:
        lines = logs.tail(self.log_path(node.name), _LOG_LINES_SHOWN, offset=node.log_offset)
        shown = "".join(f"\n  {line}" for line in lines) or " (nothing)"
        return f"{node.name} {what}. Its last log lines:{shown}"

    def _node_flags(self, state: ClusterState, node: NodeState) -> list[str]:
        flags = {
            "--name": node.name,
            "--data-dir": str(self.data_path(node.name)),
            "--listen-client-urls": node.client_url,
            "--advertise-client-urls": node.client_url,
            "--listen-peer-urls": node.peer_url,
            "--initial-advertise-peer-urls": node.peer_url,
            "--initial-cluster": ",".join(f"{other.name}={other.peer_url}" for other in state.nodes.values()),
            "--initial-cluster-state": "existing" if node.joined else "new",
            "--initial-cluster-token": state.token,
        }
        through_proxy = [
            ("--peer-dial", f"{link.target}=127.0.0.1:{link.port}")
            for link in (state.proxy.links if state.proxy is not None else ())
            if link.source == node.name
        ]
        if node.http_url is not None:
            flags["--listen-client-http-urls"] = node.http_url
        if node.zone:
            flags["--zone"] = node.zone
        if node.tls:
            flags |= self.certificates.node_flags()
        return [word for pair in [*flags.items(), *through_proxy] for word in pair]

    def _spawn(self, command: Sequence[str], name: str, token: str, *, stdin: int | None = None) -> ProcessRef:
        try:
            return spawn(
                command,
                log=self.log_path(name),
                environment=environment_without_settings() | {TOKEN_VARIABLE: token},
                inherit=[holder.fileno() for holder in self._holders],
                stdin=stdin,
            )
        except OSError as error:
            raise LabError(f"cannot start {name}: {command[0]}: {error.strerror}") from error


def _size(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0
