"""This node's links to its peers, and the time limits that follow from them."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.node.commit_notifier import CommitNotifier
from raftkv.node.health.distance_log import DistanceLog
from raftkv.node.health.fast_failover import FastFailover
from raftkv.node.health.flight_record import FlightRecord
from raftkv.node.inbox import Inbox
from raftkv.node.membership.pending_members import PendingMembers
from raftkv.node.ports import TransportPort
from raftkv.node.requests.requests import Requests
from raftkv.pb import rpc_pb2
from raftkv.raft import Raft
from raftkv.raft.ready import Save
from raftkv.raft.types import NodeId
from raftkv.transport.events import PeerConnected, PeerDead, PeerEvent, PeerLost, PeerProgress, RoundTripMeasured


class Peers:
    """Tells the transport which peers there are, and the Raft core what happens on the links to them."""

    def __init__(
        self,
        raft: Raft,
        transport: TransportPort,
        requests: Requests,
        inbox: Inbox,
        *,
        tick_s: float,
        flight: FlightRecord,
        name_of: Callable[[NodeId], str],
    ) -> None:
        self._raft = raft
        self._transport = transport
        self._requests = requests
        self._tick_s = tick_s
        self._flight = flight
        self._name_of = name_of
        self._commit_notifier = CommitNotifier(transport)
        self.send = self._commit_notifier.send
        self.received = self._commit_notifier.received
        self.send_load = transport.send_load
        self._fast_failover = FastFailover(raft, inbox)
        self._distance_log = DistanceLog(raft.configured_timeout_ticks * tick_s)
        self._round_trips_s: dict[NodeId, float] = {}
        self._last_term = raft.last_term
        self._members: Sequence[rpc_pb2.Member] = ()
        self._pending_members = PendingMembers()
        self._pending_members.appended(raft.entries(raft.applied_index + 1))

    def stop(self) -> None:
        self._commit_notifier.stop()
        self._fast_failover.cancel()

    def members_changed(self, members: Sequence[rpc_pb2.Member], index: int) -> None:
        """Connect to the members of the table at this log index."""
        self._members = members
        self._pending_members.applied(index)
        self._publish()
        self._follow_round_trips()

    def log_changed(self, save: Save) -> None:
        """Announce a new term, and connect to new members. Call it before the messages of the same `Ready` are sent."""
        if save.mark.last_term != self._last_term:
            self._last_term = save.mark.last_term
            self._transport.announce()
        if self._pending_members.appended(save.entries):
            self._publish()

    def handle(self, event: PeerEvent) -> None:
        raft = self._raft
        match event:
            case PeerConnected(node):
                self._flight.peer_connected(node)
                raft.peer_connected(node)
                self._stream_changed(node)
            case PeerProgress(node):
                raft.message_progressed(node)
                if node == raft.leader:
                    self._requests.retry_timer.postpone()
            case RoundTripMeasured(node, round_trip_s, lasting_s):
                self._round_trips_s[node] = round_trip_s
                self._follow_round_trips()
                if node not in raft.membership.learners:
                    self._distance_log.measured(self._name_of(node), lasting_s)
            case PeerLost(node, reason):
                self._flight.peer_lost(node, reason)
                raft.peer_unreachable(node)
                self._stream_changed(node)
            case PeerDead(node, evidence):
                self._flight.peer_dead(node, evidence)
                raft.peer_stopped(node)
                self._fast_failover.leader_died(node)

    def _stream_changed(self, node: NodeId) -> None:
        self._round_trips_s.pop(node, None)
        self._follow_round_trips()
        if node == self._raft.leader:
            self._requests.retry_unresolved()  # Requests are lost while there is no stream.

    def _follow_round_trips(self) -> None:
        """Adapt the time limits to the most distant peer. Learners do not count, because no election needs them."""
        learners = self._raft.membership.learners
        longest_s = max((time_s for node, time_s in self._round_trips_s.items() if node not in learners), default=0.0)
        ticks = round(longest_s / self._tick_s)
        self._raft.set_round_trip(ticks)
        self._requests.retry_timer.set_round_trip(ticks)
        self._fast_failover.set_round_trip(longest_s)

    def _publish(self) -> None:
        everybody = [*self._members, *self._pending_members.beside(self._members)]
        self._transport.set_peers([member for member in everybody if member.ID != self._raft.node_id])
