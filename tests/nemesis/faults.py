"""Faults for a cluster of three, and its repair.

A plan has a few faults, each of which lasts for a while. The next one is added to it, or follows after a repair. The
seed determines the faults and their durations, but not which node is the leader at that time. So a seed repeats a plan
and not a run.

Not covered: full disks and power cuts, which need separate disks (`tests/storage_faults`).
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import raftkv
from raftkv.errors import RequestError
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.links import Mode, Rule
from tests.nemesis.members import Slots
from tests.rigs.strace import HANG_S, SlowDisk, missing_for_tracing

HOLD_S = (0.2, 2.5)
OUTAGE_S = 4.0
"""Long enough that a TTL leaves its bounds if this time is not counted, or counted later."""
COMPACT_TIMEOUT_S = 2.0
MOVE_TIMEOUT_S = 2.0


@dataclass(frozen=True, kw_only=True)
class Step:
    """One fault of a plan. With ``alone`` everything is repaired before it."""

    fault: str
    hold_s: float
    alone: bool


def draw_plan(rng: random.Random, *, faults: list[str] | None = None, single: bool = False) -> list[Step]:
    """Draw one to three faults, or a single one."""
    names = faults or list(FAULTS)
    count = 1 if single else rng.choice([1, 1, 2, 2, 3])
    return [Step(fault=rng.choice(names), hold_s=rng.uniform(*HOLD_S), alone=rng.random() < 0.5) for _ in range(count)]


class Nemesis:
    """Injects faults into one cluster. Every fault returns what it did, or that nothing was left to break."""

    def __init__(self, cluster: LocalCluster, rng: random.Random) -> None:
        self.cluster = cluster
        self.rng = rng
        self.slots = Slots(cluster)
        self._slow_disks: dict[int, SlowDisk] = {}

    def do(self, fault: str) -> str:
        """Raises LabError."""
        return (FAULTS | ZONE_FAULTS)[fault](self)

    def restore(self) -> None:
        """Repair everything, and replace removed members."""
        self.repair()
        self.slots.make_whole()

    def repair(self) -> None:
        """Undo the faults in random order: resume, heal and start nodes. Raises LabError if a node does not come
        back.
        """
        self._release_disks()
        wake, dead = self._names_that_are("paused"), [name for name in self._dead() if name not in self.slots.away]
        steps: list[Callable[[], None]] = [
            lambda: self.cluster.resume(*wake) if wake else None,
            self.cluster.heal,
            lambda: self.cluster.start(dead, wait=False) if dead else None,
        ]
        self.rng.shuffle(steps)
        for step in steps:
            step()
        self.cluster.wait_ready([name for name in self.cluster.names if name not in self.slots.away])

    def release(self) -> None:
        """Stop what this process does to the nodes. The cluster may stay broken."""
        self._release_disks()

    def crashed(self) -> list[str]:
        """Nodes that have exited by themselves. Only a removed member may do that."""
        return [name for name in self._names_that_are("crashed") if name not in self.slots.away]

    # Processes

    def kill_one(self) -> str:
        return self._kill(self._some(1))

    def kill_leader(self) -> str:
        return self._kill([self._leader()])

    def kill_majority(self) -> str:
        return self._kill(self._some(2))

    def kill_all(self) -> str:
        return self._kill(self.cluster.names)

    def kill_and_start(self) -> str:
        """Kill a node and start it again before anything can notice."""
        name = self._leader() if self.rng.random() < 0.5 else self._some(1)[0]
        said = self._kill([name])
        self.cluster.start([name])
        return f"{said} and started it again"

    def pause_one(self) -> str:
        return self._pause(self._some(1))

    def pause_leader(self) -> str:
        return self._pause([self._leader()])

    def pause_majority(self) -> str:
        return self._pause(self._some(2))

    def stop_leader(self) -> str:
        leader = self._leader()
        if self.cluster.process_state(leader) != "running":
            return "no leader to stop"
        self.cluster.stop(leader)
        return f"stopped the leader {leader}"

    # Outages that TTLs must count

    def long_stop(self) -> str:
        self._serve(OUTAGE_S / 2)
        self.kill_all()
        threading.Event().wait(OUTAGE_S)
        self._serve(OUTAGE_S)
        return f"killed all for {OUTAGE_S:g} s, and later {self.move_leader()}"

    def long_hang(self) -> str:
        self._serve(OUTAGE_S / 2)
        leader = self._leader()
        said = self._pause(self._others(leader))
        threading.Event().wait(OUTAGE_S)
        self._kill([leader])
        self._serve(OUTAGE_S)
        return f"{said} for {OUTAGE_S:g} s, restarted {leader}, and later {self.move_leader()}"

    def _serve(self, for_s: float) -> None:
        self.restore()
        threading.Event().wait(for_s)

    # Links

    def cut_off_leader(self) -> str:
        return self._cut_off(self._leader(), Mode.CUT)

    def cut_off_one(self) -> str:
        return self._cut_off(self._some(1)[0], Mode.CUT)

    def reset_leader(self) -> str:
        return self._cut_off(self._leader(), Mode.RESET)

    def shatter(self) -> str:
        self.cluster.partition([[name] for name in self.cluster.names])
        return "cut every link"

    def leader_is_deaf(self) -> str:
        leader = self._leader()
        self.cluster.cut_one_way(self._others(leader), [leader])
        return f"the leader {leader} sends and does not hear"

    def leader_is_mute(self) -> str:
        leader = self._leader()
        self.cluster.cut_one_way([leader], self._others(leader))
        return f"the leader {leader} hears and cannot send"

    def one_way(self) -> str:
        source, target = self._some(2)
        self.cluster.cut_one_way([source], [target])
        return f"nothing gets from {source} to {target}"

    def bridge(self) -> str:
        left, right = self._some(2)
        self.cluster.set_rules({(left, right): Rule(mode=Mode.CUT), (right, left): Rule(mode=Mode.CUT)})
        return f"{left} and {right} see only the third"

    def delay(self) -> str:
        seconds = self.rng.choice([0.005, 0.03, 0.1])
        self.cluster.delay(seconds)
        return f"every byte comes {seconds * 1000:.0f} ms late"

    def flap(self) -> str:
        """Cut off and heal a node so often that failure detection gives no stable result."""
        name = self._leader()
        for _ in range(6):
            self._cut_off(name, self.rng.choice([Mode.CUT, Mode.RESET]))
            self.cluster.heal()
        return f"cut off {name} six times for a moment"

    # Zones

    def kill_zone(self) -> str:
        return self._kill(self._some_zone())

    def pause_zone(self) -> str:
        return self._pause(self._some_zone())

    def cut_off_zone(self) -> str:
        names = self._some_zone()
        self.cluster.partition([names])
        return f"cut off {', '.join(names)}"

    def long_zone_outage(self) -> str:
        """Kill a zone for long enough that spares of the others take its votes."""
        said = self.kill_zone()
        threading.Event().wait(2 * OUTAGE_S)
        return f"{said} for {2 * OUTAGE_S:g} s"

    def _some_zone(self) -> list[str]:
        name = self._leader() if self.rng.random() < 0.5 else self._some(1)[0]
        return self.cluster.in_zone(self.cluster.zones[name])

    # Disks

    def slow_disk(self) -> str:
        return self._slow_down(self.rng.choice([0.02, 0.1, 0.4]))

    def hung_disk(self) -> str:
        return self._slow_down(HANG_S)

    # Members and leadership

    def replace_one(self) -> str:
        return self.slots.replace(self._some(1)[0])

    def replace_leader(self) -> str:
        return self.slots.replace(self._leader())

    def learner(self) -> str:
        return self.slots.replace(self._some(1)[0], learner=True)

    def remove_one(self) -> str:
        return self.slots.remove(self._some(1)[0])

    def move_leader(self) -> str:
        """Transfer leadership to a random member, which may be dead."""
        leader = self._leader()
        successor = self.rng.choice(self._others(leader))
        try:
            with raftkv.connect(",".join(self.cluster.endpoints.values())) as kv:
                target = self.slots.id_of(successor)
                kv.move_leader(target, endpoint=self.cluster.endpoint(leader), timeout=MOVE_TIMEOUT_S)
        except (RequestError, KeyError) as error:
            return f"asked {leader} in vain to hand over to {successor}: {error}"
        return f"had {leader} hand over to {successor}"

    # Data

    def compact(self) -> str:
        """Compact some or all of the history while it is read."""
        revisions = [getattr(status.answer, "revision", 0) for status in self.cluster.status(deadline_s=0.3)]
        revision = max(*revisions, 2) - self.rng.choice([0, 1, 50, 500])
        with raftkv.connect(",".join(self.cluster.endpoints.values())) as kv, suppress(RequestError):
            kv.compact(max(revision, 1), physical=self.rng.random() < 0.5, timeout=COMPACT_TIMEOUT_S)
        return f"compacted at {revision}"

    # Helpers

    def _leader(self) -> str:
        return self.cluster.leader(deadline_s=0.2) or self._some(1)[0]

    def _some(self, count: int) -> list[str]:
        return self.rng.sample(self.cluster.names, count)

    def _others(self, name: str) -> list[str]:
        return [other for other in self.cluster.names if other != name]

    def _names_that_are(self, state: str) -> list[str]:
        return [name for name in self.cluster.names if self.cluster.process_state(name) == state]

    def _dead(self) -> list[str]:
        return [name for name in self.cluster.names if self.cluster.pid(name) is None]

    def _kill(self, names: list[str]) -> str:
        alive = {name: pid for name in names if (pid := self.cluster.pid(name)) is not None}
        if not alive:
            return "nobody left to kill"
        for pid in self._slow_disks.keys() & alive.values():
            self._slow_disks.pop(pid).abandon()
        self.cluster.kill(*alive)
        return f"killed {', '.join(alive)}"

    def _pause(self, names: list[str]) -> str:
        running = [name for name in names if self.cluster.process_state(name) == "running"]
        if not running:
            return "nobody left to pause"
        self.cluster.pause(*running)
        return f"paused {', '.join(running)}"

    def _release_disks(self) -> None:
        while self._slow_disks:
            self._slow_disks.popitem()[1].release()

    def _slow_down(self, delay_s: float) -> str:
        if missing_for_tracing():
            return "no strace: the disk stays as it is"
        name = self._leader() if self.rng.random() < 0.5 else self._some(1)[0]
        pid = self.cluster.pid(name)
        if pid is None:
            return f"{name} is dead, and so is its disk"
        try:
            self._slow_disks[pid] = SlowDisk(pid, delay_s)
        except ProcessLookupError as error:
            return f"the disk of {name} stays as it is: {error}"
        return f"hung the disk of {name}" if delay_s == HANG_S else f"slowed the disk of {name} by {delay_s:g} s"

    def _cut_off(self, name: str, mode: Mode) -> str:
        self.cluster.partition([[name], self._others(name)], mode=mode)
        return f"{'cut off' if mode is Mode.CUT else 'reset all links of'} {name}"


FAULTS: dict[str, Callable[[Nemesis], str]] = {
    "kill-one": Nemesis.kill_one,
    "kill-leader": Nemesis.kill_leader,
    "kill-majority": Nemesis.kill_majority,
    "kill-all": Nemesis.kill_all,
    "kill-and-start": Nemesis.kill_and_start,
    "pause-one": Nemesis.pause_one,
    "pause-leader": Nemesis.pause_leader,
    "pause-majority": Nemesis.pause_majority,
    "stop-leader": Nemesis.stop_leader,
    "long-stop": Nemesis.long_stop,
    "long-hang": Nemesis.long_hang,
    "cut-off-leader": Nemesis.cut_off_leader,
    "cut-off-one": Nemesis.cut_off_one,
    "reset-leader": Nemesis.reset_leader,
    "shatter": Nemesis.shatter,
    "leader-is-deaf": Nemesis.leader_is_deaf,
    "leader-is-mute": Nemesis.leader_is_mute,
    "one-way": Nemesis.one_way,
    "bridge": Nemesis.bridge,
    "delay": Nemesis.delay,
    "flap": Nemesis.flap,
    "compact": Nemesis.compact,
    "slow-disk": Nemesis.slow_disk,
    "hung-disk": Nemesis.hung_disk,
    "replace-one": Nemesis.replace_one,
    "replace-leader": Nemesis.replace_leader,
    "learner": Nemesis.learner,
    "remove-one": Nemesis.remove_one,
    "move-leader": Nemesis.move_leader,
}

ZONE_FAULTS: dict[str, Callable[[Nemesis], str]] = {
    "kill-zone": Nemesis.kill_zone,
    "pause-zone": Nemesis.pause_zone,
    "cut-off-zone": Nemesis.cut_off_zone,
    "long-zone-outage": Nemesis.long_zone_outage,
}
"""Only for clusters with zones."""

SCENARIOS: dict[str, list[str]] = {
    "kill": ["kill-one", "kill-leader", "kill-and-start"],
    "kill-majority": ["kill-majority", "kill-all"],
    "hang": ["pause-one", "pause-leader", "pause-majority"],
    "stop": ["stop-leader"],
    "time": ["long-stop", "long-hang"],
    "partition": ["cut-off-leader", "cut-off-one", "shatter", "reset-leader"],
    "one-way": ["leader-is-deaf", "leader-is-mute", "one-way"],
    "bridge": ["bridge", "flap"],
    "delay": ["delay"],
    "disk": ["slow-disk", "hung-disk"],
    "members": ["replace-one", "replace-leader", "learner", "remove-one"],
    "leadership": ["move-leader"],
    "compaction": ["compact"],
}
"""Each fault alone: a round of a scenario injects one fault while clients work."""
