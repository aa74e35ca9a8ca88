"""Injects one fault after the other, chosen at random by the weights of the swarm.

Each fault is a method of the same name.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from raftkv.raft import MembershipChange, MembershipChangeRefused, NotLeader, RoleName
from tests.sim.record import Record
from tests.sim.schedule import Schedule
from tests.sim.swarm import ELECTION_TIMEOUT, MS, Swarm
from tests.sim.world import World


class Nemesis:
    def __init__(
        self,
        world: World,
        members: dict[int, Any],
        schedule: Schedule,
        *,
        extra: tuple[tuple[str, float], ...] = (),
        record: Record | None = None,
    ) -> None:
        self._world = world
        self._schedule = schedule
        self.strikes = 0
        self._members = members
        self._record = record
        self._swarm: Swarm = world.swarm
        faults = self._swarm.faults + extra
        self._names = [name for name, _ in faults]
        self._weights = [weight for _, weight in faults]
        self.is_active = True
        if self._names:
            world.after(world.seldom(self._swarm.fault_interval), self._strike)

    def _strike(self) -> None:
        if not self.is_active:
            return
        name = self._world.rng.choices(self._names, self._weights)[0]
        self.strikes += 1
        if self._schedule.allows(name, self.strikes):
            getattr(self, name)()
        self._world.after(self._world.seldom(self._swarm.fault_interval), self._strike)

    def _say(self, text: str) -> None:
        if self._world.trace is not None:
            self._world.say("--", text)

    def _up(self) -> list[Any]:
        return [member for member in self._members.values() if member.is_up]

    def _leaders(self) -> list[Any]:
        return [member for member in self._up() if member.raft.role is RoleName.LEADER]

    # Processes

    def crash(self) -> None:
        self._crash_one(self._up())

    def crash_leader(self) -> None:
        self._crash_one(self._leaders())

    def _crash_one(self, candidates: list[Any]) -> None:
        if not candidates:
            return
        member = self._world.rng.choice(candidates)
        member.crash()
        self._world.after(self._world.seldom(ELECTION_TIMEOUT), self._restart, member)

    def _restart(self, member: Any) -> None:
        if self.is_active and not member.is_up:
            member.start()

    def pause(self) -> None:
        self._pause_one(self._up())

    def pause_leader(self) -> None:
        self._pause_one(self._leaders())

    def _pause_one(self, candidates: list[Any]) -> None:
        if candidates:
            member = self._world.rng.choice(candidates)
            duration = self._world.seldom(2 * ELECTION_TIMEOUT)
            self._say(f"{member} stops for {duration // MS} ms")
            member.pause(duration)

    def slow_disk(self) -> None:
        member = self._world.rng.choice(list(self._members.values()))
        member.slow_disk = 1 if member.slow_disk > 1 else self._world.rng.choice((5, 20))
        self._say(f"the disk of {member} is {member.slow_disk} times as slow")

    # Links

    def isolate(self) -> None:
        one = self._world.rng.choice(sorted(self._members))
        self.cut_off({one})

    def isolate_leader(self) -> None:
        """Messages that it has already sent still arrive."""
        leaders = self._leaders()
        if leaders:
            self.cut_off({self._world.rng.choice(leaders).id})

    def split(self) -> None:
        nodes = sorted(self._members)
        self.cut_off(set(self._world.rng.sample(nodes, self._world.rng.randrange(1, len(nodes) + 1))))

    def cut_off(self, group: set[int]) -> None:
        """Cut all links between a group and the other nodes."""
        self._say(f"cut: {sorted(group)} from the rest")
        self._world.cut |= {(a, b) for a in self._members for b in self._members if (a in group) != (b in group)}

    def bridge(self) -> None:
        """Leave two groups that are connected through one node only."""
        nodes = sorted(self._members)
        self._world.rng.shuffle(nodes)
        middle = len(nodes) // 2
        left, right = nodes[:middle], nodes[middle + 1 :]
        self._say(f"cut: {left} from {right}, {nodes[middle]} sees both")
        self._world.cut |= {(a, b) for a in left for b in right} | {(b, a) for a in left for b in right}

    def cut_one_way(self) -> None:
        """Drop everything that one node sends, everything sent to it, or the messages of a single link."""
        nodes = sorted(self._members)
        one = self._world.rng.choice(nodes)
        others = [node for node in nodes if node != one]
        kind = self._world.rng.randrange(3)
        if kind == 0:
            cut = {(one, other) for other in others}
        elif kind == 1:
            cut = {(other, one) for other in others}
        else:
            cut = {(one, self._world.rng.choice(others))} if others else set()
        self._say(f"cut: {sorted(cut)}")
        self._world.cut |= cut

    def heal(self) -> None:
        self._say("all links heal")
        self._world.cut.clear()

    # Zones

    def crash_zone(self) -> None:
        """Crash all nodes of a zone, and start them again together."""
        duration = self._world.seldom(4 * ELECTION_TIMEOUT)
        for node in sorted(self._some_zone()):
            if self._members[node].is_up:
                self._members[node].crash()
                self._world.after(duration, self._restart, self._members[node])

    def cut_off_zone(self) -> None:
        nodes = self._some_zone()
        self.cut_off(nodes)
        self._world.after(self._world.seldom(4 * ELECTION_TIMEOUT), self._connect_zone, nodes)

    def _connect_zone(self, nodes: set[int]) -> None:
        if self.is_active:
            self._say(f"the links of {sorted(nodes)} heal")
            self._world.cut -= {link for link in self._world.cut if nodes.intersection(link)}

    def _some_zone(self) -> set[int]:
        zones = self._swarm.zones
        zone = self._world.rng.choice(sorted(set(zones.values())))
        return {node for node in zones if zones[node] == zone}

    # The tie-breaker

    def lose_half(self) -> None:
        """Crash half of the voters, or cut them off. A leader that is alone may then change the membership."""
        leaders = self._leaders()
        if not leaders:
            return
        voters = sorted(self._world.rng.choice(leaders).raft.membership.voters)
        half = set(self._world.rng.sample(voters, len(voters) // 2))
        if self._world.rng.random() < 0.5:
            self.cut_off(half)
            if "member" in self._names:
                self.member()
            return
        for node in half:
            if self._members[node].is_up:
                self._crash_one([self._members[node]])
                self._is_noticed(node)

    def _is_noticed(self, stopped: int) -> None:
        for member in self._up():
            if self._world.rng.random() < 0.5:
                self._world.after(self._world.about(5 * MS), self._notice, member, stopped)

    def _notice(self, member: Any, stopped: int) -> None:
        if member.is_up and not member.is_paused:
            member.peer_stopped(stopped)

    def record_away(self) -> None:
        """Cut some nodes off from the record."""
        assert self._record is not None, "there is no record"
        nodes = sorted(self._members)
        self._record.unreachable_by = set(self._world.rng.sample(nodes, self._world.rng.randrange(len(nodes) + 1)))
        self._say(f"the record cannot be reached by {sorted(self._record.unreachable_by)}")

    def peer_stopped(self) -> None:
        """Report that a process has ended. This may be wrong, which may cost a takeover."""
        up = self._up()
        if up:
            member = self._world.rng.choice(up)
            other = self._world.rng.choice([node for node in sorted(self._members) if node != member.id] or [0])
            self._say(f"{member} believes that {other} has stopped")
            self._notice(member, other)

    # Operators and connections

    def member(self) -> None:
        """Request a random membership change from a node that considers itself the leader. Most are refused."""
        leaders = self._leaders()
        if not leaders:
            return
        leader, rng = self._world.rng.choice(leaders), self._world.rng
        now, nodes = leader.raft.membership, sorted(self._members)
        voters, learners = set(now.voters), set(now.learners | now.learners_next)
        outside = [node for node in nodes if node not in voters | learners]
        kind = rng.randrange(5)
        if kind == 0 and outside:
            learners.add(rng.choice(outside))
        elif kind == 1 and learners:
            learners.discard(one := rng.choice(sorted(learners)))
            voters.add(one)
        elif kind == 2:
            one = rng.choice(sorted(voters | learners))
            voters.discard(one)
            learners.discard(one)
        elif kind == 3 and outside:
            voters.add(rng.choice(outside))
        else:
            voters = set(rng.sample(nodes, rng.randrange(1, len(nodes) + 1)))
            learners = {node for node in nodes if node not in voters and rng.random() < 0.5}
        change = MembershipChange(voters=frozenset(voters), learners=frozenset(learners))
        with suppress(MembershipChangeRefused, NotLeader):
            leader.change_membership(change)
            self._say(f"{leader} takes up: voters {sorted(voters)}, learners {sorted(learners)}")

    def transfer(self) -> None:
        up = self._up()
        if up:
            member = self._world.rng.choice(up)
            target = self._world.rng.choice([0, *sorted(self._members)])
            self._say(f"{member} is to have {target} lead")
            member.transfer_leadership(target)

    def unreachable(self) -> None:
        up = self._up()
        if up:
            member = self._world.rng.choice(up)
            member.peer_lost(self._world.rng.choice(sorted(self._members)))

    def sicken(self) -> None:
        """Tell a node that it is unhealthy, or healthy again. This may be wrong, which costs a leadership transfer."""
        up = self._up()
        if up:
            member = self._world.rng.choice(up)
            severity = self._world.rng.choice((0, 1, 1, 2, 3))
            self._say(f"{member} finds itself unfit to lead: {severity}")
            member.raft.set_severity(severity)

    def leader_gone(self) -> None:
        """Report the leader as dead. This may be wrong or late, which may cost an election and nothing else."""
        up = self._up()
        if up:
            member = self._world.rng.choice(up)
            self._say(f"{member} believes its leader dead")
            member.leader_gone()

    def compact(self) -> None:
        up = self._up()
        if up:
            self._world.rng.choice(up).compact_now()
