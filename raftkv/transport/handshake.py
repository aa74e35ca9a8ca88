"""The handshake between two members: it checks cluster, member ID, data and version, and refuses nodes that do not
match.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol

from raftkv.errors import PeerDataError, PeerError, PeerTooOld
from raftkv.pb import peer_pb2
from raftkv.raft.types import NodeId
from raftkv.version import CLUSTER_VERSION

PROTOCOL_VERSION = 1
"""Value of the field `protocol_version` in every `Hello`: released versions of raftkv refuse any other value."""
PROTOCOL_LOWEST, PROTOCOL_HIGHEST = 1, 2
"""Lowest and highest version of the peer protocol that this node supports."""
PACKED_FRAMES = 2
"""From this protocol on, a node accepts packed frames (`raftkv.transport.packed`)."""


class PeerIdentities(Protocol):
    """Stores which data each peer has, to detect that a peer has lost or replaced its data."""

    def record_identity(self, hello: peer_pb2.Hello) -> None:
        """Compare the data ID in a peer's `Hello` with the recorded one, then record the new ID. Raises PeerDataError
        if the peer's data was lost or replaced.
        """

    def forget(self, members: Collection[NodeId]) -> None:
        """Delete the recorded data IDs of members that were removed, or were never confirmed as members."""


class Handshake:
    """Creates this node's `Hello`, and checks the `Hello` of every other node.

    Args:
        ours: the `Hello` fields that describe this node's data.
        identities: stores the peers' data IDs, and is called on a separate thread.
        cluster_version: returns the version that every member must support.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        cluster_id: int,
        ours: peer_pb2.Hello,
        identities: PeerIdentities,
        cluster_version: Callable[[], int],
    ) -> None:
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._ours = ours
        self._identities = identities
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
        return hello

    def check(self, hello: peer_pb2.Hello, *, known: Collection[NodeId], expected: NodeId | None = None) -> None:
        """Raises PeerError unless the peer is the expected member, or one of the known members."""
        if hello.protocol_version != PROTOCOL_VERSION:
            raise PeerError(f"peer protocol version {hello.protocol_version}, this node speaks {PROTOCOL_VERSION}")
        lowest, highest = hello.protocol_lowest or 1, hello.protocol_highest or 1
        if lowest > PROTOCOL_HIGHEST or highest < PROTOCOL_LOWEST:
            raise PeerError(
                f"the peer speaks the protocols {lowest} to {highest}, this node {PROTOCOL_LOWEST} to {PROTOCOL_HIGHEST}"
            )
        if not self.is_of_cluster(hello):
            raise PeerError(f"cluster id {hello.cluster_id:x}, this node is of cluster {self._cluster_id:x}")
        if hello.receiver != self._node_id:
            raise PeerError(f"the peer expects member {hello.receiver:x}, this is member {self._node_id:x}")
        if expected is not None and hello.sender != expected:
            raise PeerError(f"member {expected:x} expected, but this is {hello.sender:x}")
        if hello.sender not in known:
            raise PeerError(f"member {hello.sender:x} is not in this cluster's member list")
        if not hello.data_id:
            raise PeerError(f"member {hello.sender:x} sent no data ID")

    def is_of_cluster(self, hello: peer_pb2.Hello) -> bool:
        return hello.cluster_id == self._cluster_id

    async def record_identity(self, hello: peer_pb2.Hello) -> None:
        """Store the ID of the peer's data, and compare it with the ID that was stored before.

        Raises PeerDataError if the peer's data was lost or replaced. Raises PeerTooOld if the peer's program does not
        support the current cluster version.
        """
        needed, known = self._cluster_version(), version_known(hello)
        if known < needed:
            raise PeerTooOld(
                f"the cluster is at version {needed}, and the raftkv of this member knows {known}: install a newer one"
            )
        await asyncio.get_running_loop().run_in_executor(self._writer, self._identities.record_identity, hello)

    async def forget(self, node: NodeId) -> None:
        await asyncio.get_running_loop().run_in_executor(self._writer, self._identities.forget, [node])

    def close(self) -> None:
        """Stop without waiting for a disk operation in progress."""
        self._writer.shutdown(wait=False, cancel_futures=True)


def version_known(hello: peer_pb2.Hello) -> int:
    """Return the highest cluster version that a peer supports."""
    return hello.cluster_version_highest or 1


def refusal(error: PeerDataError) -> bytes:
    """Return the last frame that is sent to a refused peer, which tells the peer to stop. A peer is refused if its data
    was lost or replaced, or if its program is too old.
    """
    return peer_pb2.Frame(data_refused=str(error), too_old=isinstance(error, PeerTooOld)).SerializeToString()
