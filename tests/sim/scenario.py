"""One run of one seed: a cluster, a phase in which any fault may happen, and a check that it recovers. Both tiers use
this.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import Any

from raftkv.raft import LogLostError, Membership, RoleName
from tests.sim.calls import Call
from tests.sim.checkers import Checkers, Violation, is_quorum
from tests.sim.nemesis import Nemesis
from tests.sim.record import Record
from tests.sim.schedule import Schedule
from tests.sim.swarm import (
    ELECTION_TIMEOUT,
    SAFETY_TIME,
    TICK,
    Swarm,
    draw,
    draw_settings,
    draw_tie_breaking,
    with_short_links,
)
from tests.sim.world import TooManyEvents, World
from tests.sim.zones import FIRST_ZONED_SEED, lose_each_zone, with_zones
from tests.small_limits import VOTES, small_limits

QUORUM_TIME = 40 * ELECTION_TIMEOUT
"""Time in which a healed quorum must elect a leader and commit an entry."""
CATCH_UP_TIME = 60 * ELECTION_TIMEOUT
QUIET_TIME = 7 * ELECTION_TIMEOUT
CHECK_INTERVAL = 5 * TICK


@dataclass(frozen=True, slots=True)
class Result:
    """The counts of a run. They are equal for equal seeds."""

    seed: int
    fingerprint: int
    events: int
    terms_led: int
    committed: int
    acknowledged: int
    reads: int
    changes: int
    installs: int
    takeovers: int
    quorum_ticks: int
    """From the healing of a quorum to the first write that it acknowledges."""
    catch_up_ticks: int


class Scenario(ABC):
    """The phases of a run. A tier defines its members and clients."""

    settling_time = 3 * ELECTION_TIMEOUT
    """Time for removed members to notice that nobody responds."""
    events_max: int
    """Far more than any run needs. A run that exceeds it sends messages without end."""

    def __init__(self, seed: int, *, trace: list[str] | None = None, schedule: Schedule | None = None) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.schedule = schedule or Schedule()
        self.swarm: Swarm = with_short_links(seed, self.schedule.spare(draw(self.rng)))
        breaking = draw_tie_breaking(seed)
        if breaking is not None:
            faults = self.swarm.faults + breaking.faults
            self.swarm = replace(self.swarm, voters=breaking.voters, faults=faults)
        self.settings = draw_settings(seed, self.swarm, has_tie_breaker=breaking is not None)
        if seed >= FIRST_ZONED_SEED:
            self.swarm, self.settings = with_zones(seed, self.swarm, has_tie_breaker=breaking is not None)
        self.world = World(self.rng, self.swarm, self.deliver, events_max=self.events_max)
        self.record = None if breaking is None else Record(self.world, breaking)
        self.nemesis: Nemesis | None = None
        self.world.trace = trace
        self.members: dict[int, Any] = {}
        self.checkers = Checkers(self.members, record=self.record)
        self.has_clients = True
        if trace is not None:
            trace.append(f"seed {seed}: {self.swarm} {breaking} {str(self.settings).split()}")

    def populate(self) -> None:
        """Start the members and the faults."""
        nodes = range(1, self.swarm.voters + self.swarm.spares + 1)
        voters = frozenset(nodes[: self.swarm.voters])
        spares = frozenset(nodes) - voters if self.settings.voters else frozenset[int]()
        initial = Membership(voters=voters, learners=spares)
        for node in nodes:
            membership = initial if node in initial.members else Membership()
            tick = int(TICK * (1 + self.swarm.skew * self.rng.random()))
            self.members[node] = self.new_member(node, membership, tick)
        self.nemesis = self.new_nemesis()
        self.world.after(CHECK_INTERVAL, self._check)

    @abstractmethod
    def new_member(self, node: int, initial: Membership, tick: int) -> Any:
        """Create and start a member."""

    def new_nemesis(self) -> Nemesis:
        return Nemesis(self.world, self.members, self.schedule, record=self.record)

    @abstractmethod
    def deliver(self, message: Any) -> None:
        """Pass on a message that the network has delivered."""

    @abstractmethod
    def put(self, member: Any) -> Call:
        """Write through this member."""

    def clients_end(self) -> None:
        """Stop starting new operations."""
        self.has_clients = False

    @abstractmethod
    def judge(self) -> None:
        """Check what can only be checked at the end."""

    @property
    def strikes(self) -> int:
        """The number of faults so far."""
        return self.nemesis.strikes if self.nemesis is not None else 0

    def run(self) -> Result:
        """Run all phases. Raises Violation, or any assertion of a core."""
        with small_limits(VOTES) if self.swarm.zones else nullcontext():
            return self._run_phases()

    def _run_phases(self) -> Result:
        try:
            self.world.run_until(SAFETY_TIME)
            assert self.nemesis is not None, "nobody lives here"
            self.nemesis.is_active = False
            self.clients_end()
            quorum_ticks = self._heal_a_quorum()
            catch_up_ticks = self._heal_everything()
            if self.swarm.zones:
                lose_each_zone(self)
            self._stay_quiet()
            self.judge()
        except TooManyEvents as error:
            raise Violation("bounded traffic", str(error)) from error
        except LogLostError as error:
            raise Violation("no disk lost anything", str(error)) from error
        checkers = self.checkers
        return Result(
            self.seed,
            self.world.fingerprint,
            self.world.events,
            checkers.terms_led,
            len(checkers.committed),
            checkers.acknowledged,
            checkers.reads,
            checkers.changes,
            checkers.installs,
            checkers.takeovers,
            quorum_ticks,
            catch_up_ticks,
        )

    def _check(self) -> None:
        for member in self.members.values():
            if member.is_up:
                self.checkers.invariants(member)
        self.world.after(CHECK_INTERVAL, self._check)

    # Recovery

    def _heal_a_quorum(self) -> int:
        """Heal a quorum while the other nodes are dead, cut off or connected in one direction. The quorum must commit
        an entry.
        """
        world = self.world
        if self.record is not None:
            self.record.is_gone = (
                True  # Otherwise, half of the voters could take over together with a node that is lost.
            )
        core = self._pick_core()
        world.is_hostile = False
        world.cut.clear()
        for node in sorted(core):
            self.members[node].recover()
        for node in sorted(set(self.members) - core):
            self._spoil(self.members[node], core)
        self.share_a_sickness()
        if world.trace is not None:
            world.say("==", f"HEALED: {sorted(core)}; cut: {sorted(world.cut)}")
        start, before = world.now, self.checkers.last_committed
        if self.commits_among(set(self.members)):
            return (world.now - start) // TICK
        raise Violation("a healed quorum commits", f"{sorted(core)}: nothing in {QUORUM_TIME // TICK} ticks, {before}")

    def commits_among(self, nodes: set[int]) -> bool:
        """Write through the leaders among these nodes, and return whether one acknowledges within `QUORUM_TIME`."""
        world, start = self.world, self.world.now
        members = [member for node, member in self.members.items() if node in nodes]
        calls: list[Call] = []

        def has_committed() -> bool:
            return any(call.is_done and isinstance(call.outcome, list) for call in calls)

        while world.now < start + QUORUM_TIME:
            leaders = [m for m in members if m.is_up and m.raft.role is RoleName.LEADER]
            calls += [self.put(world.rng.choice(leaders))] if leaders else []
            if world.run_until(world.now + TICK, has_committed):
                return True
        return False

    def _pick_core(self) -> set[int]:
        """Choose few nodes that are a quorum in every configuration that may still take effect."""
        configurations = self._live_configurations()
        core = set(self.members)
        leaders = [node for node, m in self.members.items() if m.is_up and m.raft.role is RoleName.LEADER]
        leaves = sorted(self.members)
        self.world.rng.shuffle(leaves)
        if leaders and self.world.rng.random() < 0.5:
            leaves = leaders + leaves  # Losing the leader is the most interesting case.
        for node in leaves:
            rest = core - {node}
            if all(is_quorum(membership, rest.__contains__) for membership in configurations):
                core = rest
        return core

    def _live_configurations(self) -> set[Membership]:
        """The last committed configuration, and all that were ever written after it: a log or a message in transit may
        contain them.
        """
        since = max((c.entry.index for c in self.checkers.committed if c.entry.membership is not None), default=0)
        configurations: set[Membership] = set()
        if since:
            configurations.add(self.checkers.committed[since - 1].entry.membership or Membership())
        else:
            configurations.add(Membership(voters=frozenset(range(1, self.swarm.voters + 1))))
        if self.record is not None:  # A winner may not have written its first entry yet.
            newest = max((committed.by_term for committed in self.checkers.committed), default=0)
            configurations |= {Membership(voters=half) for term, half in self.record.granted.items() if term >= newest}
        written = (entry for _, entry in self.checkers.names.values())
        return configurations | {e.membership for e in written if e.membership is not None and e.index > since}

    def _spoil(self, member: Any, core: set[int]) -> None:
        """Let the other nodes disturb the healed quorum as much as they can."""
        others = [node for node in self.members if node != member.id]
        outgoing = {(member.id, node) for node in others}
        incoming = {(node, member.id) for node in others}
        match self.world.rng.randrange(5):
            case 0 if member.is_up:
                member.crash()
            case 1:
                self.world.cut |= outgoing
            case 2:
                self.world.cut |= incoming
            case 3:
                one = self.world.rng.choice(sorted(core))
                self.world.cut |= {link for link in outgoing | incoming if one not in link}
            case _:
                self.world.cut |= outgoing | incoming

    def _heal_everything(self) -> int:
        """Heal all nodes and drop the messages of the first phase. All members must reach the same state, and every
        request must be answered.
        """
        world = self.world
        world.cut.clear()
        if self.record is not None:
            self.record.is_gone, self.record.unreachable_by = False, set()
        for member in self.members.values():
            member.recover()
        if world.trace is not None:
            world.say("==", "HEALED: everything")
        world.run_until(world.now)  # Handle what was buffered for paused nodes.
        world.forget_messages()
        self.share_a_sickness()
        start = world.now
        while world.now < start + CATCH_UP_TIME:
            world.run_until(world.now + TICK)
            if self.is_level():
                return (world.now - start) // TICK
        states = ", ".join(
            f"{m}: {m.raft.role.value} {m.raft.term} {m.raft.applied_index}" if m.is_up else f"{m}: down"
            for m in self._all()
        )
        raise Violation("everybody catches up", f"not within {CATCH_UP_TIME // TICK} ticks: {states}")

    def share_a_sickness(self) -> None:
        """Make all nodes healthy, or all equally unhealthy. A leader must exist in both cases and keep its
        leadership.
        """
        severity = self.world.rng.choice((0, 0, 1, 3))
        for member in self.members.values():
            if member.is_up:
                member.raft.set_severity(severity)

    def _all(self) -> list[Any]:
        return list(self.members.values())

    def _leader(self) -> Any | None:
        leaders = [member for member in self._all() if member.is_up and member.raft.role is RoleName.LEADER]
        return max(leaders, key=lambda member: member.raft.term) if leaders else None

    def is_level(self) -> bool:
        leader = self._leader()
        if leader is None or leader.raft.membership.is_joint:
            return False
        last = leader.raft.last_index
        members = [self.members[node] for node in leader.raft.membership.members]
        return all(
            member.is_up
            and (member.raft.term, member.raft.leader) == (leader.raft.term, leader.id)
            and member.machine.applied_index == member.raft.commit_index == last
            and member.state == leader.state
            and member.is_idle
            for member in members
        )

    def _stay_quiet(self) -> None:
        """Check that without faults there is no election, that a write at every member succeeds, and that nothing else
        is logged.
        """
        self.world.run_until(self.world.now + self.settling_time)
        leader = self._leader()
        if leader is None:
            raise Violation("quiet after healing", "nobody leads any more")
        term, before = leader.raft.term, leader.raft.last_index
        calls = [self.put(self.members[node]) for node in leader.raft.membership.members]
        self.world.run_until(self.world.now + QUIET_TIME)
        self._check()
        if leader.raft.term != term or leader.raft.role is not RoleName.LEADER:
            raise Violation("quiet after healing", f"{leader} led term {term}, now it is {leader.raft.term}")
        if leader.raft.last_index > before + 2 * len(calls):
            raise Violation("quiet after healing", f"{len(calls)} writes, {leader.raft.last_index - before} entries")
        # A client might have repeated an earlier write at the last moment.
        self.world.run_until(self.world.now + self.settling_time, self.is_level)
        if not all(call.is_done_for for call in calls) or not self.is_level():
            raise Violation("writes succeed after healing", f"in term {term} under {leader}")
