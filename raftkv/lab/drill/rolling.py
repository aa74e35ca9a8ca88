"""Restarts or upgrades the nodes of a local cluster one by one, while clients read and write.

An upgrade restarts each node with another server command. The leader comes last, so that leadership moves only once.
The next node is stopped only when the restarted node follows the leader, and has applied all entries that the others
had applied when it restarted. No request may fail, even with the default timeout of raftkv's client.

The `Canary` clients record their operations for the linearizability check. `DrillLock` excludes failure drills (`raftkv
drill`) meanwhile.
"""

from __future__ import annotations

import shlex
import shutil
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from raftkv import aio
from raftkv.client.synchronous import DEFAULT_TIMEOUT_S
from raftkv.lab.cluster import LocalCluster, probe
from raftkv.lab.cluster.access import client_of
from raftkv.lab.drill import measuring
from raftkv.lab.drill.canary import Canary
from raftkv.lab.drill.lock import DrillLock
from raftkv.lab.drill.options import DrillError
from raftkv.lab.drill.run import CHECK_LIMITS, HASH_DEADLINE_S, sweep
from raftkv.lab.drill.target import (
    Target,
    common_hash,
    discover,
    require_healthy,
    require_may_stop,
    wait_until_healthy,
)
from raftkv.lab.drill.uninterrupted import finish, in_thread
from raftkv.lab.drill.verdict import hashes_in_words
from raftkv.lab.drill.writer import Writer, background_load
from raftkv.lab.errors import LabError
from raftkv.lab.linearizability import check
from raftkv.system.process import wait_until

PREFIX = "rolling-restart/"
WARM_OPERATIONS = 50
WARM_DEADLINE_S = 15.0
BACK_DEADLINE_S = 60.0


@dataclass(kw_only=True)
class Rolling:
    """The result of a rolling restart or an upgrade.

    Attributes:
        nodes: for each node in order, the seconds from SIGTERM until it had caught up again.
        requests: number of recorded requests.
        load_requests: number of requests of the background load.
        failed: number of failed requests of each kind. The drill fails if there are any.
        write_outage_s, read_outage_s: longest time without a successful write or read, in seconds.
        lost: acknowledged writes that are missing.
        linearizable: result of the linearizability check.
        hashes: hash of each node's data at the end, or the reason why a node has no hash.
    """

    nodes: dict[str, float] = field(default_factory=dict)
    requests: int = 0
    load_requests: int = 0
    failed: Counter[str] = field(default_factory=Counter)
    write_outage_s: float = 0.0
    read_outage_s: float = 0.0
    lost: list[str] = field(default_factory=list)
    linearizable: str = ""
    hashes: Mapping[str, str] = field(default_factory=dict)

    @property
    def ok(self) -> bool:
        return not self.failed and not self.lost and self.linearizable == "linearizable" and self.has_same_data

    @property
    def has_same_data(self) -> bool:
        return len(set(self.hashes.values())) == 1


@dataclass(frozen=True, kw_only=True)
class Steps:
    """The steps of a rolling restart or an upgrade.

    Attributes:
        cluster: the local cluster, through which nodes are stopped and started.
        target: the same cluster, as described by its member list.
        command: new command that starts a server, or None to keep the current one.
        kill_leader: whether to kill the leader after half of the nodes were restarted. The killed node is restarted
            when the other nodes serve clients.
        tell: function that is called with a description of each step.
        names: names of the nodes to restart; empty: all nodes.
    """

    cluster: LocalCluster
    target: Target
    command: Sequence[str] | None
    kill_leader: bool
    tell: Callable[[str], None]
    names: Collection[str] = ()

    async def take(self, leader: str, canary: Canary) -> dict[str, float]:
        """Restart all nodes, the leader last. Returns the duration of each restart in seconds. Raises LabError."""
        took: dict[str, float] = {}
        remaining = [name for name in self.target.names if not self.names or name in self.names]
        while remaining:
            name = next((name for name in remaining if name != leader), leader)
            remaining.remove(name)
            doing = "restarting" if self.command is None else "replacing"
            self.tell(f"{doing} {name}{', the leader' if name == leader else ''}")
            began = time.monotonic()
            leader = await in_thread(self._restart if self.command is None else self._replace, name)
            took[name] = time.monotonic() - began
            canary.check()
            self.tell(f"{name} is back and caught up after {took[name]:.1f} s")
            if self.kill_leader and len(took) == len(self.target.names) // 2:
                leader = await self._lose(leader, canary)
        return took

    def _replace(self, name: str) -> str:
        """Restart a node with the new server command. If that fails, go back to the old command and raise LabError."""
        assert self.command is not None
        former = self.cluster.use_command(name, self.command)
        try:
            return self._restart(name)
        except LabError as error:
            self.cluster.use_command(name, former)
            self._restart(name)
            raise LabError(f"{error}\n{name} runs with its former command again: {shlex.join(former)}") from error

    def _restart(self, name: str) -> str:
        """Restart a node and wait until it has caught up. Returns the name of the current leader. Raises LabError."""
        require_may_stop(self.target, name, deadline_s=BACK_DEADLINE_S)
        self.cluster.stop(name)
        return self._start(name)

    def _start(self, name: str) -> str:
        self.cluster.start([name])
        others = {other: at for other, at in self.target.endpoints.items() if other != name}
        had = max(answer.applied_index for answer in self._answers(others))
        me = {name: self.target.endpoints[name]}
        if not wait_until(lambda: any(answer.applied_index >= had for answer in self._answers(me)), BACK_DEADLINE_S):
            raise LabError(f"{name} has not caught up within {BACK_DEADLINE_S:g} s")
        return wait_until_healthy(self.target, deadline_s=BACK_DEADLINE_S)

    def _answers(self, endpoints: dict[str, str]) -> list[probe.NodeAnswer]:
        found = probe.statuses(endpoints, tls=self.target.tls).values()
        return [answer for answer in found if isinstance(answer, probe.NodeAnswer)]

    async def _lose(self, leader: str, canary: Canary) -> str:
        """Kill the leader, restart it once the others serve clients, and return the name of the new leader."""
        self.tell(f"killing {leader}, the leader")
        await in_thread(self.cluster.kill, leader)
        goes_on = await _served(canary, BACK_DEADLINE_S)
        new = await in_thread(self._start, leader)
        if not goes_on:
            raise LabError(f"without {leader} the other nodes answered too few requests for {BACK_DEADLINE_S:g} s")
        self.tell(f"{leader} runs again with its command; {new} is the leader")
        return new


async def rolling_restart(cluster: LocalCluster, *, load: float, tell: Callable[[str], None]) -> Rolling:
    """Restart every node of a cluster, one by one.

    Args:
        cluster: three or more healthy nodes.
        load: writes per second in the background; 0 for none.
        tell: function that is called with a description of each step.

    Raises:
        LabError: the cluster is unhealthy or too small, a drill is running, or a node does not recover.
        RequestError: the cluster does not respond.
    """
    return await _under_load(cluster, None, load=load, kill_leader=False, tell=tell)


async def upgrade(
    cluster: LocalCluster,
    command: Sequence[str],
    *,
    load: float,
    kill_leader: bool = False,
    tell: Callable[[str], None],
    names: Collection[str] = (),
) -> Rolling:
    """Restart the nodes one by one with another server command, which they also use for later starts.

    Args:
        cluster: three or more healthy nodes.
        command: new command that starts a server, to which each node's current flags are added.
        load: writes per second in the background; 0 for none.
        kill_leader: whether to kill the leader after half of the nodes were restarted. The killed node is restarted
            when the other nodes serve clients.
        tell: function that is called with a description of each step.
        names: names of the nodes to restart; empty: all nodes.

    Raises:
        LabError: the new command does not exist, or the upgrade fails for a reason that ``rolling_restart`` lists. A
            node that does not start with the new command uses its previous command again. Nodes that were already
            upgraded keep the new command.
        RequestError: the cluster does not respond.
    """
    if not command or shutil.which(command[0]) is None:
        raise LabError(f"the new command {command[0] if command else ''!r} does not exist")
    for name in names:
        cluster.pid(name)  # Raises LabError if the cluster has no node with this name.
    return await _under_load(cluster, command, load=load, kill_leader=kill_leader, tell=tell, names=names)


async def _under_load(
    cluster: LocalCluster,
    command: Sequence[str] | None,
    *,
    load: float,
    kill_leader: bool,
    tell: Callable[[str], None],
    names: Collection[str] = (),
) -> Rolling:
    target = await in_thread(discover, list(cluster.endpoints.values()), cluster.tls)
    leader = await in_thread(require_healthy, target)
    endpoints = list(target.endpoints.values())
    async with (
        client_of(endpoints, target.tls) as client,
        client_of(endpoints, target.tls, timeout_s=DEFAULT_TIMEOUT_S) as load_client,
    ):
        if there := await client.count(prefix=PREFIX):
            raise DrillError(f"there are {there} keys under the prefix {PREFIX!r}: remove them first")
        lock = DrillLock(client)
        await lock.take()
        canary = Canary(endpoints, f"{PREFIX}canary/", tls=target.tls, timeout_s=DEFAULT_TIMEOUT_S)
        beside = background_load(load_client, f"{PREFIX}load/")
        steps = Steps(cluster=cluster, target=target, command=command, kill_leader=kill_leader, tell=tell, names=names)
        try:
            return await _take_and_judge(steps, leader, canary, beside, load)
        finally:
            await finish(_clean(client, lock, canary, beside))


async def _take_and_judge(steps: Steps, leader: str, canary: Canary, beside: Writer, load: float) -> Rolling:
    found = Rolling()
    canary.start()
    if load:
        beside.start(load)
    if not await _served(canary, WARM_DEADLINE_S):
        raise DrillError("the cluster answered too few requests before the first restart")
    began_at = time.monotonic()
    found.nodes = await steps.take(leader, canary)
    await beside.stop()
    await canary.stop()
    await canary.read_everything()
    operations = canary.operations
    end = max(operation.returned for operation in operations if not operation.unknown)
    found.requests, found.load_requests = len(operations), beside.acknowledged + beside.errors.total()
    found.failed = canary.errors + beside.errors
    found.write_outage_s = measuring.outage(operations, "put", since=began_at, until=end).seconds
    found.read_outage_s = measuring.outage(operations, "get", since=began_at, until=end).seconds
    found.lost = await canary.lost_writes()
    verdict = await in_thread(lambda: check(operations, limits=CHECK_LIMITS))
    found.linearizable = verdict.judgement.value
    hashes = await in_thread(lambda: common_hash(steps.target.endpoints, steps.target.tls, deadline_s=HASH_DEADLINE_S))
    found.hashes = hashes_in_words(hashes)
    return found


async def _served(canary: Canary, deadline_s: float) -> bool:
    """Wait for ``WARM_OPERATIONS`` more successful reads, and as many writes. Returns False at the deadline."""
    wanted = {op: canary.succeeded[op] + WARM_OPERATIONS for op in ("put", "get")}
    return await in_thread(
        wait_until, lambda: all(canary.succeeded[op] >= count for op, count in wanted.items()), deadline_s
    )


async def _clean(client: aio.AsyncClient, lock: DrillLock, canary: Canary, beside: Writer) -> None:
    await beside.stop()
    await canary.close()
    try:
        await sweep(client, PREFIX)
    finally:
        await lock.give_back()
