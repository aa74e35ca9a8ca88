"""Exchange of member tables between nodes, and forwarding of membership changes to the leader.

    a joining node ──────────────── Meet ───────────► any member: who are the members?
    a node without a peer's stream ─ Meet ──────────► that peer: both learn from the newer table
    a node that has started ─────── Meet ───────────► the members that connect to it: connect now
    a node that got a request ───── ChangeMembers ──► the leader

A `Roster` is a member table, with its log index, the random ID of the sender's process (its *run*), and a `claim`: the
summary of its log, by which members detect a diverged *history* or another cluster's *founder* (`raftkv.lineage`).
`to_clone` tells a caller that it is a second process with a member's data (`clones`).

A node that was down may know none of the current members, or only their old addresses, and would refuse their
connections. It therefore uses a newer member table from another node until its own log has caught up. Such a table also
shows whether the node was removed in the meantime.

Anyone who can connect to the peer port can call these methods. If an unverified caller sends a newer table, the node
asks its known members for their tables. It uses the unverified table only while some known member is not connected. It
accepts a report of its own removal only from a known member that it has asked. A forwarded change counts as a
member's only if it has the ID of that member's data directory.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager

from raftkv import wire
from raftkv.errors import LEADER_CHANGED, FailedPrecondition, Outcome, PeerError, RequestError, Unavailable
from raftkv.lineage import LogSummary, founder_of, is_stranger, lacks_commit
from raftkv.net.hindrance import FailureKind, failure_kind_of
from raftkv.net.listeners.call import Call
from raftkv.net.listeners.listener import Listener
from raftkv.net.listeners.rpc import Rpc
from raftkv.net.listeners.tls import Tls
from raftkv.pb import peer_pb2, rpc_pb2, store_pb2
from raftkv.raft.types import NodeId
from raftkv.transport.clones import CLONE_CHECK_S, ask_member
from raftkv.transport.dialing import ClientContext
from raftkv.transport.events import Removed
from raftkv.transport.failure_detection import is_refused
from raftkv.transport.handshake import Histories, other_cluster
from raftkv.transport.link import PeerLink
from raftkv.transport.peer_calls import call_peer, peer_rpc, remaining_s
from raftkv.transport.peer_stream import MESSAGE_BYTES_MAX, NotConnected

log = logging.getLogger("raftkv.transport")

ASK_EVERY_S = 1.0
ASK_WAIT_S = 1.0
ROUND_WAIT_S = 1.25
"""A call that takes longer, as with a slow name server, continues without delaying the calls to other peers."""
CALL_AGAIN_S = 0.05
LEAD_WAIT_S = 5.0
"""Timeout for a membership change if the caller sent no deadline."""
ROSTER_MEMBERS_MAX = 100
"""A larger table from another node is ignored, because this node would try to connect to every member in it."""

Lead = Callable[[store_pb2.MemberChange, float, bool], Awaitable[store_pb2.MemberTable]]
"""Carries out a change, given a timeout in seconds, and whether a member has sent it."""


async def ask_for_roster(address: str, ours: peer_pb2.Roster, *, tls: ClientContext | None = None) -> peer_pb2.Roster:
    """Send this node's member table to the node at `host:port`, and return the member table of that node.

    Raises:
        NotConnected: the node did not respond, or belongs to another cluster.
    """
    try:
        roster: peer_pb2.Roster = await call_peer(address, "Meet", ours, timeout_s=ASK_WAIT_S, tls=tls)
    except (PeerError, RequestError) as error:
        raise NotConnected(f"{address}: {error}").because(error) from None
    return roster


@asynccontextmanager
async def without_data(
    urls: Sequence[str], tls: Tls | None, on_call: Callable[[peer_pb2.Roster], object], *, sender: NodeId = 0
) -> AsyncIterator[None]:
    """Answer other nodes with an empty member table during the `with` block, because this node has no data yet.

    Listens on the peer URLs `urls`, and calls `on_call` with the member table of each caller. It may refuse
    the call with a RequestError. `sender` is the member ID that follows from the node's flags.

    Raises:
        ListenError: cannot listen on a URL.
    """

    async def meet(theirs: peer_pb2.Roster, _call: Call) -> peer_pb2.Roster:
        on_call(theirs)
        return peer_pb2.Roster(sender=sender)

    rpc = peer_rpc("Meet", meet)
    listener = Listener(
        urls, flag="--listen-peer-urls", rpcs={rpc.method.path: rpc}, message_bytes_max=MESSAGE_BYTES_MAX, tls=tls
    )
    listener.bind()
    await listener.open()
    try:
        yield
    finally:
        await listener.close(0.0)


async def forward_change(
    address: str,
    cluster_id: int,
    change: store_pb2.MemberChange,
    *,
    timeout_s: float,
    tls: ClientContext | None = None,
    sender: peer_pb2.Hello | None = None,
) -> store_pb2.MemberTable:
    """Ask the leader at `host:port` to carry out a membership change. `sender` is None for a node without data.

    Raises:
        RequestError: the leader refused the change. `Unavailable` with outcome UNKNOWN means that no response arrived.
    """
    request = peer_pb2.ChangeMembersRequest(cluster_id=cluster_id, change=change, sender=sender)
    try:
        response = await call_peer(address, "ChangeMembers", request, timeout_s=timeout_s, tls=tls)
    except (PeerError, RequestError):
        raise Unavailable(LEADER_CHANGED, outcome=Outcome.UNKNOWN) from None
    match response.WhichOneof("result"):
        case "done":
            table: store_pb2.MemberTable = response.done
            return table
        case "failure":
            raise wire.decode_error(response.failure)
        case _:
            raise Unavailable(LEADER_CHANGED, outcome=Outcome.UNKNOWN)


class Discovery:
    """Asks other nodes for newer member tables, and uses one until this node has applied the same changes itself.

    Call its methods only on the event loop.

    Args:
        own: returns this node's member table, at its applied index.
        on_removed: called if the table of a known member shows that this node was removed.
        on_newer: called when the result of `newer_members` or `unverified_members` might have changed.
        on_call: called when another node of this cluster has sent its member table.
        on_answer: called when a member to which this node has no stream has answered.
        histories: the table of a member with another history is not used.
        lead: carries out a membership change if this node is the leader.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        own: Callable[[], peer_pb2.Roster],
        links: Callable[[], Collection[PeerLink]],
        on_removed: Callable[[Removed], None],
        on_newer: Callable[[], None],
        on_call: Callable[[], None],
        on_answer: Callable[[PeerLink], None],
        histories: Histories,
        lead: Lead | None,
        run_id: int = 0,
        tls: ClientContext | None = None,
    ) -> None:
        self._node_id = node_id
        self._run_id = run_id
        self._own = own
        self._links = links
        self._on_removed = on_removed
        self._on_newer = on_newer
        self._on_call = on_call
        self._on_answer = on_answer
        self._histories = histories
        self._lead = lead
        self._tls = tls
        self._newer: peer_pb2.Roster | None = None
        """Newest member table that this node has received from a known member."""
        self._unverified: peer_pb2.Roster | None = None
        """Newest member table that this node has received from a node that it cannot verify."""
        self._must_ask_again = False

    @property
    def removed(self) -> Collection[NodeId]:
        """IDs of the members that were removed from the cluster."""
        return self._own().table.removed

    def newer_members(self) -> dict[NodeId, rpc_pb2.Member]:
        """Return the other members in a known member's table, if this table is newer than this node's own table."""
        self._newer = self._if_later(self._newer)
        return self._others(self._newer)

    def unverified_members(self) -> dict[NodeId, rpc_pb2.Member]:
        """Return the other members in an unverified node's table, if this table is newer than this node's own table."""
        self._unverified = self._if_later(self._unverified)
        return self._others(self._unverified)

    def _if_later(self, roster: peer_pb2.Roster | None) -> peer_pb2.Roster | None:
        return None if roster is None or roster.index <= self._own().index else roster

    def _others(self, roster: peer_pb2.Roster | None) -> dict[NodeId, rpc_pb2.Member]:
        if roster is None:
            return {}
        ignored = {self._node_id, *self._own().table.removed}
        return {member.ID: member for member in roster.table.members if member.ID not in ignored}

    async def keep_asking(self) -> None:
        """Every second, ask each peer that has no open stream to this node for its member table. If an unverified node
        has sent a newer table, also ask all known members for theirs.
        """
        now = asyncio.get_running_loop().time
        began = now()
        calls: dict[PeerLink, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                # Count the interval from the start of the previous round. A call to a host that is down lasts until its
                # timeout, and an additional pause would delay noticing that the host is back.
                await asyncio.sleep(began + ASK_EVERY_S - now())
                began = now()
                in_doubt, self._must_ask_again = self._must_ask_again, False
                calls = {link: call for link, call in calls.items() if not call.done()}
                for link in self._links():
                    if link not in calls and (not link.is_connected or (in_doubt and not link.is_unverified)):
                        calls[link] = tasks.create_task(self.ask(link))
                if calls:
                    await asyncio.wait(calls.values(), timeout=ROUND_WAIT_S)
                if self._unverified is not None and not self._lacks_members():
                    self._unverified = None
                    self._on_newer()

    async def keep_calling(self, link: PeerLink) -> None:
        """Wait until a dead peer on this host opens its port again, and then exchange member tables with it at once.

        A peer that restarts without its data might otherwise serve as a new cluster until `keep_asking` reaches it.
        """
        while link in self._links() and not link.is_connected:
            if not await is_refused([link.address], ()):
                await self.ask(link)
                return
            await asyncio.sleep(CALL_AGAIN_S)

    def _lacks_members(self) -> bool:
        """Whether any known member is not connected. A majority is not enough: the leader might be missing."""
        return any(not (link.is_unverified or link.is_connected) for link in self._links())

    async def ask(self, link: PeerLink) -> None:
        """Exchange member tables with a peer, if the peer responds."""
        is_verified = link.is_verified  # Another task might change the address before the response arrives.
        try:
            roster = await ask_for_roster(link.address, self._with_summary(), tls=self._tls)
        except PeerError as error:
            log.debug("cannot get the member table: %s", error)
            if self._node_id > link.node:
                if not link.is_connected:
                    # Normally, the peer opens the connection to this node. If the connection is missing, the error of
                    # this request is the only available explanation.
                    link.error = str(error).removeprefix(f"{link.address}: ")
                    if failure_kind_of(error) is FailureKind.OTHER_SECRET:
                        link.hindrance = FailureKind.OTHER_SECRET
                    elif link.hindrance is FailureKind.OTHER_SECRET:
                        link.hindrance = FailureKind.UNKNOWN
                link.try_other_address(is_verified=link.is_connected)
            return
        if is_verified:
            self._accept(roster, link)
        else:
            self._note_unverified(roster)

    def _with_summary(self) -> peer_pb2.Roster:
        own = self._own()
        return peer_pb2.Roster(
            cluster_id=own.cluster_id,
            index=own.index,
            table=own.table,
            list_ids=own.list_ids,
            claim=self._histories.summary(),
            sender=self._node_id,
            run_id=self._run_id,
        )

    def _accept(self, roster: peer_pb2.Roster, link: PeerLink) -> None:
        """Use the member table of a known member if it is newer than this node's.

        A removal counts even in an older table, because member IDs are never reused. After `--force-new-cluster`, the
        remaining member's table is correct, although its index can be lower than those of the removed members.
        """
        if roster.cluster_id != self._own().cluster_id:
            return
        self._histories.met(roster)
        why = self._histories.conflict(roster.claim)
        is_foreign = bool(why) or is_stranger(roster.claim, founder_of(self._histories.summary(is_short=True)))
        is_expected_peer = roster.sender == link.node
        is_survivor = _is_survivor(roster, self._own(), link)
        if is_foreign and not (is_expected_peer or is_survivor):  # A stale name has led to another installation.
            return
        if roster.to_clone and not is_foreign:
            self._histories.cloned(link.name)
        removed = None
        if self._node_id in roster.table.removed:
            removed = self._histories.removal(link.name, roster.claim, is_survivor=is_survivor)
        if removed is not None:
            self._on_removed(removed)
        elif why:
            # A removed member stops by itself, and a node with another ID is not this peer.
            if link.node not in self.removed and link.node not in roster.table.removed:
                self._histories.diverged(link.node, roster.claim, why, has_clone=roster.to_clone)
        else:
            if not link.is_connected:
                self._histories.answered(link.node, roster.claim)
                if is_expected_peer and not roster.to_clone:
                    self._on_answer(link)
            if self._is_newer(roster) and (self._newer is None or roster.index > self._newer.index):
                self._newer = roster
                self._on_newer()

    def _note_unverified(self, roster: peer_pb2.Roster) -> None:
        """Process a member table from an unverified node."""
        if not self._is_newer(roster) or self._histories.conflict(roster.claim):
            return
        self._must_ask_again = True
        is_newer = self._unverified is None or roster.index > self._unverified.index
        if is_newer and self._lacks_members() and self._node_id not in roster.table.removed:
            self._unverified = roster
            self._on_newer()

    def _is_newer(self, roster: peer_pb2.Roster) -> bool:
        own = self._own()
        is_ours = roster.cluster_id == own.cluster_id and len(roster.table.members) <= ROSTER_MEMBERS_MAX
        return is_ours and roster.index > own.index

    def rpcs(self) -> list[Rpc]:
        return [peer_rpc("Meet", self._serve_meet), peer_rpc("ChangeMembers", self._serve_change)]

    async def _serve_meet(self, theirs: peer_pb2.Roster, _call: Call) -> peer_pb2.Roster:
        if theirs.cluster_id == self._own().cluster_id:
            self._histories.met(theirs)
        link = next((one for one in self._links() if one.node == theirs.sender), None)
        if link is not None and link.is_connected and link.run_id != theirs.run_id:
            return await self._answer_second_run(link, theirs)
        if theirs.cluster_id:
            if len(theirs.table.members) <= ROSTER_MEMBERS_MAX:
                self._histories.missed(theirs)
            _check_cluster(theirs.cluster_id, self._own())
            self._on_call()
            self._note_unverified(theirs)
        return self._with_summary()

    async def _answer_second_run(self, link: PeerLink, theirs: peer_pb2.Roster) -> peer_pb2.Roster:
        """Answer a caller while another run of its member is connected. The caller's table is not used."""
        found = await ask_member(link, self._own().cluster_id, self._tls, CLONE_CHECK_S, founder_of(theirs.claim))
        roster = self._with_summary()
        roster.to_clone = found is not None and found.run_id != theirs.run_id
        return roster

    async def _serve_change(self, request: peer_pb2.ChangeMembersRequest, call: Call) -> peer_pb2.ChangeMembersResponse:
        _check_cluster(request.cluster_id, self._own())
        try:
            if self._lead is None:
                raise Unavailable(LEADER_CHANGED, outcome=Outcome.NOT_APPLIED)
            is_member = self._histories.is_known(request.sender)
            table = await self._lead(request.change, remaining_s(call, LEAD_WAIT_S), is_member)
        except RequestError as error:
            return peer_pb2.ChangeMembersResponse(failure=wire.encode_error(error))
        return peer_pb2.ChangeMembersResponse(done=table)


def _is_survivor(theirs: peer_pb2.Roster, own: peer_pb2.Roster, link: PeerLink) -> bool:
    """Whether the node at a peer's address seems to continue this cluster after `--force-new-cluster`.

    It is the peer itself or a new member in its place, and its cluster has none of the other members. A copy of the
    peer's data that was started with this flag is the same, except that the real peer is still connected, or has
    committed entries that the copy lacks.
    """
    members = {one.ID for one in own.table.members}
    kept = members & {one.ID for one in theirs.table.members}
    is_expected_peer = theirs.sender == link.node
    has_same_url = not _urls_of(theirs, theirs.sender).isdisjoint(_urls_of(own, link.node))
    has_taken_place = has_same_url and link.node in theirs.table.removed
    is_forced = (is_expected_peer or has_taken_place) and kept <= {link.node}
    # The peer's last log summary is not stored. Otherwise, a survivor with an older volume would count as a copy for ever.
    contradicts_peer = link.summary is not None and lacks_commit(
        LogSummary.of(theirs.claim), LogSummary.of(link.summary)
    )
    is_copy = link.is_connected or contradicts_peer
    return is_forced and not is_copy


def _urls_of(roster: peer_pb2.Roster, node: NodeId) -> set[str]:
    return {url for one in roster.table.members if node == one.ID for url in one.peerURLs}


def _check_cluster(cluster_id: int, own: peer_pb2.Roster) -> None:
    if cluster_id != own.cluster_id:
        raise FailedPrecondition(other_cluster(cluster_id, own.cluster_id), outcome=Outcome.NOT_APPLIED)
