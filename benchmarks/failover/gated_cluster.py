"""Three nodes of raftkv or etcd, with links that can be cut: between the nodes, and between each node and its clients.

    client ──► client links ──► n1, n2, n3 ◄──► peer links ◄──► n1, n2, n3

raftkv's peer links are the links of its local cluster. etcd's peer links are gates (`benchmarks.failover.etcd_node`).
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from itertools import permutations
from pathlib import Path
from typing import Self

import grpc

from raftkv.lab.cluster import SERVE, LocalCluster, probe
from raftkv.lab.cluster.links import PROXY_READY_TEXT, Mode, ProxyControl, Rule
from raftkv.lab.cluster.ports import LOOPBACK, hold_ports, port_of
from raftkv.pb import rpc_pb2
from raftkv.transport.link_monitor import PING_EVERY_S, SAMPLES_KEPT
from tests.rigs.disks import disks_at
from tests.rigs.scratch import scratch_directory

CLIENTS = "clients"
CUT = Rule(mode=Mode.CUT)
DISK_BYTES = 1 << 30
"""Room for the data of one round, for a snapshot of it, and for the log."""
QUIET_S = 0.3
WAIT_S = 30.0
Pair = tuple[str, str]


class System:
    """A running cluster with three nodes of raftkv or etcd.

    Args:
        name: `raftkv` or `etcd`.
        own_disks: give each node a small separate disk. Needs root.
        round_trip_s: delay the data between the nodes by half of this in each direction. Connecting is not delayed.
    """

    def __init__(self, name: str, *, own_disks: bool = False, round_trip_s: float = 0.0) -> None:
        self.name = name
        self._disks = ExitStack()
        names = ["n1", "n2", "n3"]
        gates = name == "etcd"
        holders = hold_ports(1 + len(names) * (2 if gates else 1))
        ports = iter([port_of(holder) for holder in holders])
        self._control_port = next(ports)
        self._client_ports = {node: next(ports) for node in names}
        self._gates = {node: next(ports) for node in names} if gates else {}
        arguments = ",".join(f"{node}={port}" for node, port in self._gates.items())
        command = [sys.executable, "-m", "benchmarks.failover.etcd_node", arguments] if gates else SERVE
        self.cluster = LocalCluster.temporary(command=command, proxy=not gates, parent=scratch_directory())
        self._proxy: subprocess.Popen[str] | None = None
        self._delay = Rule(delay_s=round_trip_s / 2)
        self._peer_rules: dict[Pair, Rule] = {}
        self._client_cuts: set[str] = set()
        try:
            for holder in holders:
                holder.close()  # Free this port for the proxy.
            self._start_proxy()
            if own_disks:
                images = Path(self._disks.enter_context(tempfile.TemporaryDirectory(dir=scratch_directory())))
                places = [self.cluster.data_path(node) for node in names]
                self._disks.enter_context(disks_at(places, images, size=DISK_BYTES))
            self.cluster.up()
            if round_trip_s:
                self.heal_links()
                time.sleep(SAMPLES_KEPT * PING_EVERY_S)  # The nodes measure the new round trip.
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop all nodes, and remove their data."""
        self.cluster.kill(*filter(self.cluster.pid, self.names))  # etcd's leader would try to hand over for seconds.
        self._disks.close()  # Unmount the disks after the nodes have stopped, and before their directories are removed.
        self.cluster.down()
        if self._proxy is not None:
            self._proxy.terminate()
            self._proxy.wait()
            assert self._proxy.stderr is not None
            self._proxy.stderr.close()

    @property
    def names(self) -> list[str]:
        return list(self._client_ports)

    def endpoints(self, *, first: str) -> list[str]:
        """Return the client addresses whose links can be cut, beginning with that of the node `first`."""
        return [f"{LOOPBACK}:{self._client_ports[node]}" for node in sorted(self.names, key=lambda node: node != first)]

    def answers(self) -> Mapping[str, probe.NodeAnswer | str]:
        """Return the status of each node. The status is available even if the links of a node are cut."""
        return probe.statuses(self.cluster.endpoints, deadline_s=1.0)

    def term(self) -> int:
        """Return the highest Raft term of all nodes."""
        return max(
            (answer.term for answer in self.answers().values() if isinstance(answer, probe.NodeAnswer)), default=0
        )

    def wait_until_quiet(self) -> str:
        """Wait until all nodes have kept up with one leader for `QUIET_S`, and return its name. Raises TimeoutError."""
        deadline, since, before = time.monotonic() + WAIT_S, time.monotonic(), None
        while time.monotonic() < deadline:
            answers = self.answers()
            leader = _agreed(answers)
            if leader is None or leader != before:
                before, since = leader, time.monotonic()
            elif time.monotonic() - since >= QUIET_S:
                return leader[0]
            time.sleep(0.02)
        raise TimeoutError(f"{self.name} is not quiet after {WAIT_S:g} s: {answers}")

    def move_leader(self, leader: str, target: str) -> None:
        """Transfer leadership with the call `MoveLeader` of etcd's API."""
        answers = self.answers()
        to = answers[target]
        assert isinstance(to, probe.NodeAnswer), f"{target}: {to}"
        with grpc.insecure_channel(self.cluster.endpoint(leader)) as channel:
            channel.unary_unary(
                "/etcdserverpb.Maintenance/MoveLeader",
                request_serializer=rpc_pb2.MoveLeaderRequest.SerializeToString,
                response_deserializer=rpc_pb2.MoveLeaderResponse.FromString,
            )(rpc_pb2.MoveLeaderRequest(targetID=to.member_id), timeout=WAIT_S)

    # Links.

    def cut_peers(self, pairs: Sequence[Pair]) -> None:
        """Cut the link from the first node of each pair to the second, and restore all other links between nodes."""
        rules = dict.fromkeys(permutations(self.names, 2), self._delay) | dict.fromkeys(pairs, CUT)
        if self._gates:
            self._peer_rules = rules
            self._set_own_rules()
        else:
            self.cluster.set_rules(rules)

    def cut_clients(self, nodes: Sequence[str]) -> None:
        """Cut the links between clients and these nodes, and restore the links between clients and all other nodes."""
        self._client_cuts = set(nodes)
        self._set_own_rules()

    def both_ways(self, node: str, others: Sequence[str]) -> list[Pair]:
        return [pair for pair in permutations(self.names, 2) if node in pair and set(pair) & set(others)]

    def heal_links(self) -> None:
        """Restore all links."""
        self.cut_clients([])
        self.cut_peers([])

    def _set_own_rules(self) -> None:
        rules = dict(self._peer_rules)
        for node in self._client_cuts:
            rules[CLIENTS, _client_side(node)] = rules[_client_side(node), CLIENTS] = CUT
        ProxyControl(self._control_port, self.cluster.state.token).set_rules(rules)

    def _start_proxy(self) -> None:
        state = self.cluster.state
        settings = {
            "token": state.token,
            "control_port": self._control_port,
            "links": [(CLIENTS, _client_side(node), port) for node, port in self._client_ports.items()],
            "targets": {
                CLIENTS: 0,
                **{_client_side(node): state.nodes[node].client_port for node in self.names},
                **{node: state.nodes[node].peer_port for node in self._gates},
            },
            "gates": list(self._gates.items()),
        }
        command = [sys.executable, "-m", "raftkv.lab.cluster.proxy"]
        self._proxy = subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        assert self._proxy.stdin is not None
        assert self._proxy.stderr is not None
        with self._proxy.stdin as stdin:
            stdin.write(json.dumps(settings) + "\n")
        while PROXY_READY_TEXT not in (line := self._proxy.stderr.readline()):
            if not line:
                raise RuntimeError(f"the proxy ended with status {self._proxy.wait()}")


def _client_side(node: str) -> str:
    return f"{node}:clients"


def _agreed(answers: Mapping[str, probe.NodeAnswer | str]) -> tuple[str, int] | None:
    """Return the leader and its term if all nodes report the same ones and none lags behind."""
    found = [answer for answer in answers.values() if isinstance(answer, probe.NodeAnswer)]
    leader = probe.leader_of(answers)
    if len(found) < len(answers) or leader is None or len({(a.leader_id, a.term) for a in found}) != 1:
        return None
    if max(a.applied_index for a in found) - min(a.applied_index for a in found) > 500:
        return None
    return leader, found[0].term
