"""Elections after the death of the leader's process, without waiting for the election timeout.

All followers detect the death within a few milliseconds. They campaign in the order of their ranks, so the first
usually has a majority before the second starts. A voter that has not detected the death yet refuses its vote, so each
follower tries several times. It must still win a pre-vote first.
"""

from __future__ import annotations

import asyncio

from raftkv.node.inbox import Inbox
from raftkv.raft import Raft, RoleName
from raftkv.raft.types import NodeId

TURN_S = 0.015
"""Interval between the campaigns of the followers, plus a round trip. On a quiet host, an election takes half of it."""
TRIES_MAX = 10
"""After this many campaigns without success, the node no longer campaigns early, but waits for the election timeout."""


class FastFailover:
    """Starts an election on this node soon after the leader's process has died."""

    def __init__(self, raft: Raft, inbox: Inbox) -> None:
        self._raft = raft
        self._inbox = inbox
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._turn_s = TURN_S

    def leader_died(self, node: NodeId) -> None:
        """If `node` was the leader, schedule an election on this node."""
        if node != self._raft.leader:
            return
        self._raft.leader_gone()
        successors = self._raft.successors
        if self._raft.node_id not in successors:
            return
        self.cancel()
        turn = successors.index(self._raft.node_id)
        if self._raft.severity:
            turn += len(successors)  # An unhealthy node lets all other nodes try first.
        self._timer = self._loop.call_later(
            turn * self._turn_s, self._campaign, self._raft.term, len(successors), TRIES_MAX
        )

    def set_round_trip(self, round_trip_s: float) -> None:
        self._turn_s = TURN_S + round_trip_s

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _campaign(self, term: int, successors: int, tries: int) -> None:
        """Campaign, unless another node has started a new term."""
        self._timer = None
        if self._raft.term != term or self._raft.role not in (RoleName.FOLLOWER, RoleName.PRE_CANDIDATE):
            return
        self._raft.campaign()
        self._inbox.wake()
        if tries > 1:
            self._timer = self._loop.call_later(successors * self._turn_s, self._campaign, term, successors, tries - 1)
