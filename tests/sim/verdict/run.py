"""A run of tier nine."""

from __future__ import annotations

import itertools
import random

from raftkv.pb.settings_pb2 import ClusterSettings
from tests.sim.checkers import Violation
from tests.sim.scenario import Result
from tests.sim.schedule import Schedule
from tests.sim.verdict.cluster import Cluster, Member

LAYOUTS = (
    ("abc", 0, False, 1),
    ("aabbc", 0, False, 2),
    ("abcde", 0, False, 2),
    ("abcc", 3, False, 1),
    ("aabbcc", 5, False, 2),
    ("ab", 2, True, 1),
    ("abc", 3, True, 1),
    ("aabb", 4, True, 2),
    ("aabb", 2, True, 1),
    ("aabc", 4, True, 2),
)
"""The zone of each member, `--voters`, whether there is a tie-breaker, and the failures that it must tolerate."""
ROUNDS = 3
REST_S = 16
"""Longer than a transfer of leadership waits."""
WRITE_S = 100
"""Twenty election timeouts."""
HEAL_S = 200


class Run:
    def __init__(self, seed: int, *, trace: list[str] | None = None, schedule: Schedule | None = None) -> None:
        self.seed, self.strikes = seed, 0
        self._schedule = schedule or Schedule()
        rng = self._rng = random.Random(f"tier nine {seed}")
        letters, voters, has_record, self._tolerated = rng.choice(LAYOUTS)
        zones = rng.sample(letters, len(letters))
        settings = ClusterSettings(voters=voters, replace_after_ms=rng.choice((8000, 60_000)))
        self._cluster = Cluster(
            random.Random(seed), zones, [0] * len(zones), {}, settings, trace, has_record=has_record
        )
        self._cluster.say(f"{zones=} {voters=} {has_record=} {settings.replace_after_ms=}")
        self._members = list(self._cluster.members.values())

    def run(self) -> Result:
        """Raises Violation."""
        cluster, rng, writes = self._cluster, self._rng, 0
        faults = [self._crash, self._cut, self._cut, self._cut_one_way, self._cut_zones]
        if cluster.record is not None:
            faults += [self._fill_record, self._forbid_writes, self._forbid_writes, self._cut_record]
        self._heal()
        for _ in range(ROUNDS):
            for fault in rng.choices(faults, k=rng.choice((1, 1, 2, 3))):
                self.strikes += 1
                one, other = rng.sample(self._members, 2)
                if self._schedule.allows(name := fault.__name__[1:], self.strikes):
                    cluster.say(f"{name.upper()} n{one.id} (n{other.id})")
                    fault(one, other)
            self._settle()
            if losses := self._allowed_losses():
                self._lose(rng.choice(losses))
                writes += 1
            self._heal()
        term = max(one.raft.term for one in self._members)
        return Result(self.seed, hash((term, cluster.now_s)), int(cluster.now_s), term, 0, writes, 0, 0, 0, 0, 0, 0)

    def _crash(self, one: Member, _other: Member) -> None:
        one.is_up = False

    def _cut(self, one: Member, other: Member) -> None:
        self._cluster.broken.add(frozenset((one.id, other.id)))

    def _cut_one_way(self, one: Member, other: Member) -> None:
        self._cut(one, other)
        self._cluster.one_way.discard((other.id, one.id))
        self._cluster.one_way.add((one.id, other.id))

    def _cut_zones(self, one: Member, other: Member) -> None:
        for first, second in itertools.permutations(self._members, 2):
            if (first.zone, second.zone) == (one.zone, other.zone):
                self._cut(first, second)

    def _fill_record(self, *_: Member) -> None:
        for member in self._members:
            member.access = "read"

    def _forbid_writes(self, one: Member, _other: Member) -> None:
        one.access = "read"

    def _cut_record(self, one: Member, _other: Member) -> None:
        one.access = "none"

    def _settle(self) -> None:
        """A cluster that does not come to rest is judged anyway: its verdict must hold, too."""
        cluster = self._cluster
        for _ in range(5):
            before = cluster.leadership()
            if not cluster.run(REST_S, lambda before=before: cluster.leadership() != before):
                return

    def _allowed_losses(self) -> list[set[int]]:
        """Return what the two metrics allow, and the single voters that may stop."""
        if (leader := self._cluster.leader()) is None:
            return []
        verdict, zones = leader.voters.electorate(), self._cluster.zones
        self._cluster.say(f"{verdict}")
        allowed = sorted(set(zones.values()).difference(verdict.fatal_zones()))
        losses = [{node for node in zones if zones[node] == zone} for zone in allowed]
        losses += [{node} for node in sorted(verdict.working) if verdict.survives({node})]
        if (count := verdict.failures_tolerated()) > 1:
            losses += map(set, itertools.combinations(sorted(verdict.working), count))
        # Losing the leader is the harder case, so draw it more often.
        return losses + 2 * [one for one in losses if leader.id in one]

    def _lose(self, lost: set[int]) -> None:
        """The last entries before the loss arrive at fewer and fewer members, as under load."""
        cluster = self._cluster
        order = self._rng.sample(sorted(cluster.members), len(cluster.members))
        for count in range(len(order), 0, -1):
            cluster.write(order[:count])
        cluster.say(f"LOSE {sorted(lost)}; logs end at {[one.raft.last_index for one in self._members]}")
        for node in lost:
            cluster.members[node].is_up = False
        if not cluster.run(WRITE_S, cluster.write):
            raise Violation("an allowed loss is survived", f"no write without {sorted(lost)} of {cluster.zones}")

    def _heal(self) -> None:
        cluster = self._cluster
        cluster.heal()
        cluster.one_way.clear()
        for member in self._members:
            member.access = "write"
        if not cluster.run(HEAL_S, self._is_green):
            raise Violation("a healed cluster turns green", f"{cluster.leadership()}")

    def _is_green(self) -> bool:
        if (leader := self._cluster.leader()) is None:
            return False
        verdict = leader.voters.electorate()
        return verdict.failures_tolerated() == self._tolerated and not verdict.fatal_zones()
