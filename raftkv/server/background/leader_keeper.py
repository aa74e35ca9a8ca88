"""Moves leadership to the best voter, as `raftkv.node.membership.placement` decides.

Each member sends its *candidacy* to its peers: its leader priority, the members that it reaches, and the bounds of its
round trip to a quorum. The candidacy is part of its profile (`raftkv.server.profiles`).
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine
from typing import Any, Final

from raftkv.node import Node
from raftkv.node.membership.placement import Move, Placement, Reason
from raftkv.pb.peer_pb2 import Candidacy, Profile
from raftkv.raft import RoleName
from raftkv.raft.types import NO_NODE, NodeId
from raftkv.server.last_drill import LastDrill
from raftkv.transport import PeerTransport
from raftkv.transport.link_monitor import Distance

log = logging.getLogger("raftkv.node")

SILENT_S: Final = 2.5
"""After this silence, a link counts as broken. The placement needs the same reason in several checks in a row, so a
transfer follows after at least 5.5 s, whereas a cut of two seconds stalls TCP for about 3.3 s.
"""
DRILL_CHECK_S: Final = 5.0


class LeaderKeeper:
    """Transfers leadership. It has a task only while `Placement` remembers a transfer, so that an idle node does not
    wake up.

    `current` returns the followers that are healthy and have caught up.
    """

    def __init__(
        self,
        node: Node,
        transport: PeerTransport,
        *,
        priority: int,
        current: Callable[[], set[NodeId]],
        last_drill: LastDrill,
        in_background: Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]],
    ) -> None:
        self._last_drill = last_drill
        self._in_background = in_background
        self._forgetting: asyncio.Task[None] | None = None
        self._current = current
        self._node = node
        self._transport = transport
        self._now = asyncio.get_running_loop().time
        self._placement = Placement(node.raft, priority=priority)

    def with_candidacy(self, profile: Profile) -> Profile:
        """Add the candidacy to this member's profile."""
        serving = self._node.serving
        profile.candidacy.CopyFrom(self._placement.own)
        profile.candidacy.declines = bool(self._node.health.severity) or serving.is_leaving or not serving.is_serving
        return profile

    def withdraw(self) -> None:
        """Decline leadership from now on. A candidate reports this at once."""
        self._node.serving.is_leaving = True
        if self._placement.own.quorum_s_max < math.inf:
            self._transport.announce()

    def update_and_announce(self) -> None:
        """Send the candidacy to the peers, and transfer leadership if another voter is better. Call it once a second."""
        node, placement = self._node, self._placement
        links, reports = self._working_links(), self._reports()
        placement.poll(self._now(), links, reports)
        node.peers.set_preferred({peer for peer, one in reports.items() if one.priority > placement.own.priority})
        self._transport.announce()
        if node.raft.role is not RoleName.LEADER:
            return
        current = self._current()
        # Another leader would begin a snapshot anew, and might lack the entries that follow it.
        is_needed = any(peer in links and peer not in current for peer in node.snapshot_receivers)
        may_move = not (is_needed or node.raft.status().transfer_target)
        move = placement.decide(current if may_move else (), is_chosen=node.peers.is_leader_chosen)
        if move is not None:
            name, reason = node.name_of(move.target), self._described(move, reports[move.target])
            log.info("transferring leadership: %s", reason)
            node.flight.note("placement", target=name, reason=reason)
            node.transfer_leadership(move.target)
            if self._forgetting is None or self._forgetting.done():
                self._forgetting = self._in_background(self._forget_after_drills(), "placement")

    async def _forget_after_drills(self) -> None:
        """A failover test (`raftkv drill`) stops the best leader again and again. That must not count as a member that
        fails whenever it leads.
        """
        known = await self._last_drill.poll()
        while self._placement.has_transfers:
            await asyncio.sleep(DRILL_CHECK_S)
            if await self._last_drill.poll() != known:
                self._placement.forget_transfers()

    def successor(self) -> NodeId:
        """See `Placement.successor`. Among equals, the Raft core chooses, unless it might take one that has withdrawn."""
        raft, reports = self._node.raft, self._reports()
        declining = {peer for peer, one in reports.items() if one.declines} & raft.membership.voters
        willing = (self._current() & raft.membership.voters & self._working_links().keys()) - declining
        matches = {peer: one.match_index for peer, one in raft.status().followers.items() if peer in willing}
        # A member that has just failed still counts as current, but lacks the last committed entries.
        best = self._placement.successor({peer for peer, index in matches.items() if index >= raft.commit_index})
        # One that has just started declines, too, but has no steady quorum yet. It might be the only near one.
        if not best and any(reports[peer].quorum_s_max < math.inf for peer in declining):
            return min(matches, key=lambda peer: (-matches[peer], peer), default=NO_NODE)
        return best

    def _reports(self) -> dict[NodeId, Candidacy]:
        return {peer: one.candidacy for peer, one in self._transport.profiles().items() if one.HasField("candidacy")}

    def _working_links(self) -> dict[NodeId, Distance]:
        """On a full link, pings are late, but messages arrive. Another leader would fill it, too."""
        table = self._node.load.peer_table

        def is_sending(peer: NodeId) -> bool:
            silent_s = table[peer].silent_s
            return silent_s is not None and silent_s < SILENT_S

        return {peer: one for peer, one in self._transport.distances().items() if one.steady_s or is_sending(peer)}

    def _described(self, move: Move, its: Candidacy) -> str:
        own, name_of = self._placement.own, self._node.name_of
        target, leader = name_of(move.target), name_of(self._node.raft.node_id)
        match move.reason:
            case Reason.PRIORITY:
                return f"{target} has leader priority {its.priority}, and {leader} has {own.priority}"
            case Reason.DISTANCE:
                its_ms, own_ms = 1000 * its.quorum_s_max, 1000 * own.quorum_s_min
                return f"{target} reaches a quorum in {its_ms:.1f} ms, and {leader} in {own_ms:.1f} ms"
            case Reason.REACH:
                missed = sorted(map(name_of, set(its.reached) - set(own.reached)))
                return f"{target} reaches {', '.join(missed)}, and {leader} does not"
