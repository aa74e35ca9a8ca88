"""The leader raises the cluster version when every member supports a higher one.

Each cluster version enables features that older programs lack (`raftkv.version`). Once the version is raised, an older
program refuses to read the state, and the other members refuse its connections. The node itself takes the
first step, to `CLUSTER_VERSION_MIN`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from raftkv.errors import RequestError, Unavailable
from raftkv.node import Node
from raftkv.pb import store_pb2
from raftkv.raft import RoleName
from raftkv.raft.types import NodeId
from raftkv.state.auth import THE_NODE
from raftkv.version import CLUSTER_VERSION, CLUSTER_VERSION_MIN

log = logging.getLogger("raftkv.server")

POLL_INTERVAL_S: Final = 0.2
RAISE_S: Final = 5.0


class ClusterVersion:
    """Raises the cluster version while this node is the leader.

    Args:
        present: returns the cluster version that this node has applied.
        peers: returns the connected peers, and the highest version that each supports.
        wait_s: returns the time for which all members must support a higher version before it is used, so that they
            can still return to an older program. A new cluster does not wait.
    """

    def __init__(
        self,
        node: Node,
        *,
        present: Callable[[], int],
        peers: Callable[[], Mapping[NodeId, int]],
        wait_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._node = node
        self._present = present
        self._peers = peers
        self._wait_s = wait_s
        self._supported_since: float | None = None
        self._had_empty_log = not node.raft.last_index

    async def run(self) -> None:
        """Raise the cluster version until it is the highest that this program supports, or until the node stops."""
        before = self._present()
        while not self._node.stopped.done():
            present = self._present()
            if present != before:
                verb = "is" if self._had_empty_log else "raised to"
                log.info("cluster version %s %d, which all members support", verb, present)
                before = present
            if present >= CLUSTER_VERSION:
                return
            common = self._common()
            if self._node.raft.role is not RoleName.LEADER or common <= max(present, CLUSTER_VERSION_MIN):
                self._supported_since = None
                await self._pause()
            elif self._is_first_leader or self._has_waited():
                await self._raise(common)
            else:
                await self._pause()

    @property
    def _is_first_leader(self) -> bool:
        """Whether this is the cluster's first leader. Only then can a member be elected with an empty log."""
        return self._had_empty_log and self._node.leader_changes == 1

    def _has_waited(self) -> bool:
        now = asyncio.get_running_loop().time()
        if self._supported_since is None:
            self._supported_since = now
        return now - self._supported_since >= self._wait_s()

    async def _pause(self) -> None:
        """An election ends the pause, so that a new cluster has its version before its first client."""
        with suppress(TimeoutError, Unavailable):
            async with asyncio.timeout(POLL_INTERVAL_S):
                await self._node.leader_changed()

    def _common(self) -> int:
        known = {**self._peers(), self._node.raft.node_id: CLUSTER_VERSION}
        return min((known.get(member.ID, 0) for member in self._node.members), default=0)

    async def _raise(self, version: int) -> None:
        commands = store_pb2.BatchRequest(commands=(store_pb2.Command(raise_version=version),)).SerializeToString()
        try:
            await self._node.submit(commands, 1, caller=THE_NODE, timeout_s=RAISE_S)
        except RequestError as error:
            log.debug("the cluster version cannot be raised yet: %s", error)
            await asyncio.sleep(POLL_INTERVAL_S)
