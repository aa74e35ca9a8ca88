"""The handshake between two members, which checks their cluster, member ID, data and version.

Each side sends a `Hello` (`peer.proto`). It has the *data ID*, a random ID of the data directory, and the ID of the
*run*, which is the current process. Its `claim` is a summary of the log, which shows whether two members have the same
*history* (`raftkv.lineage`). A peer is *verified* if it answers at an address from this node's member table.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol

from raftkv.errors import PeerDataError, PeerDiverged, PeerError, PeerTooOld
from raftkv.net.hindrance import ErrorWithKind, FailureKind
from raftkv.pb import peer_pb2
from raftkv.raft.types import NodeId
from raftkv.transport.events import Removed
from raftkv.version import CLUSTER_VERSION, CLUSTER_VERSION_MIN, OLDEST_RELEASE

PROTOCOL_VERSION = 1
"""Value of the field `protocol_version` in every `Hello`. Peers refuse any other value."""
PROTOCOL_LOWEST, PROTOCOL_HIGHEST = 5, 5
"""Lowest and highest version of the peer protocol that this node supports."""


class UnsupportedRelease(PeerError, ErrorWithKind):
    """A peer is older than `OLDEST_RELEASE`. `PeerTooOld` would stop it, although its cluster can go on without this node."""

    hindrance = FailureKind.OLD_RELEASE

    def __init__(self, member: NodeId) -> None:
        super().__init__(
            f"member {member:x} runs a release before {OLDEST_RELEASE}, which cannot share a cluster with releases after "
            f"{OLDEST_RELEASE}; upgrade all members to {OLDEST_RELEASE} first, or stop all members and start them with "
            "the new release"
        )


class PeerIdentities(Protocol):
    """Stores which data each peer has, to detect that a peer has lost or replaced its data."""

    def record_identity(self, hello: peer_pb2.Hello) -> None:
        """Record the data ID in a peer's `Hello`. Raises PeerDataError if the peer's data was lost or replaced."""

    def forget(self, members: Collection[NodeId]) -> None:
        """Delete the recorded data IDs of members that were removed, or were never confirmed as members."""


class Histories(Protocol):
    """Compares this member's history with those of its peers (`raftkv.lineage`). Called on the event loop."""

    def summary(self, *, is_short: bool = False) -> peer_pb2.Claim:
        """Describe this member's log. A short summary has only its first and its latest terms."""

    def introduce(self, hello: peer_pb2.Hello) -> None:
        """Add this member's summary, and its record of the receiver's data, to a `Hello`."""

    def check(self, hello: peer_pb2.Hello) -> str:
        """Return why the sender has another history; otherwise an empty string. Raises PeerDataError if the sender has
        the same history, but has lost data.
        """

    def is_known(self, hello: peer_pb2.Hello) -> bool:
        """Whether the `Hello` has the data ID that was recorded for its sender. Other callers do not know this ID."""

    def is_recorded(self, hello: peer_pb2.Hello) -> bool:
        """Whether the `Hello` is from the run of its sender that was accepted last."""

    def conflict(self, summary: peer_pb2.Claim) -> str:
        """Return why a summary shows another history; otherwise an empty string."""

    def accepted(self, peer: NodeId, summary: peer_pb2.Claim) -> None:
        """Report that a connected peer has this member's history."""

    def answered(self, peer: NodeId, summary: peer_pb2.Claim) -> None:
        """Report that a verified peer with this member's history has answered a request, but is not connected."""

    def diverged(self, peer: NodeId, summary: peer_pb2.Claim, why: str, *, has_clone: bool = False) -> None:
        """Report that a verified peer has another history. `has_clone`: it has reached another run of this member."""

    def met(self, roster: peer_pb2.Roster) -> None:
        """Report the member table of any caller or peer with this cluster's ID, which might serve another history."""

    def removal(self, source: str, summary: peer_pb2.Claim, *, is_survivor: bool = False) -> Removed | None:
        """Evaluate the report of a verified peer that this member was removed. Returns the event if the report counts.

        `is_survivor`: the peer continues this member's cluster after `--force-new-cluster`.
        """

    def refused(self, peer: NodeId, why: str) -> bool:
        """Report that a verified peer refuses this member's data. Returns whether this member must stop at once."""

    def cloned(self, source: str) -> None:
        """Report that a verified peer has reached another run of this member at the member's address."""

    def missed(self, roster: peer_pb2.Roster) -> None:
        """Report the member table of an unverified caller, which might show that this member has lost data."""


class Handshake:
    """Creates this node's `Hello`, and checks the `Hello` of every other node.

    Args:
        ours: the `Hello` fields that describe this node's data.
        identities: stores the peers' data IDs, and is called on a separate thread.
        histories: compares the histories of the two members.
        cluster_version: returns the version that every member must support.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        cluster_id: int,
        ours: peer_pb2.Hello,
        identities: PeerIdentities,
        histories: Histories,
        cluster_version: Callable[[], int],
    ) -> None:
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._ours = ours
        self._identities = identities
        self.histories = histories
        self._cluster_version = cluster_version
        self._writer = ThreadPoolExecutor(1, thread_name_prefix="raftkv-meet")
        """Thread that records the peers' data IDs, so that a handshake does not wait for other disk operations."""

    def hello(self, receiver: NodeId) -> peer_pb2.Hello:
        hello = peer_pb2.Hello(
            protocol_version=PROTOCOL_VERSION,
            protocol_lowest=PROTOCOL_LOWEST,
            protocol_highest=PROTOCOL_HIGHEST,
            cluster_version_highest=CLUSTER_VERSION,
            cluster_id=self._cluster_id,
            sender=self._node_id,
            receiver=receiver,
        )
        hello.MergeFrom(self._ours)
        self.histories.introduce(hello)
        return hello

    def check(self, hello: peer_pb2.Hello, *, known: Collection[NodeId], expected: NodeId | None = None) -> None:
        """Raises PeerError unless the peer is the expected member, or one of the known members."""
        if hello.protocol_version != PROTOCOL_VERSION:
            raise PeerError(
                f"unsupported peer protocol version {hello.protocol_version} (expected: {PROTOCOL_VERSION})"
            )
        if not self.is_of_cluster(hello):
            raise PeerError(other_cluster(hello.cluster_id, self._cluster_id))
        if hello.receiver != self._node_id:
            raise PeerError(f"the peer expects member {hello.receiver:x}, this is member {self._node_id:x}")
        if expected is not None and hello.sender != expected:
            raise PeerError(f"member {expected:x} expected, but this is {hello.sender:x}")
        if hello.sender not in known:
            raise PeerError(f"member {hello.sender:x} is not in this cluster's member list")
        if not hello.data_id:
            raise PeerError(f"member {hello.sender:x} sent no data ID")
        if hello.cluster_version_highest < CLUSTER_VERSION_MIN:
            raise UnsupportedRelease(hello.sender)
        lowest, highest = hello.protocol_lowest, hello.protocol_highest
        if lowest > PROTOCOL_HIGHEST or highest < PROTOCOL_LOWEST:
            raise PeerError(
                f"the peer supports protocols {lowest} to {highest}, this node {PROTOCOL_LOWEST} to {PROTOCOL_HIGHEST}"
            )

    def is_of_cluster(self, hello: peer_pb2.Hello) -> bool:
        return hello.cluster_id == self._cluster_id

    async def record_identity(self, hello: peer_pb2.Hello) -> None:
        """Store the ID of the peer's data, and compare it with the ID that was stored before.

        Raises:
            PeerDiverged: the peer has another history.
            PeerDataError: the peer's data was lost or replaced.
            PeerTooOld: the peer's program does not support the current cluster version.
        """
        needed, known = self._cluster_version(), hello.cluster_version_highest
        if known < needed and not self.histories.conflict(hello.claim):  # Another history has its own version.
            raise PeerTooOld(
                f"the cluster is at version {needed}, but this member supports only version {known}: upgrade raftkv"
            )
        if why := self.histories.check(hello):
            raise PeerDiverged(why)
        await asyncio.get_running_loop().run_in_executor(self._writer, self._identities.record_identity, hello)

    def refusal(self, error: PeerDataError | PeerDiverged) -> bytes:
        """Return the last frame that is sent to a refused peer, which tells it the reason."""
        if isinstance(error, PeerDiverged):
            return peer_pb2.Frame(diverged=str(error), claim=self.histories.summary()).SerializeToString()
        return peer_pb2.Frame(data_refused=str(error), too_old=isinstance(error, PeerTooOld)).SerializeToString()

    async def forget(self, node: NodeId) -> None:
        await asyncio.get_running_loop().run_in_executor(self._writer, self._identities.forget, [node])

    def close(self) -> None:
        """Stop without waiting for a disk operation in progress."""
        self._writer.shutdown(wait=False, cancel_futures=True)


def other_cluster(caller: int, receiver: int) -> str:
    """Return the refusal of a caller with another cluster ID. Both sides log it."""
    return (
        f"cluster id {caller:x} of the caller differs from {receiver:x} of the receiver: they were created with "
        "different flags, or restored from different snapshots"
    )
