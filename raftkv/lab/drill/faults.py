"""Injects faults into the leader or into all members of a zone, and heals them.

A *drill* is a failure test of a live cluster, and a *zone* is a failure domain. Half of two or four voters can continue
if they win the *tie-breaker*, a record outside the cluster. A *pair* is a cluster with two voters.

In a local cluster, most faults come from outside the node. On other hosts, the node's drill service injects them. All
functions block, so the drill calls them in a thread.
"""

from __future__ import annotations

import math
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import ClassVar, Protocol

from raftkv.errors import RequestError, Unimplemented
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.access import CALL_TIMEOUT_S, call, call_all, connections, reason
from raftkv.lab.drill.options import FAULTS, DrillError
from raftkv.lab.drill.target import POLL_S, Target
from raftkv.lab.errors import LabError
from raftkv.pb import drill_pb2, paths, rpc_pb2
from raftkv.pb.drill_pb2 import Fault

SERVICE_FAULT_S = 20.0
"""Time after which a fault of the drill service ends by itself. It is longer than any round."""
HANG_S = 3.0
HANG_MAX_S = 10.0
"""The duration of a hang is set in advance, because a hanging node handles no requests. Within these limits, it outlasts
the allowed outage by a second. After a longer one, systemd's watchdog could kill the node.
"""
TRANSFER_DEADLINE_S = 10.0
HEAD_START_S = 5.0
"""Maximum time for which a member of a local pair is paused, so that the other one gets to the tie-breaker first."""


class Breaker(Protocol):
    """Injects faults into a cluster, and heals them."""

    def obstacle(self, fault: str, names: Sequence[str]) -> str | None:
        """Return why a fault is not possible on one of these members, or None if it is possible."""

    def make(self, fault: str, leader: str, number: int) -> str:
        """Inject a fault, and return its description when the fault is in effect. Raises LabError."""

    def make_in_zone(self, fault: str, names: Sequence[str]) -> str:
        """Like `make`, but inject one of `ZONE_FAULTS` into all these members at once."""

    def lasts_s(self, fault: str) -> float:
        """Return the time after which a fault ends by itself, or infinity."""

    def restore(self) -> None:
        """Heal all faults. Raises LabError if a node does not recover."""


class DrillServices:
    """Client of the drill service, through which a node injects faults into itself."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._enabled: dict[str, bool] = {}

    def obstacle(self, names: Sequence[str]) -> str | None:
        """Return why the drill service of one of these nodes cannot be used, or None."""
        self._enabled |= {name: self._is_enabled(name) for name in names if name not in self._enabled}
        missing = [name for name in names if not self._enabled[name]]
        verb = "was" if len(missing) == 1 else "were"
        return f"{', '.join(missing)} {verb} not started with --enable-drills" if missing else None

    def make(self, names: Sequence[str], fault: Fault, duration_s: float) -> None:
        """Inject a fault into these nodes at once. Raises DrillError if one rejects the request or does not respond."""
        endpoints = {name: self._target.endpoints[name] for name in names}
        with connections(endpoints, tls=self._target.tls, timeout_s=CALL_TIMEOUT_S) as call_each:
            # The first request injects nothing. It opens the connections, and shows that all nodes still allow drills.
            for kind in (Fault.NONE, fault):
                answers = call_each(
                    paths.BREAK, drill_pb2.BreakRequest(fault=kind, duration_ms=round(duration_s * 1000))
                )
                if refusals := [f"{name} {why}" for name, why in answers.items() if isinstance(why, str)]:
                    raise DrillError(f"{'; '.join(refusals)} when asked for {Fault.Name(fault)}")

    def heal(self) -> None:
        """Heal the faults on all nodes that respond. On other nodes, a fault ends when its time limit expires."""
        endpoints = {name: self._target.endpoints[name] for name, is_enabled in self._enabled.items() if is_enabled}
        # If a node is dead or hangs, `target.wait_until_healthy` reports this later.
        call_all(endpoints, paths.HEAL, drill_pb2.HealRequest(), tls=self._target.tls, timeout_s=CALL_TIMEOUT_S)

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
        "crash": Fault.CRASH,
        "hang": Fault.HANG,
        "partition": Fault.CUT,
        "disk-stall": Fault.DISK_STALL,
        "disk-full": Fault.DISK_FULL,
        "lose-disk": Fault.LOSE_DISK,
    }

    def __init__(self, target: Target, *, max_outage_s: float = 0.0) -> None:
        self._hang_s = min(max(HANG_S, max_outage_s + 1), HANG_MAX_S)
        self._target = target
        self._services = DrillServices(target)

    def obstacle(self, fault: str, names: Sequence[str]) -> str | None:
        if fault == "transfer":
            return None
        if fault in ("stop", "restart-all"):
            return "only nodes of a local cluster can be stopped and started (--local)"
        return self._services.obstacle(names)

    def make(self, fault: str, leader: str, number: int) -> str:
        if fault == "transfer":
            return f"{leader} transferred leadership to {move_leader(self._target, leader)}"
        if fault == "partition-oneway":
            kind = Fault.MUTE if number % 2 == 0 else Fault.DEAF
            self._services.make([leader], kind, SERVICE_FAULT_S)
            return f"cut the messages {'from' if kind == Fault.MUTE else 'to'} {leader}"
        self._services.make([leader], self._SERVICE[fault], self.lasts_s(fault))
        return f"{leader}: {FAULTS[fault]}"

    def make_in_zone(self, fault: str, names: Sequence[str]) -> str:
        verb = {"crash": "killed", "hang": "paused", "partition": "cut off"}[fault]
        self._services.make(names, self._SERVICE[fault], self.lasts_s(fault))
        return f"{verb} {', '.join(names)}"

    def lasts_s(self, fault: str) -> float:
        return self._hang_s if fault == "hang" else SERVICE_FAULT_S

    def restore(self) -> None:
        self._services.heal()


class LocalBreaker:
    """Injects faults into a local cluster, with signals, cut links and, for disk faults, the drill service."""

    def __init__(self, cluster: LocalCluster, target: Target) -> None:
        self._cluster = cluster
        self._target = target
        self._services = DrillServices(target)

    def obstacle(self, fault: str, names: Sequence[str]) -> str | None:
        if fault.startswith("partition") and self._cluster.state.proxy is None:
            return "the cluster was started without a proxy between its nodes"
        return self._services.obstacle(names) if fault.startswith("disk-") else None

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

    def make_in_zone(self, fault: str, names: Sequence[str]) -> str:
        return {"crash": self._crash, "hang": self._hang, "partition": self._partition}[fault](*names)

    def lasts_s(self, fault: str) -> float:
        return SERVICE_FAULT_S if fault.startswith("disk-") else math.inf

    def restore(self) -> None:
        restore_local(self._cluster)
        self._services.heal()

    def _crash(self, *names: str) -> str:
        pids = self._pids(names)
        self._cluster.kill(*names)
        return f"killed {', '.join(names)} (SIGKILL to {pids})"

    def _lose_disk(self, leader: str) -> str:
        self._cluster.kill(leader)
        shutil.rmtree(self._cluster.data_path(leader))
        return f"killed {leader}, and deleted its data directory"

    def _hang(self, *names: str) -> str:
        self._cluster.pause(*names)
        return f"paused {', '.join(names)} (SIGSTOP to {self._pids(names)})"

    def _pids(self, names: Sequence[str]) -> str:
        return ", ".join(str(self._cluster.pid(name)) for name in names)

    def _stop(self, leader: str) -> str:
        self._cluster.stop(leader)
        return f"stopped {leader} (SIGTERM)"

    def _partition(self, *names: str) -> str:
        # Each is alone. Together, they could win the tie-breaker, and the round would test the loss of the other zone.
        with self._paused_if_two_voters(names):
            self._cluster.partition([[name] for name in names])
        return f"cut {', '.join(names)} off from {'its' if len(names) == 1 else 'their'} peers"

    def _one_way(self, leader: str, number: int) -> str:
        others = [name for name in self._cluster.names if name != leader]
        with self._paused_if_two_voters([leader]):
            if number % 2 == 0:
                self._cluster.cut_one_way([leader], others)
                return f"cut the messages from {leader}"
            self._cluster.cut_one_way(others, [leader])
            return f"cut the messages to {leader}"

    @contextmanager
    def _paused_if_two_voters(self, names: Sequence[str]) -> Iterator[None]:
        """Pause these nodes until the other voter of a pair has taken over. The proxy cannot cut off the tie-breaker."""
        if self._target.voters != 2:
            yield
            return
        term = max((status.raftTerm for status in self._statuses_except(names)), default=0)
        self._cluster.pause(*names)
        yield  # After an exception, `restore` resumes them.
        end = time.monotonic() + HEAD_START_S
        while time.monotonic() < end:
            statuses = self._statuses_except(names)
            if any(one.leader == one.header.member_id and one.raftTerm > term for one in statuses):
                break
            time.sleep(POLL_S)
        self._cluster.resume(*names)

    def _statuses_except(self, names: Sequence[str]) -> list[rpc_pb2.StatusResponse]:
        others = {name: endpoint for name, endpoint in self._target.endpoints.items() if name not in names}
        answers = call_all(
            others, paths.STATUS, rpc_pb2.StatusRequest(), tls=self._target.tls, timeout_s=CALL_TIMEOUT_S
        )
        return [answer for answer in answers.values() if not isinstance(answer, str)]

    def _disk(self, leader: str, fault: Fault, words: str) -> str:
        self._services.make([leader], fault, SERVICE_FAULT_S)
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
