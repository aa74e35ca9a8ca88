"""Events that the transport reports to the node."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from raftkv.immutable import immutable
from raftkv.raft.messages import InstallSnapshot, Message
from raftkv.raft.types import NodeId


@immutable
class Received:
    """Raft messages from one peer, in the order in which the peer sent them."""

    messages: Sequence[Message]


@immutable
class SnapshotReceived:
    """A complete, verified snapshot. The node that receives this event must move or delete the file at `path`."""

    message: InstallSnapshot
    path: Path


@immutable
class PeerConnected:
    """A stream to a peer is open."""

    node: NodeId
    has_restarted: bool = False
    """Whether the last stream led to another process."""


@immutable
class PeerProgress:
    """More bytes of a large message from or to a peer have arrived. Heartbeats might wait behind this message."""

    node: NodeId


@immutable
class RoundTripMeasured:
    """The round trip to a peer has changed. It is 0 at the start of a stream."""

    node: NodeId
    round_trip_s: float
    lasting_s: float = 0.0
    """The shortest round trip of several seconds of pings, which a busy host does not lengthen; 0 until it is known."""
    is_short: bool = False
    """Whether the round trip is known to be negligible; see `link_monitor.SHORT_S`."""


@immutable
class PeerLost:
    """The stream to a peer broke. Messages that were being sent might be lost."""

    node: NodeId
    reason: str = ""


@immutable
class PeerDead:
    """A peer's process has ended. Follows `PeerLost`."""

    node: NodeId
    evidence: str = ""


@immutable
class PeerLoad:
    """How busy a member is; see `raftkv.node.write_throttle` and `raftkv.node.health.peer_loads`."""

    node: NodeId
    backlog_s: float
    """The time that the member needs to apply its committed entries."""
    strain: float
    """Its longest recent stall, as a multiple of the limit for a healthy member."""
    member: NodeId = 0
    """The follower that has the backlog, if it is not the sender."""
    applying_s: float = 0.0
    """For how long committed entries wait to be applied."""
    is_handing_over: bool = False
    """Whether the member is stopping, and sends its clients to the others."""


@immutable
class PeerCondition:
    """A member's report of itself; see `Condition` in `peer.proto`."""

    node: NodeId
    term: int
    commit_index: int
    wait_s: float = 0.0
    """A leader's longest recent wait, or another member's election timeout (`raftkv.node.health.waits`)."""
    objects: bool = False
    """Whether it has much better links to a quorum than to its leader, and wants another one."""
    speed: float = 0.0
    """Bytes that it applies per second; 0 unless entries wait."""
    is_chosen: bool = False
    """Whether an operator has chosen the leader of `term`."""


@immutable
class SnapshotSlow:
    """A peer takes its snapshot very slowly. This is repeated while it lasts."""

    node: NodeId


@immutable
class DataRefused:
    """A peer refuses this node, because this node's data was lost or replaced."""

    why: str


@immutable
class TooOld:
    """A peer refuses this node, because this node's program does not support the cluster version."""

    why: str


@immutable
class Removed:
    """A peer reports that this node was removed from the cluster."""

    source: str
    is_final: bool = False
    """Whether the removal must be recorded for later starts."""


@immutable
class TransportFailed:
    """A background task of the transport has failed with an unexpected error. The node must stop."""

    error: BaseException


PeerEvent = (
    PeerConnected | PeerProgress | RoundTripMeasured | PeerLost | PeerDead | PeerLoad | PeerCondition | SnapshotSlow
)

TransportEvent = Received | SnapshotReceived | PeerEvent | DataRefused | TooOld | Removed | TransportFailed
