"""Injects faults into the leader and heals them.

In a local cluster, most faults come from outside the node. On other hosts, the node's drill service injects them. All
functions block, so the drill calls them in a thread.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from typing import ClassVar, Protocol

from raftkv.errors import RequestError, Unimplemented
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.access import call, reason
from raftkv.lab.cluster.links import partition_rules
from raftkv.lab.drill.options import FAULTS, DrillError
from raftkv.lab.drill.target import Target
from raftkv.lab.errors import LabError
from raftkv.pb import drill_pb2, paths, rpc_pb2
from raftkv.pb.drill_pb2 import Fault

SERVICE_FAULT_S = 20.0
"""Time after which a fault of the drill service ends by itself. It is longer than any round."""
HANG_S = 3.0
"""Duration of a hang. It is set in advance, because a hanging node handles no requests."""
TRANSFER_DEADLINE_S = 10.0


class Breaker(Protocol):
    """Injects faults into a cluster, and heals them."""

    def obstacle(self, fault: str) -> str | None:
        """Return why a fault is not possible on this cluster, or None if it is possible."""

    def make(self, fault: str, leader: str, number: int) -> str:
        """Inject a fault, and return its description when the fault is in effect. Raises LabError."""

    def restore(self) -> None:
        """Heal all faults. Raises LabError if a node does not recover."""


class DrillServices:
    """Client of the drill service, through which a node injects faults into itself."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._enabled: dict[str, bool] = {}

    def missing(self) -> list[str]:
        """Return the names of the nodes that were started without --enable-drills."""
        for name in self._target.names:
            if name not in self._enabled:
                self._enabled[name] = self._is_enabled(name)
        return [name for name in self._target.names if not self._enabled[name]]

    def obstacle(self) -> str | None:
        """Return why the drill service cannot be used, or None. Every node needs it, because any might become leader."""
        missing = self.missing()
        verb = "was" if len(missing) == 1 else "were"
        return f"{', '.join(missing)} {verb} not started with --enable-drills" if missing else None

    def make(self, leader: str, fault: Fault, duration_s: float) -> None:
        """Inject a fault into the leader. Raises DrillError if it rejects the request or does not respond."""
        request = drill_pb2.BreakRequest(fault=fault, duration_ms=round(duration_s * 1000))
        try:
            call(self._target.endpoints[leader], paths.BREAK, request, tls=self._target.tls)
        except RequestError as error:
            raise DrillError(f"{leader} {reason(error)} when asked for {Fault.Name(fault)}") from None

    def heal(self) -> None:
        """Heal the faults on all nodes that respond. On other nodes, a fault ends when its time limit expires."""
        for name, enabled in self._enabled.items():
            if enabled:
                try:
                    endpoint = self._target.endpoints[name]
                    call(endpoint, paths.HEAL, drill_pb2.HealRequest(), tls=self._target.tls)
                except RequestError:
                    continue  # If the node is dead or hangs, `target.wait_until_healthy` reports this later.

    def _is_enabled(self, name: str) -> bool:
        try:
            call(
                self._target.endpoints[name],
                paths.BREAK,
                drill_pb2.BreakRequest(fault=Fault.NONE),
                tls=self._target.tls,
            )
        except RequestError as error:
            if isinstance(error, Unimplemented):
                return False
            raise DrillError(f"{name} {reason(error)}") from None
        return True


def move_leader(target: Target, leader: str) -> str:
    """Transfer leadership to the next voter in alphabetical order, and return its name.

    Raises:
        DrillError: the leader rejected the transfer, or a node did not respond.
    """
    names = target.names
    after = names.index(leader) + 1
    to = leader
    try:
        for to in (*names[after:], *names[:after]):
            status = call(target.endpoints[to], paths.STATUS, rpc_pb2.StatusRequest(), tls=target.tls)
            if not status.isLearner:
                break
        call(
            target.endpoints[leader],
            paths.MOVE_LEADER,
            rpc_pb2.MoveLeaderRequest(targetID=status.header.member_id, temporary=True),
            tls=target.tls,
            timeout_s=TRANSFER_DEADLINE_S,
        )
    except RequestError as error:
        raise DrillError(f"{leader} {reason(error)} when asked to transfer leadership to {to}") from None
    return to


class RemoteBreaker:
    """Injects faults into a cluster on other hosts."""

    _SERVICE: ClassVar = {
        "crash": (Fault.CRASH, SERVICE_FAULT_S),
        "hang": (Fault.HANG, HANG_S),
        "partition": (Fault.CUT, SERVICE_FAULT_S),
        "disk-stall": (Fault.DISK_STALL, SERVICE_FAULT_S),
        "disk-full": (Fault.DISK_FULL, SERVICE_FAULT_S),
        "lose-disk": (Fault.LOSE_DISK, SERVICE_FAULT_S),
    }

    def __init__(self, target: Target) -> None:
        self._target = target
        self._services = DrillServices(target)

    def obstacle(self, fault: str) -> str | None:
        if fault == "transfer":
            return None
        if fault in ("stop", "restart-all"):
            return "only nodes of a local cluster can be stopped and started (--local)"
        return self._services.obstacle()

    def make(self, fault: str, leader: str, number: int) -> str:
        if fault == "transfer":
            return f"{leader} transferred leadership to {move_leader(self._target, leader)}"
        if fault == "partition-oneway":
            kind = Fault.MUTE if number % 2 == 0 else Fault.DEAF
            self._services.make(leader, kind, SERVICE_FAULT_S)
            return f"cut the messages {'from' if kind == Fault.MUTE else 'to'} {leader}"
        kind, duration_s = self._SERVICE[fault]
        self._services.make(leader, kind, duration_s)
        return f"{leader}: {FAULTS[fault]}"

    def restore(self) -> None:
        self._services.heal()


class LocalBreaker:
    """Injects faults into a local cluster, with signals, cut links and, for disk faults, the drill service."""

    def __init__(self, cluster: LocalCluster, target: Target) -> None:
        self._cluster = cluster
        self._target = target
        self._services = DrillServices(target)

    def obstacle(self, fault: str) -> str | None:
        if fault.startswith("partition") and self._cluster.state.proxy is None:
            return "the cluster was started without a proxy between its nodes"
        return self._services.obstacle() if fault.startswith("disk-") else None

    def make(self, fault: str, leader: str, number: int) -> str:
        made: dict[str, Callable[[], str]] = {
            "crash": lambda: self._crash(leader),
            "hang": lambda: self._hang(leader),
            "stop": lambda: self._stop(leader),
            "transfer": lambda: f"{leader} transferred leadership to {move_leader(self._target, leader)}",
            "partition": lambda: self._partition(leader),
            "partition-oneway": lambda: self._one_way(leader, number),
            "disk-stall": lambda: self._disk(leader, Fault.DISK_STALL, "its log's disk hangs"),
            "disk-full": lambda: self._disk(leader, Fault.DISK_FULL, "its log's disk is full"),
            "lose-disk": lambda: self._lose_disk(leader),
            "restart-all": self._kill_all,
        }
        return made[fault]()

    def restore(self) -> None:
        restore_local(self._cluster)
        self._services.heal()

    def _crash(self, leader: str) -> str:
        pid = self._cluster.pid(leader)
        self._cluster.kill(leader)
        return f"killed {leader} (SIGKILL to {pid})"

    def _lose_disk(self, leader: str) -> str:
        self._cluster.kill(leader)
        shutil.rmtree(self._cluster.data_path(leader))
        return f"killed {leader}, and deleted its data directory"

    def _hang(self, leader: str) -> str:
        self._cluster.pause(leader)
        return f"paused {leader} (SIGSTOP to {self._cluster.pid(leader)})"

    def _stop(self, leader: str) -> str:
        self._cluster.stop(leader)
        return f"stopped {leader} (SIGTERM)"

    def _partition(self, leader: str) -> str:
        others = [name for name in self._cluster.names if name != leader]
        self._cluster.set_rules(partition_rules([[leader], others]))
        return f"cut {leader} off from its peers"

    def _one_way(self, leader: str, number: int) -> str:
        others = [name for name in self._cluster.names if name != leader]
        if number % 2 == 0:
            self._cluster.cut_one_way([leader], others)
            return f"cut the messages from {leader}"
        self._cluster.cut_one_way(others, [leader])
        return f"cut the messages to {leader}"

    def _disk(self, leader: str, fault: Fault, words: str) -> str:
        self._services.make(leader, fault, SERVICE_FAULT_S)
        return f"{leader}: {words}"

    def _kill_all(self) -> str:
        self._cluster.kill(*self._cluster.names)
        return f"killed all of {', '.join(self._cluster.names)}"


def restore_local(cluster: LocalCluster) -> None:
    """Resume paused nodes, heal all links and start dead nodes. Raises LabError if a node does not recover."""
    paused = [name for name in cluster.names if cluster.process_state(name) == "paused"]
    if paused:
        cluster.resume(*paused)
    if cluster.rules():
        cluster.heal()
    dead = [name for name in cluster.names if cluster.pid(name) is None]
    if dead:
        try:
            cluster.start(dead)
        except LabError as error:
            raise DrillError(f"{', '.join(dead)} does not start again: {error}") from error
