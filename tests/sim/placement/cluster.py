"""Members in zones, which advance in coarse steps."""

from __future__ import annotations

import itertools
import random
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from raftkv.node.membership.placement import Placement
from raftkv.node.membership.voter_watch import VoterWatch
from raftkv.pb.settings_pb2 import ClusterSettings
from raftkv.raft import Membership, MembershipChange, MembershipChangeRefused, Raft, RaftConfig, RoleName
from raftkv.raft.lag import Lag
from raftkv.raft.types import HardState, SnapshotMeta
from raftkv.transport.link_monitor import Distance

STEP_S = 1.0


class Member:
    """Attributes:
    links: since when each of its links has worked.
    busy_s: the most that its host adds to a ping.
    """

    election_timeout_ticks = 3

    def __init__(self, cluster: Cluster, node: int, zone: str, priority: int) -> None:
        self.id, self.zone, self.priority = node, zone, priority
        self.links: dict[int, float] = {}
        self.busy_s = self.sick_until = 0.0
        self._cluster = cluster
        self._hard_state, self._entries = HardState(), []
        self.start()

    def start(self) -> None:
        cluster = self._cluster
        self.is_up, self.reports = True, {}
        self.profiles, self.tie_break = {}, None
        self.raft = Raft(
            RaftConfig(node_id=self.id, election_timeout_ticks=self.election_timeout_ticks, heartbeat_interval_ticks=1),
            hard_state=self._hard_state,
            snapshot=SnapshotMeta(membership=cluster.initial),
            entries=list(self._entries),
            applied_index=0,
            rng=cluster.rng,
        )
        self._placement = Placement(self.raft, priority=self.priority)
        self.voters = VoterWatch(
            self.raft,
            settings=lambda: cluster.settings,
            connected=lambda: self.links,
            zones=lambda: cluster.zones,
            profiles=lambda: self.profiles,
            lags=lambda: dict.fromkeys(cluster.zones, Lag()),
            now_s=cluster.now_s,
            step_s=2 * STEP_S,
        )

    def step(self) -> None:
        cluster, now_s = self._cluster, self._cluster.now_s
        self.raft.set_severity(int(now_s < self.sick_until))
        self.raft.tick()
        self.voters.poll(now_s)
        self._placement.poll(now_s, {node: self._distance(node) for node in self.links}, self.reports)
        self._placement.own.declines = bool(self.raft.severity) or self.raft.is_cut_off
        for node in self.links:
            cluster.members[node].reports[self.id] = self._placement.own
        if self.raft.role is RoleName.LEADER:
            self._move_votes()
            self._move_leadership()

    def _distance(self, node: int) -> Distance:
        cluster, other = self._cluster, self._cluster.members[node]
        round_trip_s = cluster.round_trips_s[self.zone, other.zone]
        ping_s = round_trip_s + (self.busy_s + other.busy_s) * cluster.rng.random()
        return Distance(round_trip_s, ping_s, cluster.now_s - self.links[node])

    def _move_votes(self) -> None:
        exchange, now = self.voters.planned(), self.raft.membership
        if exchange is not None and not exchange.wait_s:
            voters = (now.voters | exchange.promoted) - exchange.demoted
            with suppress(MembershipChangeRefused):
                self.raft.propose_membership(
                    MembershipChange(voters=voters, learners=frozenset(now.members) - voters), b""
                )
                self._cluster.say(f"n{self.id} gives the votes to {sorted(voters)}")

    def _move_leadership(self) -> None:
        if (move := self._placement.decide(self.voters.current(), is_chosen=False)) is not None:
            self._cluster.say(f"n{self.id} transfers leadership to n{move.target}: {move.reason.name}")
            self._cluster.transfers.append(move.target)
            self.raft.transfer_leadership(move.target)

    def work(self) -> list:
        """Save and apply at once, and return the messages."""
        messages = []
        while (ready := self.raft.take_ready()) is not None:
            messages += (*ready.messages, *ready.messages_after_save)
            self.tie_break = ready.tie_break or self.tie_break
            if (save := ready.save) is not None:
                self._hard_state = save.hard_state or self._hard_state
                if save.entries:
                    self._entries[save.entries[0].index - 1 :] = save.entries
                self.raft.saved(save.mark)
            if ready.committed:
                self.raft.applied(ready.committed[-1].index)
        return messages


class Cluster:
    """`zones` has a letter for each member, and `round_trips_ms` a pair of letters for each two zones that are apart.

    Attributes:
        broken: the pairs of members without a link.
        transfers: the target of each transfer by the rule.
    """

    member_type = Member

    def __init__(
        self,
        rng: random.Random,
        zones: Sequence[str],
        priorities: Sequence[int],
        round_trips_ms: Mapping[str, float],
        settings: ClusterSettings,
        trace: list[str] | None = None,
    ) -> None:
        self.rng, self.settings, self.now_s = rng, settings, 0.0
        self._trace = trace
        self.zones = dict(enumerate(zones, 1))
        self.round_trips_s = {
            pair: round_trips_ms.get("".join(sorted(pair)), 0.2) / 1000 for pair in itertools.product(zones, zones)
        }
        voters = frozenset(range(1, (settings.voters or len(zones)) + 1))
        self.initial = Membership(voters, learners=frozenset(self.zones) - voters)
        self.members = {
            node: self.member_type(self, node, zone, priorities[node - 1]) for node, zone in self.zones.items()
        }
        self.broken: set[frozenset[int]] = set()
        self.transfers: list[int] = []

    def say(self, text: str) -> None:
        if self._trace is not None:
            self._trace.append(f"{self.now_s:6.0f}  {text}")

    def leader(self) -> Member | None:
        leaders = [one for one in self.members.values() if one.is_up and one.raft.role is RoleName.LEADER]
        return max(leaders, key=lambda one: one.raft.term, default=None)

    def leadership(self) -> object:
        leader = self.leader()
        return leader and (leader.raft.term, leader.raft.membership)

    def heal(self) -> None:
        self.say("HEAL")
        self.broken.clear()
        for member in self.members.values():
            member.sick_until = 0.0
            if not member.is_up:
                member.start()

    def run(self, seconds: float, until: Callable[[], bool] = bool) -> bool:
        """Let time pass with the present faults. Returns True as soon as `until` does."""
        running = [one for one in self.members.values() if one.is_up]
        for one in self.members.values():
            peers = [other.id for other in running if other is not one and {one.id, other.id} not in self.broken]
            one.links = {node: one.links.get(node, self.now_s) for node in peers if one.is_up}
        for _ in range(round(seconds / STEP_S)):
            self.now_s += STEP_S
            for one in running:
                one.step()
                self._deliver(deque(one.work()))
            if until():
                return True
        return False

    def _passes(self, sender: int, receiver: Member) -> bool:
        return sender in receiver.links

    def _deliver(self, messages: deque, among: set[int] | None = None) -> None:
        while messages:
            message = messages.popleft()
            receiver = self.members[message.receiver]
            if self._passes(message.sender, receiver) and (among is None or receiver.id in among):
                receiver.raft.step(message)
                messages += receiver.work()
