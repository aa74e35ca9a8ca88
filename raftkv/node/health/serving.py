"""The one state that says whether this member serves. Requests, streams, health checks and metrics read it.

               a wait of a second (`waits`),            the wait has reached
               or no contact (`isolation`)              `REFUSE_AFTER_S`
    serving ─────────────────────────────► impaired ──────────────────────► refusing
       ▲                                      │                                │
       └──────────────────────────────────────┴─────── the cause has ended ────┘

Most stalls end by themselves, and etcd's clients hand a refusal to their program. An impaired member therefore lets
requests wait, and sends away only the clients that are known to try again. Elections do not depend on this.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.errors import NO_LEADER

log = logging.getLogger("raftkv.node")

REFUSE_AFTER_S: Final = 4.0
"""A gap of two seconds can stall TCP for 3.3 s, because it doubles the pause between retransmissions."""
ELECTION_S: Final = 1.5
"""Further time for an election after such a gap, if this member reaches a quorum again."""
LEADERLESS_TIMEOUTS: Final = 3
"""Calls that require a leader wait for at least this many election timeouts, as streams do in etcd."""
DEFRAGMENTING_S: Final = 1.0
"""After a defragmentation of this length, balancers are told to use another member, as `/readyz` tells them."""
ISOLATED: Final = "it is cut off from the other members"
NO_QUORUM: Final = "it cannot reach a quorum"


class Impairment(NamedTuple):
    """Why requests wait at this member, and for how long they have. An empty reason means that they do not."""

    reason: str = ""
    waited_s: float = 0.0


NO_IMPAIRMENT: Final = Impairment()


class Serving:
    """Decides what this member refuses. `timeout_s` is the configured election timeout.

    Attributes:
        has_had_leader: whether this member has had one since its start.
        reason: why this member is impaired or refuses; otherwise empty.
        refusal: the error text for writes and linearizable reads; empty unless this member refuses them.
        is_leaderless: whether there has been no leader for so long that calls which require one fail.
        is_defragmenting: set during a defragmentation, for which requests wait until their own deadlines.
        is_data_wrong: set while this member's data differs from that of a quorum. It then serves no keys.
        is_handing_over: set while the server sends its clients to other members, and still serves them.
        is_leaving: set while this member expects to stop, and therefore declines leadership.
        is_stopping: set when the server begins to stop.
    """

    def __init__(self, *, timeout_s: float) -> None:
        self._leaderless_max_s = max(REFUSE_AFTER_S + ELECTION_S, LEADERLESS_TIMEOUTS * timeout_s)
        self._leaderless_s = self._defragmenting_s = 0.0
        self.has_had_leader = False
        self._listeners: list[Callable[[], None]] = []
        self.reason = self.refusal = ""
        self.is_leaderless = self.is_defragmenting = self.is_data_wrong = self.is_stopping = False
        self.is_handing_over = self.is_leaving = False

    @property
    def is_serving(self) -> bool:
        """The answer for balancers. It stays True in a short stall, or they might have no member left."""
        is_withdrawn = self.is_leaderless or self.is_data_wrong or self.is_handing_over or self.is_stopping
        is_withdrawn |= self.is_defragmenting and self._defragmenting_s >= DEFRAGMENTING_S
        return self.has_had_leader and not self.refusal and not is_withdrawn

    @property
    def is_cut_off(self) -> bool:
        return self.reason in (ISOLATED, NO_QUORUM)

    @property
    def advice(self) -> str:
        """The error text that sends a client elsewhere; empty unless another member might be better. After `no leader`,
        etcd's client would give up its watches and leases instead of moving them.
        """
        if self.reason in ("", NO_QUORUM):
            return ""
        return f"raftkv: use another member, because this one cannot serve: {self.reason}"

    def stream_refusal(self, *, requires_leader: bool, resumes: bool) -> str:
        """Return the error text that ends a stream, if any. `resumes`: its client is known to open it again."""
        if requires_leader and self.is_leaderless:
            return NO_LEADER
        return self.advice if resumes or self.refusal else ""

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` whenever `tick` has changed the state."""
        self._listeners.append(listener)

    def tick(self, passed_s: float, impairment: Impairment, *, has_leader: bool) -> None:
        before, was_refusing = (self.reason, self.refusal, self.is_leaderless), bool(self.refusal)
        self.has_had_leader |= has_leader
        self._leaderless_s = 0.0 if has_leader else self._leaderless_s + passed_s
        self._defragmenting_s = self._defragmenting_s + passed_s if self.is_defragmenting else 0.0
        self.reason, self.refusal = impairment.reason, ""
        if self.reason and (was_refusing or impairment.waited_s >= REFUSE_AFTER_S):
            self.refusal = NO_LEADER if self.is_cut_off else self.advice
        self.is_leaderless = self.refusal == NO_LEADER or self._leaderless_s >= self._leaderless_max_s
        if self.refusal and not was_refusing:
            log.warning("this member refuses requests, so that clients use another one: %s", self.reason)
        elif was_refusing and not self.refusal:
            log.info("this member accepts requests again")
        if before != (self.reason, self.refusal, self.is_leaderless):
            for listener in self._listeners:
                listener()
