"""The leader raises the cluster version when every member supports a higher one.

Each cluster version enables features that older programs lack (`raftkv.version`). Once the version is raised, an older
program refuses to read the state, and the other members refuse its connections.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Final

from raftkv.errors import RequestError
from raftkv.node import Node
from raftkv.pb import store_pb2
from raftkv.raft import RoleName
from raftkv.raft.types import NodeId
from raftkv.state.auth import THE_NODE
from raftkv.version import CLUSTER_VERSION, ONE_HISTORY

log = logging.getLogger("raftkv.server")

POLL_INTERVAL_S: Final = 0.2
RAISE_S: Final = 5.0
FIRST_RAISE_S: Final = 2.0
FIRST_VERSION: Final = 1
"""The cluster version with which every new cluster starts."""


class ClusterVersion:
    """Raises the cluster version while this node is the leader.

    Args:
        present: returns the cluster version that this node has applied.
        peers: returns the connected peers, and the highest version that each supports.
        former_peers: the same for the last connection of each peer. It counts only for the first raise: a new cluster
            that loses a member just after its election must not stay without users, or unable to rebuild a member.
        wait_s: returns the time for which all members must support a higher version before it is used, so that they
            can still return to an older program. A new cluster does not wait.
    """

    def __init__(
        self,
        node: Node,
        *,
        present: Callable[[], int],
        peers: Callable[[], Mapping[NodeId, int]],
        former_peers: Callable[[], Mapping[NodeId, int]] = dict,
        wait_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._node = node
        self._present = present
        self._peers = peers
        self._former_peers = former_peers
        self._wait_s = wait_s
        self._supported_since: float | None = None

    @property
    def present(self) -> int:
        """The cluster version in this node's applied state, which might lag behind the leader's."""
        return self._present()

    def is_undecided(self, version: int) -> bool:
        """Return whether the cluster is still below `version`, although every connected member supports it."""
        return self._present() < version and min(self._known().values()) >= version

    async def wait_for_first_raise(self) -> None:
        """In a new cluster that is about to raise its version, wait for this, for at most `FIRST_RAISE_S`."""
        now = asyncio.get_running_loop().time
        end = now() + FIRST_RAISE_S
        while self._present() == FIRST_VERSION < self._common() and now() < end:  # noqa: ASYNC110 - there is no event
            await asyncio.sleep(POLL_INTERVAL_S / 10)

    async def run(self) -> None:
        """Raise the cluster version until it is the highest that this program supports, or until the node stops."""
        before = self._present()
        while not self._node.stopped.done():
            present = self._present()
            if present != before:
                verb = "raised to" if before > FIRST_VERSION else "is"  # A new cluster was not upgraded.
                log.info("cluster version %s %d, which all members support", verb, present)
                before = present
            if present >= CLUSTER_VERSION:
                return
            if self._node.raft.role is RoleName.LEADER and (common := self._common()) > present:
                if self._has_waited(present):
                    await self._raise(common)
                else:
                    await asyncio.sleep(POLL_INTERVAL_S)
            else:
                self._supported_since = None
                await asyncio.sleep(POLL_INTERVAL_S)

    def _has_waited(self, present: int) -> bool:
        now = asyncio.get_running_loop().time()
        if self._supported_since is None:
            self._supported_since = now
        return present == FIRST_VERSION or now - self._supported_since >= self._wait_s()

    def older(self) -> list[str]:
        """Return the members that are not known to support the highest cluster version, such as disconnected ones."""
        known = self._known()
        return [
            member.name or f"{member.ID:x}"
            for member in self._node.members
            if known.get(member.ID, 0) < CLUSTER_VERSION
        ]

    def _known(self) -> dict[NodeId, int]:
        return {**self._peers(), self._node.raft.node_id: CLUSTER_VERSION}

    def _common(self) -> int:
        known = self._known()
        if self._present() == FIRST_VERSION:
            known = {**self._former_peers(), **known}
        return min((known.get(member.ID, 0) for member in self._node.members), default=0)

    async def _raise(self, version: int) -> None:
        if self._present() < ONE_HISTORY <= version:
            self._node.mark_term()  # Only now do all members record the marks of terms.
        commands = store_pb2.BatchRequest(commands=(store_pb2.Command(raise_version=version),)).SerializeToString()
        try:
            await self._node.submit(commands, 1, caller=THE_NODE, timeout_s=RAISE_S)
        except RequestError as error:
            log.debug("the cluster version cannot be raised yet: %s", error)
            await asyncio.sleep(POLL_INTERVAL_S)
