"""A run of tier eight."""

from __future__ import annotations

import itertools
import math
import random

from raftkv.node.membership.spares import SETTLE_S
from raftkv.pb.settings_pb2 import ClusterSettings
from tests.sim.checkers import Violation
from tests.sim.placement.cluster import Cluster, Member
from tests.sim.scenario import Result
from tests.sim.schedule import Schedule

LAYOUTS = (("abc", 0), ("aabbc", 0), ("aabc", 3), ("aabbc", 3), ("aabbcc", 3), ("aabbcc", 5), ("aaabc", 5), ("aaaa", 3))
"""The zone of each member, and `--voters`."""
REST_S = SETTLE_S + 20
"""Longer than either rule waits, unless a member has had many transfers."""
CHANGES_MAX = 7
"""Changes of the leader or the voters after the last fault. The longer waits would end a cycle only after more."""


class Run:
    def __init__(self, seed: int, *, trace: list[str] | None = None, schedule: Schedule | None = None) -> None:
        self.seed, self.strikes = seed, 0
        self._schedule = schedule or Schedule()
        rng = self._rng = random.Random(f"tier eight {seed}")
        letters, voters = rng.choice(LAYOUTS)
        zones, highest = rng.sample(letters, len(letters)), rng.choice((0, 0, 1, 3))
        priorities = [rng.randint(0, highest) for _ in zones]
        round_trips_ms = {pair: rng.choice((1, 2, 8, 30, 30, 80)) for pair in ("ab", "ac", "bc")}
        settings = ClusterSettings(voters=voters, replace_after_ms=rng.choice((3000, 20_000, 0)))
        self._cluster = Cluster(random.Random(seed), zones, priorities, round_trips_ms, settings, trace)
        self._cluster.say(f"{zones=} {priorities=} {round_trips_ms=} {voters=} {settings.replace_after_ms=}")

    def run(self) -> Result:
        """Raises Violation."""
        cluster, rng = self._cluster, self._rng
        members = list(cluster.members.values())
        cluster.run(15)
        for fault in rng.choices((self._crash, self._lose_zone, self._cut_zones, self._cut, self._sicken), k=3):
            self._strike(fault, *rng.sample(members, 2))
            cluster.run(rng.choice((2, 8, 20)))
            if rng.random() < 0.5:
                cluster.heal()
        cluster.heal()
        lasting = rng.choice(((), (self._cut,), (self._cut, self._cut), (self._cut_zones,), (self._saturate,)))
        for fault in lasting:
            self._strike(fault, *rng.sample(members, 2))
        changes = self._wait_for_rest()
        if (leader := cluster.leader()) is not None:
            self._check_place(leader)
        elif not cluster.broken:
            raise Violation("the cluster heals", "it has no leader")
        term = max(one.raft.term for one in members)
        return Result(self.seed, hash(tuple(cluster.transfers)), int(cluster.now_s), term, 0, 0, 0, changes, 0, 0, 0, 0)

    def _strike(self, fault, one: Member, other: Member) -> None:
        self.strikes += 1
        if self._schedule.allows(name := fault.__name__[1:], self.strikes):
            self._cluster.say(f"{name.upper()} n{one.id} (n{other.id})")
            fault(one, other)

    def _crash(self, one: Member, _other: Member) -> None:
        (self._cluster.leader() or one).is_up = False

    def _lose_zone(self, one: Member, _other: Member) -> None:
        for member in self._cluster.members.values():
            member.is_up &= member.zone != one.zone

    def _cut(self, one: Member, other: Member) -> None:
        self._cluster.broken.add(frozenset((one.id, other.id)))

    def _cut_zones(self, one: Member, other: Member) -> None:
        for first, second in itertools.permutations(self._cluster.members.values(), 2):
            if first.zone == one.zone != other.zone == second.zone:
                self._cut(first, second)

    def _sicken(self, one: Member, _other: Member) -> None:
        one.sick_until = math.inf

    def _saturate(self, *_: Member) -> None:
        for member in self._cluster.members.values():
            member.busy_s = 0.02

    def _wait_for_rest(self) -> int:
        for changes in range(CHANGES_MAX + 1):
            before = self._cluster.leadership()
            if not self._cluster.run(REST_S, lambda before=before: self._cluster.leadership() != before):
                return changes
        raise Violation("leader and voters come to rest", f"not after {CHANGES_MAX} changes")

    def _check_place(self, leader: Member) -> None:
        """Compare the leader with the voters that it reaches, by the true distances and the manual's words."""
        cluster, voters = self._cluster, leader.raft.membership.voters

        def quorum_s(one: Member) -> float:
            times_s = sorted(cluster.round_trips_s[one.zone, cluster.zones[node]] for node in voters & set(one.links))
            return [0.0, *times_s, *[math.inf] * len(voters)][len(voters) // 2]

        for node in voters & set(leader.links):
            other = cluster.members[node]
            if other.priority < leader.priority or quorum_s(other) == math.inf:
                continue
            if other.priority > leader.priority:
                raise Violation("the preferred voter leads", f"n{leader.id} instead of n{node}")
            if quorum_s(leader) > 2 * (quorum_s(other) + 2 * other.busy_s) + 0.005:
                raise Violation("a near voter leads", f"n{leader.id} instead of n{node}")
            is_left_out = not voters <= {leader.id, *leader.links}
            if is_left_out and voters <= {node, *other.links} and quorum_s(other) <= quorum_s(leader):
                raise Violation("the leader reaches all voters if it can", f"n{leader.id} instead of n{node}")
