"""Decides whether a follower *objects* to its leader, because the other voters have much better links.

                the leader's messages are                 a quorum without the leader receives
                late for two election timeouts            `BETTER_RATIO` times the leader's traffic
    content ──────────────────────────────────► trial ────────────────────────────────────────► objects

The links between followers are idle, so only a *trial* with padded pings shows whether they are as narrow as the
leader's. If all links are slow, the trial fails, and the leader stays.

A *distant* leader causes a trial, too, although its messages are not late. TCP must confirm such a short delay, because
a busy leader answers pings just as slowly, and another one would be as busy. This finds a route that has become
longer, which `raftkv.node.membership.placement` sees only after minutes. The two agree: if an operator has chosen the
leader, or given it a higher priority, the distance at which it began to lead does not count.

An objection alone has no effect. If a quorum objects, its members ignore the leader, and elect another one (`peers`).
The leader takes no part, because its messages might wait in a queue for many seconds. For Raft, this is a loss of
messages, so it cannot affect safety.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from raftkv.node.health.round_trips import REMOTE_S, to_quorum
from raftkv.node.ports import TransportPort
from raftkv.raft import Raft
from raftkv.raft.types import NO_NODE, NodeId

PING_EVERY_S: Final = 0.15
"""Minimum interval between pings to the leader while there are requests. A node without load sends one at each of its
checks.
"""
ARRIVING_S: Final = 0.1
"""A large message counts as late for this time after each report of its progress."""
BUSY_DELAY_S: Final = 0.5
"""Further delay that is allowed to a leader which reports stalls. Its watchdogs decide about these."""
DISTANT_PINGS: Final = 4
DISTANT_SHARE: Final = 1 / 6
"""The leader is distant if `DISTANT_PINGS` in a row take this share of an election timeout, and at least `REMOTE_S`."""
CHOSEN_MARGIN: Final = 1.5
"""The round trip to a leader that an operator has chosen may grow by this factor."""
BETTER_RATIO: Final = 3.0
TRIAL_S: Final = 0.05
TRIAL_ROUND_TRIPS: Final = 4
"""A trial may take `TRIAL_S` and this many round trips, because TCP starts slowly on an idle link."""
TRIAL_BYTES_MIN: Final = 64 << 10
TRIAL_BYTES_MAX: Final = 1 << 20
"""A leader whose traffic would need a larger trial has no narrow link."""
TRIAL_SHARE: Final = 0.1
"""Failed trials occupy a link for at most this share of the time."""
OBJECTION_S: Final = 3.0
"""How long an objection lasts after the start of its trial."""
GRACE_S: Final = 30.0
"""The successor of a replaced leader is safe for this time. The time doubles if it is then replaced, too, because the
cause seems to be the work of a leader, such as sending a snapshot, which must be able to end.
"""


class LeaderLink:
    """Watches the link to the leader. `timeout_s` is the configured election timeout."""

    def __init__(self, raft: Raft, transport: TransportPort, *, timeout_s: float, clock: Callable[[], float]) -> None:
        self._now = clock
        self._raft = raft
        self._transport = transport
        self._timeout_s = timeout_s
        self._replaced = NO_NODE
        self._replaced_at = -math.inf
        self._grace_s = GRACE_S
        self.follow(NO_NODE)

    def follow(self, leader: NodeId, chosen_s: float = 0.0) -> None:
        """Begin anew, with another leader, term or stream. `chosen_s` is a round trip that an operator accepts."""
        self._accepted_s = CHOSEN_MARGIN * chosen_s if chosen_s > REMOTE_S else 0.0
        self._leader = leader
        self._ping_s: float | None = None
        """Age of the unanswered ping, without the stalls of this node."""
        self._is_ping_late = False
        self._ping_at = self._arriving_until = self._trial_at = self._objects_until = -math.inf
        self._late_s = 0.0
        self._late_since = self._distant_since = (0.0, 0)
        """The time at which `_late_s` or `_distances_s` began to grow, and the bytes exchanged with the leader by then."""
        self._distances_s: deque[float] = deque(maxlen=DISTANT_PINGS)
        """The latest round trips in a row that were those of a distant leader."""

    @property
    def objects(self) -> bool:
        return self._now() < self._objects_until

    @property
    def is_suspect(self) -> bool:
        """Whether a ping has taken longer than one call of `tick`, or the leader's messages were late."""
        return bool(self._ping_s or self._late_s)

    def progressed(self) -> None:
        self._arriving_until = self._now() + ARRIVING_S

    def replaced(self) -> None:
        """Record that a quorum has objected."""
        if self._leader != self._replaced:
            is_repeated = self._now() - self._replaced_at < 2 * self._grace_s
            self._grace_s = 2 * self._grace_s if is_repeated else GRACE_S
        self._replaced, self._replaced_at = self._leader, self._now()

    def tick(
        self, passed_s: float, round_trips_s: Mapping[NodeId, float], *, is_used: bool, strain: float, is_lost: bool
    ) -> None:
        """Advance the time. `is_used` tells whether there are requests, `strain` measures the leader's stalls
        (`peer_loads`), and `is_lost` means that this node has stopped waiting for it.
        """
        now, leader = self._now(), self._leader
        is_measuring = self._ping_s is not None or self._is_ping_late or self._late_s or self._distances_s
        if not (is_used or is_lost or is_measuring or now < self._arriving_until):
            return
        reach_s = to_quorum(round_trips_s, self._raft.membership, self._raft.node_id, leader)
        # If all members are far apart, every ping would be late, and one hiccup would then begin a trial.
        usual_s = BETTER_RATIO * reach_s if reach_s < math.inf else 0.0
        limit_s = max(self._timeout_s / 2, self._accepted_s, usual_s) + BUSY_DELAY_S * min(strain, 1.0)
        late_s = self._ping(passed_s, limit_s, is_used=is_used)
        if len(self._distances_s) == DISTANT_PINGS and not late_s:
            self._try_others(round_trips_s, reach_s, self._rate(self._distant_since, limit_s), min(self._distances_s))
            self._distances_s.clear()
        if is_lost or (now < self._arriving_until and not strain):
            late_s = max(late_s, passed_s)
        if not late_s:
            if self._ping_s is None:
                self._late_s = max(0.0, self._late_s - passed_s / 2)
            return
        if not self._late_s:
            self._late_since = (now, self._transport.exchanged_bytes(leader))
        self._late_s += late_s
        if self._late_s < 4 * limit_s:
            return
        self._late_s = 0.0
        delay_s = max(limit_s, self._ping_s or 0.0, round_trips_s.get(leader, 0.0))
        self._try_others(round_trips_s, reach_s, self._rate(self._late_since, limit_s), delay_s)

    def _rate(self, start: tuple[float, int], least_s: float) -> float:
        """Return the bytes per second that were exchanged with the leader."""
        since, bytes_before = start
        return (self._transport.exchanged_bytes(self._leader) - bytes_before) / max(self._now() - since, least_s)

    def _ping(self, passed_s: float, limit_s: float, *, is_used: bool) -> float:
        """Send a ping if one is due. Returns the time of a late ping that was not returned before."""
        if self._ping_s is None:
            is_due = self._is_ping_late or (is_used and self._now() >= self._ping_at)
            if is_due and self._transport.ping(self._leader, 0, partial(self._answered, self._leader)):
                self._ping_s, self._is_ping_late, self._ping_at = 0.0, False, self._now() + PING_EVERY_S
            return 0.0
        self._ping_s += passed_s
        if self._is_ping_late:
            return passed_s
        self._is_ping_late = self._ping_s > limit_s
        return self._ping_s if self._is_ping_late else 0.0

    def _answered(self, leader: NodeId, took_s: float) -> None:
        if leader != self._leader:
            return
        self._ping_s = None
        near_s = max(REMOTE_S, DISTANT_SHARE * self._timeout_s, self._accepted_s)
        if took_s <= near_s or (tcp_s := self._transport.tcp_round_trip_s(leader)) <= near_s:
            self._distances_s.clear()
            return
        if not self._distances_s:
            self._distant_since = (self._now(), self._transport.exchanged_bytes(leader))
        self._distances_s.append(min(took_s, tcp_s))

    def _try_others(
        self, round_trips_s: Mapping[NodeId, float], reach_s: float, bytes_per_s: float, delay_s: float
    ) -> None:
        raft, leader = self._raft, self._leader
        is_in_grace = leader != self._replaced and self._now() - self._replaced_at <= self._grace_s
        if is_in_grace or self._now() < self._trial_at:
            return
        allowed_s = TRIAL_S + TRIAL_ROUND_TRIPS * reach_s
        size = max(TRIAL_BYTES_MIN, BETTER_RATIO * bytes_per_s * len(round_trips_s) * allowed_s)
        if BETTER_RATIO * reach_s >= delay_s or size > TRIAL_BYTES_MAX:
            return
        began, times_s = self._now(), {}

        def answered(node: NodeId, took_s: float) -> None:
            times_s[node] = took_s
            quorum_s = to_quorum(times_s, raft.membership, raft.node_id)
            if leader == self._leader and quorum_s < math.inf:
                self._trial_at = began + quorum_s / TRIAL_SHARE
                if quorum_s <= allowed_s:
                    self._objects_until = began + OBJECTION_S
                    self._trial_at = max(self._trial_at, began + OBJECTION_S / 2)

        self._trial_at = began + GRACE_S
        for node in sorted(raft.membership.voters & round_trips_s.keys() - {leader}):
            self._transport.ping(node, int(size), partial(answered, node))
