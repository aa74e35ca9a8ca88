"""The hosts of a run, their clients, and what an operator can do with them."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from unittest.mock import patch

from raftkv.config import ServerConfig
from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft import RoleName
from raftkv.state.auth import THE_NODE
from tests.sim.checkers import Violation
from tests.sim.infrastructure.checks import Checks, keys_in
from tests.sim.infrastructure.fakes import Records
from tests.sim.infrastructure.host import Disks, Host, Program
from tests.sim.infrastructure.network import Network

HEAL_S = 40.0
POLL_INTERVAL_S = 0.25


@dataclass(frozen=True)
class Layout:
    """A kind of cluster. The first `founders` members have `--initial-cluster`, and the others `--join`."""

    members: int
    founders: int
    voters: int | None = None
    has_tie_breaker: bool = False
    state: str = "new"


LAYOUTS = (
    Layout(3, 3),
    Layout(3, 3),
    Layout(2, 2, has_tie_breaker=True),
    Layout(2, 2, has_tie_breaker=True),
    Layout(2, 1, voters=2, has_tie_breaker=True),
    Layout(3, 1),
    Layout(4, 3, voters=3),
    Layout(4, 1, voters=3),
)
DEFAULT_STATE = ServerConfig().initial_cluster_state
AUTO_LAYOUTS = (
    *[Layout(3, 3, state=DEFAULT_STATE)] * 6,
    *[Layout(2, 2, has_tie_breaker=True, state=DEFAULT_STATE)] * 2,
    Layout(4, 3, voters=3, state=DEFAULT_STATE),
    Layout(5, 5, state=DEFAULT_STATE),
)
GROWN_LAYOUTS = (
    Layout(3, 2, state=DEFAULT_STATE),
    Layout(4, 3, state=DEFAULT_STATE),
    Layout(5, 3, state=DEFAULT_STATE),
)


class Cluster:
    def __init__(self, layout: Layout, network: Network, directory: Path, say: Callable[[str], None]) -> None:
        self.layout = layout
        self.network = network
        self.rng = network.world.rng
        self.say = say
        self.disks = Disks(directory)
        self.records: Records = {}
        self.checks = Checks(self.programs, self.disks, network.time)
        self.is_writing = True
        self.clones: list[Host] = []
        self.removed: list[Host] = []
        self.staging: Cluster | None = None
        self._keys = (b"key %d" % number for number in itertools.count())
        self._writes: set[asyncio.Task[None]] = set()
        names = [f"n{number}" for number in range(1, layout.members + 1)]
        founders = {name: (f"http://{name}:2380",) for name in names[: layout.founders]}
        common = ServerConfig(
            initial_cluster_token=f"token {self.rng.getrandbits(32)}",  # It decides which member connects to which.
            initial_cluster_state=layout.state,
            insecure=True,  # The simulated network has no TLS.
            heartbeat_interval_ms=200,
            election_timeout_ms=1000,
            voters=layout.voters,
            replace_after_s=self.rng.choice((3.0, 300.0)) if layout.voters else None,
            tie_breaker="file:///records" if layout.has_tie_breaker else "",
            log_bytes_retained=self.rng.choice((400, 1 << 20)),
        )
        self.hosts = []
        for name in names:
            join = "" if name in founders else ",".join(f"http://{other}:2379" for other in names if other != name)
            listed = founders if len(founders) > 1 and not join else {}
            config = replace(_at(name, common), name=name, initial_cluster=listed)
            self.hosts.append(Host(config, join, network, self.disks, self.checks, say))

    def programs(self) -> list[Program]:
        return [host.program for host in (*self.hosts, *self.clones, *self.removed) if host.program is not None]

    def clone(self, host: Host) -> Host:
        """Start a copy of a host at another address."""
        config = replace(_at(f"clone{len(self.clones)}", host.config), initial_cluster={})
        clone = Host(config, "", self.network, self.disks, self.checks, self.say)
        clone.disk = self.disks.copy(host.disk)
        self.clones.append(clone)
        clone.start()
        return clone

    def add_host(self, joins: Host) -> Host:
        """Start a new host with an empty disk, which joins the cluster of another one."""
        name = f"n{len(self.hosts) + len(self.removed) + 1}"
        config = replace(_at(name, joins.config), name=name)
        added = Host(config, "", self.network, self.disks, self.checks, self.say)
        self.hosts.append(added)
        added.join_instead(joins)
        added.start()
        return added

    def add_staging(self, *, is_copy: bool, forced: Host | None = None) -> Cluster:
        """Start a second installation with the same flags, and with empty disks or copies of all disks and records.

        With `forced`, only that host is copied. It starts with `--force-new-cluster`, and the others join it.
        """
        staging = self.staging = Cluster(self.layout, self.network, Path(), self.say)
        staging.disks, staging._keys = self.disks, self._keys
        staging.checks = Checks(staging.programs, self.disks, self.network.time)
        self.checks.staging_programs = staging.programs
        staging.hosts = [
            Host(one.config, one.join, self.network, self.disks, staging.checks, self.say) for one in self.hosts
        ]
        if is_copy:
            self.records.update({(".staging", *name[1:]): record for name, record in self.records.items()})
        for host, model in zip(staging.hosts, self.hosts, strict=True):
            host.address += ".staging"
            if forced is None or forced is model:
                host.disk = self.disks.copy(model.disk) if is_copy else host.disk
            else:
                host.join_instead(forced)
            host.start(force_new_cluster=forced is model)
        return staging

    def cut(self, *hosts: Host) -> None:
        """Cut these hosts off, and connect all others."""
        if hosts or self.network.cut:
            self.checks.connected_since = math.inf if hosts else self.network.time()
        self.network.cut = {host.address for host in hosts}

    @contextmanager
    def apart(self, *hosts: Host) -> Iterator[None]:
        """Cut the links between these hosts and all others."""
        network, side = self.network, {host.address for host in hosts}
        self.checks.connected_since = math.inf
        with patch.object(network, "is_cut", lambda *pair: len(side.intersection(pair)) == 1 and pair[0] != pair[1]):
            yield
        self.checks.connected_since = network.time()

    # Clients

    async def keep_writing(self) -> None:
        while True:
            await asyncio.sleep(self.network.world.rng.uniform(0.05, 1.0))
            up = [program for program in self.programs() if program.node is not None]
            if up and self.is_writing:
                program = self.network.world.rng.choice(up)
                task = program.run(self.network.create_task, self.write(program))
                self._writes.add(task)
                task.add_done_callback(self._writes.discard)

    async def write(self, program: Program) -> bool:
        """Put a new key, and read all keys. Returns whether both succeeded."""
        node, key, checks = program.node, next(self._keys), self.checks
        began, earlier = self.network.time(), set(checks.acknowledged)
        batch = store_pb2.BatchRequest(commands=[store_pb2.Command(put=rpc_pb2.PutRequest(key=key))])
        if node is None:
            return False
        try:
            (answer,) = await node.submit(batch.SerializeToString(), 1, caller=THE_NODE, timeout_s=1.0)
            if program.is_dead or isinstance(answer, RequestError):
                return False
            checks.acknowledged.add(key)
            found = await node.read(keys_in, timeout_s=1.0)
        except RequestError:
            return False
        if not program.is_dead:
            checks.wrote(program, key, began, earlier, found)
        return True

    # Health

    def leader(self) -> Host | None:
        return next((host for host in self.hosts if host.node and host.node.raft.role is RoleName.LEADER), None)

    def is_whole(self) -> bool:
        """Whether all hosts are members that follow one leader, and as many vote as should."""
        leader, nodes = self.leader(), [host.node for host in self.hosts]
        if leader is None or not all(nodes):
            return False
        raft, layout = leader.node.raft, self.layout
        return (
            all((node.raft.leader, node.raft.term) == (raft.node_id, raft.term) for node in nodes)
            and all(node.raft.applied_index >= raft.membership_index for node in nodes)
            and all(member.clientURLs for node in nodes for member in node.members)
            and {node.raft.node_id for node in nodes} == set(raft.membership.members)
            and len(raft.membership.voters) == (layout.voters or layout.members)
            and not raft.membership.is_joint
            and (not layout.has_tie_breaker or self.checks.may_lose or all(node.tie_breaker.content for node in nodes))
        )

    def knows_its_size(self) -> bool:
        leader = self.leader()
        machine = leader and leader.program.machine
        return machine is not None and machine.records.settings.voters == (self.layout.voters or 0)

    async def heals_within(self, seconds: float) -> bool:
        """Wait until the cluster is whole, and every member serves."""
        end = self.network.time() + seconds
        while self.network.time() < end:
            if self.is_whole():
                programs = [host.program for host in (*self.hosts, *self.clones) if host.node]
                writes = [one.run(self.network.create_task, self.write(one)) for one in programs]
                if all(await asyncio.gather(*writes)) and self.is_whole():
                    return True
            await asyncio.sleep(POLL_INTERVAL_S)
        return False

    async def heal(self, after: str) -> None:
        if not await self.heals_within(HEAL_S):
            raise Violation("the cluster heals", f"not after {after}")


def _at(address: str, config: ServerConfig) -> ServerConfig:
    return replace(
        config,
        listen_client_urls=(f"http://{address}:2379",),
        listen_peer_urls=(f"http://{address}:2380",),
    )
