"""LocalCluster: real nodes on loopback, one process each, with their state in a directory.

    .raftkv/local/
    ├─ cluster.json         processes and ports of the cluster (state.py)
    ├─ cluster.lock         locked during changes
    ├─ n1.raftkv/, n1.log   data and log of node n1; the same for each other node
    ├─ proxy.log            log of the proxy between the nodes, if there is one
    ├─ certificates/        only with TLS
    └─ tie-breaker/         only with a tie-breaker: the record that lets half of the voters continue

Any process can use the cluster, because every operation locks the cluster and reads its state file. A LocalCluster
object keeps in memory only what belongs to its own process: reserved ports (``ports.py``), child processes, and the
*reaper* of a temporary cluster, a process that cleans up if this one dies.

The methods of a LocalCluster block, so an asyncio program must call them in a thread.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, Signals
from typing import Self

from raftkv.lab.cluster import probe
from raftkv.lab.cluster import state as state_file
from raftkv.lab.cluster.access import TIMEOUT_S, CertificateFiles
from raftkv.lab.cluster.links import OPEN, Mode, ProxyControl, Rule, Rules, one_way_rules, parse_groups, partition_rules
from raftkv.lab.cluster.nodes import Launcher
from raftkv.lab.cluster.ports import is_taken
from raftkv.lab.cluster.reaper import CleanupProcess, start_reaper
from raftkv.lab.cluster.state import TOKEN_VARIABLE, ClusterState, NodeState, planned
from raftkv.lab.cluster.zone_layout import nodes_in
from raftkv.lab.errors import LabError
from raftkv.net.client_tls import ClientTls
from raftkv.system import logs
from raftkv.system.process import ProcessState, end_all, exit_status, processes_with, wait_until

SERVE: tuple[str, ...] = (sys.executable, "-m", "raftkv", "serve")
NODES_MAX = 9
TIE_BREAKER = "tie-breaker"
READY_DEADLINE_S = 120.0
"""A node usually starts in one or two seconds, but can take a minute on an overloaded host."""
LEADER_DEADLINE_S = 30.0
_RAISE_S = 10.0
"""A cluster that cannot raise its cluster version, as with a full disk, counts as started after this time."""
_STOP_GRACE_S = 30.0
_SIGNAL_DEADLINE_S = 10.0
"""Maximum time, in seconds, until a signal such as SIGSTOP has taken effect."""
_POLL_S = 0.02
_REPORT_POLL_S = 0.2


@dataclass(frozen=True, kw_only=True)
class NodeStatus:
    """The state of a node's process, and what the node reports about itself.

    Attributes:
        state: state of the process, as ``LocalCluster.process_state`` returns it.
        answer: status that the node reports, or the reason why it does not respond.
    """

    name: str
    state: str
    pid: int | None
    endpoint: str
    answer: probe.NodeAnswer | str
    zone: str = ""


class LocalCluster:
    """A cluster of processes on this host. ``create`` and ``temporary`` make one, and ``load`` opens an existing one.

    Methods raise LabError for an unknown node name, and for a change of links in a cluster without a proxy.
    """

    def __init__(self, directory: Path, launcher: Launcher, reaper: CleanupProcess | None = None) -> None:
        self.directory = directory
        self._launcher = launcher
        self._reaper = reaper

    @classmethod
    def create(
        cls,
        directory: Path,
        *,
        nodes: int = 3,
        zones: Sequence[str] = (),
        proxy: bool = True,
        gateway: bool = False,
        tls: bool = False,
        secret: bool = False,
        tie_breaker: str | None = None,
        command: Sequence[str] = SERVE,
        flags: Sequence[str] = (),
        with_reaper: bool = False,
        remove: bool = False,
    ) -> LocalCluster:
        """Choose the ports of a new cluster, and save its state. No process is started.

        Args:
            directory: the cluster's directory, which is created if needed.
            nodes: number of nodes, from 1 to ``NODES_MAX``.
            zones: failure domains, assigned to the nodes round-robin. A name can be repeated; an empty one means none.
            proxy: put a proxy between the nodes, so that links can be cut. The server must support ``--peer-dial``.
            gateway: serve JSON, health checks and metrics on a separate port of each node.
            tls: serve clients with TLS, and create the certificates for nodes and clients. Clients must use a
                certificate.
            secret: derive all certificates from a shared secret instead. That for clients then logs in as root.
            tie_breaker: address of the tie-breaker record, which lets half of the nodes continue; empty: use a
                subdirectory of the cluster's directory; None: use no tie-breaker.
            command: command that starts a server, to which etcd's flags are added.
            flags: additional flags for every node.
            with_reaper: whether to end all processes of the cluster when this process ends.
            remove: whether the reaper also deletes the cluster's directory.

        Raises:
            LabError: the number of nodes is out of range, the directory already contains a cluster, or no ports are
                free.
        """
        if not 1 <= nodes <= NODES_MAX:
            raise LabError(f"a local cluster has 1 to {NODES_MAX} nodes, not {nodes}")
        directory = directory.absolute()
        state_file.make_directory(directory)
        if tie_breaker is not None:
            flags = (*flags, "--tie-breaker", tie_breaker or f"file://{directory / TIE_BREAKER}")
        state, holders = planned(
            nodes, zones=zones, proxy=proxy, gateway=gateway, tls=tls or secret, command=command, flags=flags
        )
        with state_file.locked(directory):
            if state_file.exists(directory):
                raise LabError(f"a cluster already exists in {directory}")
            launcher = Launcher(directory, holders)
            if secret:
                launcher.certificates.make_secret()
            elif tls:
                launcher.certificates.make()
            if tie_breaker == "":
                (directory / TIE_BREAKER).mkdir(exist_ok=True)
            state_file.save(directory, state)
        reaper = start_reaper(directory, state.token, remove=remove) if with_reaper else None
        return cls(directory, launcher, reaper)

    @classmethod
    def temporary(
        cls,
        *,
        nodes: int = 3,
        zones: Sequence[str] = (),
        proxy: bool = True,
        gateway: bool = False,
        tls: bool = False,
        secret: bool = False,
        tie_breaker: str | None = None,
        command: Sequence[str] = SERVE,
        flags: Sequence[str] = (),
        parent: Path | None = None,
    ) -> LocalCluster:
        """Create a cluster in a new subdirectory of ``parent``. Leaving its ``with`` block ends the processes and
        deletes that subdirectory.
        """
        directory = Path(tempfile.mkdtemp(prefix="raftkv-lab-", dir=parent))
        try:
            return cls.create(
                directory,
                nodes=nodes,
                zones=zones,
                proxy=proxy,
                gateway=gateway,
                tls=tls,
                secret=secret,
                tie_breaker=tie_breaker,
                command=command,
                flags=flags,
                with_reaper=True,
                remove=True,
            )
        except BaseException:
            shutil.rmtree(directory)
            raise

    @classmethod
    def load(cls, directory: Path) -> LocalCluster:
        """Open the cluster in ``directory``. Raises LabError if there is none."""
        directory = directory.absolute()
        state_file.load(directory)
        return cls(directory, Launcher(directory, []))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.down()

    # State

    @property
    def state(self) -> ClusterState:
        """The contents of the cluster's state file."""
        return state_file.load(self.directory)

    @property
    def names(self) -> list[str]:
        return list(self.state.nodes)

    @property
    def endpoints(self) -> dict[str, str]:
        """The address at which each node serves clients, as ``host:port`` or ``https://host:port``."""
        return {name: node.endpoint for name, node in self.state.nodes.items()}

    @property
    def certificates(self) -> CertificateFiles | None:
        """The certificate files of this cluster, or None if the cluster does not use TLS."""
        return self._launcher.certificates if any(node.tls for node in self.state.nodes.values()) else None

    @property
    def tls(self) -> ClientTls | None:
        """TLS settings for clients of this cluster."""
        certificates = self.certificates
        return None if certificates is None else certificates.for_clients()

    @property
    def zones(self) -> dict[str, str]:
        """The zone of each node; empty for a node without one."""
        return {name: node.zone for name, node in self.state.nodes.items()}

    def in_zone(self, zone: str) -> list[str]:
        """Return the names of a zone's nodes. Raises LabError for an unknown zone."""
        return nodes_in(zone, self.zones)

    def endpoint(self, name: str) -> str:
        return self._node(self.state, name).endpoint

    def http_url(self, name: str) -> str:
        """Return the URL of a node's port for JSON, health checks and metrics. Raises LabError if it has none."""
        url = self._node(self.state, name).http_url
        if url is None:
            raise LabError("this cluster has no gateway port; create it with --gateway")
        return url

    def peer_url(self, name: str) -> str:
        return self._node(self.state, name).peer_url

    def data_path(self, name: str) -> Path:
        return self._launcher.data_path(name)

    def log_path(self, name: str) -> Path:
        return self._launcher.log_path(name)

    def log_tail(self, name: str, lines: int = 20) -> list[str]:
        """Return the last lines of a node's log."""
        self._node(self.state, name)
        return logs.tail(self.log_path(name), lines)

    def process_state(self, name: str) -> str:
        """Return "running", "paused", "stopped", "killed", "not started", or "crashed" if the process ended without
        `stop` or `kill`.
        """
        node = self._node(self.state, name)
        self._reap(node)
        if node.process is None:
            return "not started"
        state = node.process.state
        return (node.ended or "crashed") if state is ProcessState.DEAD else state.value

    def pid(self, name: str) -> int | None:
        """Return the PID of a node's process, or None if the process is not running."""
        node = self._node(self.state, name)
        return node.process.pid if node.process is not None and node.alive else None

    def status(self, *, deadline_s: float = 1.0) -> list[NodeStatus]:
        """Return the state of every node's process, and the status that each node reports."""
        state = self.state
        running = {name: node.endpoint for name, node in state.nodes.items() if node.alive}
        answers = probe.statuses(running, tls=self.tls, deadline_s=deadline_s)
        return [
            NodeStatus(
                name=name,
                state=self.process_state(name),
                pid=self.pid(name),
                endpoint=node.endpoint,
                answer=answers.get(name, "no process"),
                zone=node.zone,
            )
            for name, node in state.nodes.items()
        ]

    def leader(self, *, deadline_s: float = 0.5) -> str | None:
        """Return the name of the node that reports to be the leader, or None if there is none."""
        alive = {name: node.endpoint for name, node in self.state.nodes.items() if node.alive}
        return probe.leader_of(probe.statuses(alive, tls=self.tls, deadline_s=deadline_s))

    def voters(self) -> list[str]:
        """Return the nodes that respond, and report to be voters."""
        answers = {node.name: node.answer for node in self.status(deadline_s=TIMEOUT_S)}
        return [name for name, one in answers.items() if isinstance(one, probe.NodeAnswer) and not one.is_learner]

    def wait_for_leader(self, *, other_than: str | None = None, deadline_s: float = LEADER_DEADLINE_S) -> str:
        """Wait for a leader, and return its name. Raises LabError at the deadline."""
        end = time.monotonic() + deadline_s
        while time.monotonic() < end:
            leader = self.leader()
            if leader is not None and leader != other_than:
                return leader
            time.sleep(_POLL_S)
        raise LabError(f"no leader was elected within {deadline_s:g} s")

    # Nodes

    def up(self) -> str:
        """Start all nodes, and return the leader's name once all nodes know the client URLs of all members.

        A new cluster has then also raised its cluster version, which enables all features. With zones and
        ``--voters``, it has chosen its voters.

        Raises:
            LabError: a node does not start, or the leader or the URLs are not known in time.
        """
        self.start()
        leader = self.wait_for_leader(deadline_s=READY_DEADLINE_S)
        endpoints, tls = self.endpoints, self.tls
        if not wait_until(lambda: not probe.unannounced(endpoints, tls=tls), READY_DEADLINE_S):
            raise LabError(f"{', '.join(probe.unannounced(endpoints, tls=tls))} lacks the client URLs of some members")
        wait_until(lambda: not probe.is_raising_version(endpoints, tls=tls, deadline_s=_RAISE_S), _RAISE_S)
        self._wait_for_first_voters()
        return leader

    def _wait_for_first_voters(self) -> None:
        """All nodes of a new cluster begin as voters. The leader then demotes the surplus ones, by their zones."""
        state, endpoints, tls = self.state, self.endpoints, self.tls
        is_new = all(node.starts == 1 for node in state.nodes.values())
        if not (is_new and any(self.zones.values()) and int(state.flag("--voters") or 0)):
            return
        end = time.monotonic() + READY_DEADLINE_S
        while not probe.has_chosen_voters(endpoints, tls=tls):
            if time.monotonic() > end:
                raise LabError(f"the cluster has not chosen its voters within {READY_DEADLINE_S:g} s")
            time.sleep(_REPORT_POLL_S)

    def start(
        self, names: Sequence[str] | None = None, *, wait: bool = True, deadline_s: float = READY_DEADLINE_S
    ) -> None:
        """Start the proxy, if there is one, and the given nodes (by default all), unless they are running.

        Raises:
            LabError: a port is in use, a process cannot be started, or ``wait`` is set and a node is not ready in time.
        """
        with self._edit() as state:
            nodes = [self._node(state, name) for name in (names if names is not None else state.nodes)]
            for node in nodes:
                self._reap(node)
            absent = [node for node in nodes if not node.alive]
            self._launcher.hold(state)  # Reserves the ports.
            self._launcher.start_proxy(state)
            for node in absent:
                for port in node.ports:
                    if is_taken(port):
                        raise LabError(f"{node.name} cannot start: port {port} is in use by another process")
                self._launcher.start_node(state, node)
        if wait:
            self.wait_ready([node.name for node in nodes], deadline_s=deadline_s)

    def wait_ready(self, names: Sequence[str] | None = None, *, deadline_s: float = READY_DEADLINE_S) -> None:
        """Wait until the given nodes (by default all) serve clients.

        Raises:
            LabError: a node has ended, or is not ready in time. The message has the last lines of its log.
        """
        state = self.state
        nodes = [self._node(state, name) for name in (names if names is not None else state.nodes)]
        self._launcher.wait_ready(nodes, deadline_s=deadline_s)

    def stop(self, *names: str) -> None:
        """Send SIGTERM, and wait until the nodes have ended.

        Raises:
            LabError: a node did not end in time, and was killed with SIGKILL.
        """
        with self._edit() as state:
            nodes = [self._node(state, name) for name in names]
            processes = [node.process for node in nodes if node.process is not None]
            stubborn = end_all(processes, grace_s=_STOP_GRACE_S)
            for node in nodes:
                self._reap(node)
                node.ended = "stopped"
        if stubborn:
            raise LabError(f"{len(stubborn)} of {', '.join(names)} did not stop within {_STOP_GRACE_S:g} s: killed")

    def kill(self, *names: str) -> None:
        """Send SIGKILL, and wait until the nodes have ended. Raises LabError if one is not running."""
        with self._edit() as state:
            nodes = [self._running(state, name) for name in names]
            for node in nodes:
                if node.process is not None:
                    node.process.send(SIGKILL)
                node.ended = "killed"
            if not wait_until(lambda: not any(node.alive for node in nodes), _SIGNAL_DEADLINE_S):
                raise LabError(
                    f"{', '.join(names)} still running {_SIGNAL_DEADLINE_S:g} s after SIGKILL: blocked in the kernel?"
                )
            for node in nodes:
                self._reap(node)

    def pause(self, *names: str) -> None:
        """Send SIGSTOP, which leaves connections open but silent. Raises LabError if a node is not running."""
        self._signal(names, SIGSTOP, ProcessState.PAUSED)

    def resume(self, *names: str) -> None:
        """Send SIGCONT. Raises LabError if a node is not running."""
        self._signal(names, SIGCONT, ProcessState.RUNNING)

    def make_empty(self, name: str) -> None:
        """End a node whose member was removed, and delete its data. At its next start, it joins as a new member."""
        with self._edit() as state:
            node = self._node(state, name)
            if node.process is not None:
                end_all([node.process], grace_s=0)
            self._reap(node)
            node.ended = "stopped"
            node.joined = True
            shutil.rmtree(self.data_path(name), ignore_errors=True)

    def restart(self, *names: str, deadline_s: float = READY_DEADLINE_S) -> None:
        """Restart nodes one by one with their data. Raises LabError if one does not stop or start."""
        for name in names:
            if self._node(self.state, name).alive:
                self.stop(name)
            self.start([name], deadline_s=deadline_s)

    def use_command(self, name: str, command: Sequence[str]) -> list[str]:
        """Set the server command for the node's next starts, and return the previous one."""
        with self._edit() as state:
            node = self._node(state, name)
            former = node.command or state.command
            node.command = list(command)
            return former

    # Links between nodes

    def partition(self, groups: str | Sequence[Sequence[str]], *, mode: Mode = Mode.CUT) -> list[list[str]]:
        """Replace all rules by cuts between groups of nodes, such as ``n1|n2,n3``, and return the groups.

        Nodes that are not listed form one more group.
        """
        text = groups if isinstance(groups, str) else "|".join(",".join(group) for group in groups)
        parsed = parse_groups(text, self.names)
        self.set_rules(partition_rules(parsed, mode=mode))
        return parsed

    def cut_one_way(self, sources: Sequence[str], targets: Sequence[str]) -> None:
        """Hold back the data from the sources to the targets, but not the reverse. Replaces all previous rules."""
        self.set_rules(one_way_rules(sources, targets))

    def delay(self, seconds: float) -> None:
        """Delay all data between nodes. Replaces all previous rules."""
        self.set_rules({pair: Rule(delay_s=seconds) for pair in permutations(self.names, 2)})

    def heal(self) -> None:
        """Open all links."""
        self.set_rules({})

    def set_rules(self, rules: Rules) -> None:
        """Replace the rules of all links between nodes."""
        self._control().set_rules(rules)

    def rules(self) -> Mapping[tuple[str, str], Rule]:
        """Return the current rules of all links that are not open."""
        proxy = self.state.proxy
        if proxy is None or proxy.process is None or not proxy.process.alive:
            return {}
        return {pair: rule for pair, rule in self._control().rules().items() if rule != OPEN}

    # Ending the cluster

    def down(self, *, keep_data: bool = False) -> None:
        """End all processes, and delete data, logs and state unless ``keep_data``. A second call has no effect."""
        if state_file.exists(self.directory):
            with self._edit() as state:
                end_all(state.processes, grace_s=_STOP_GRACE_S if keep_data else 0)
                end_all(processes_with(TOKEN_VARIABLE, state.token), grace_s=0)
                for process in state.processes:
                    exit_status(process.pid)
                for node in state.nodes.values():
                    node.ended = node.ended or "stopped"
            if not keep_data:
                self._remove_files(state)
        self._launcher.release()
        if self._reaper is not None:
            self._reaper.dismiss()
            self._reaper = None

    def _remove_files(self, state: ClusterState) -> None:
        """Delete the files of the cluster. Also delete the cluster's directory, if it contains no other files."""
        (self.directory / state_file.STATE_FILE).unlink(missing_ok=True)
        for name in state.nodes:
            shutil.rmtree(self.data_path(name), ignore_errors=True)
        for name in state_file.OWN_DIRECTORIES:
            shutil.rmtree(self.directory / name, ignore_errors=True)
        for path in [*map(self.log_path, [*state.nodes, "proxy"]), self.directory / state_file.LOCK_FILE]:
            path.unlink(missing_ok=True)
        if not any(self.directory.iterdir()):
            self.directory.rmdir()

    # Helpers

    @contextmanager
    def _edit(self) -> Iterator[ClusterState]:
        """Lock the cluster and yield its state. Changes are saved even after an exception, because the caller might
        already have started processes.
        """
        with state_file.locked(self.directory):
            state = state_file.load(self.directory)
            try:
                yield state
            finally:
                state_file.save(self.directory, state)

    def _node(self, state: ClusterState, name: str) -> NodeState:
        if name not in state.nodes:
            raise LabError(f"no node {name!r} in this cluster; it has {', '.join(state.nodes)}")
        return state.nodes[name]

    def _running(self, state: ClusterState, name: str) -> NodeState:
        node = self._node(state, name)
        if not node.alive:
            raise LabError(f"{name} is not running ({self.process_state(name)})")
        return node

    def _signal(self, names: Sequence[str], number: Signals, wanted: ProcessState) -> None:
        state = self.state
        processes = {name: process for name in names if (process := self._running(state, name).process)}
        for process in processes.values():
            process.send(number)
        for name, process in processes.items():
            if not wait_until(lambda p=process: p.state is wanted, _SIGNAL_DEADLINE_S):  # type: ignore[misc]
                raise LabError(f"{name} is {process.state.value} and not {wanted.value} after signal {number}")

    def _control(self) -> ProxyControl:
        state = self.state
        if state.proxy is None:
            raise LabError(
                "this cluster has no proxy between its nodes, so links cannot be cut; create it with --proxy"
            )
        return ProxyControl(state.proxy.control_port, state.token)

    def _reap(self, node: NodeState) -> None:
        if node.process is not None and not node.alive:
            exit_status(node.process.pid)
