"""The method of the Settings service that creates or removes the tie-breaker record.

The *tie-breaker* is a record outside the cluster that lets half of the voters continue (`raftkv.node.tie_breaker`).
"""

from __future__ import annotations

import asyncio
import logging

from raftkv.errors import (
    PeerError,
    RequestError,
)
from raftkv.node import Node
from raftkv.node.membership.members import Members
from raftkv.pb import paths, store_pb2
from raftkv.pb.settings_pb2 import TieBreakerRequest, TieBreakerResponse
from raftkv.raft.types import NodeId
from raftkv.server.background.tie_breaker import TieBreakerKeeper
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve
from raftkv.server.calls.responses import header
from raftkv.server.membership import connected_peers
from raftkv.transport import PeerTransport
from raftkv.transport.peer_calls import call_peer

log = logging.getLogger("raftkv.server")


class TieBreakerService:
    """Implements the method SetTieBreaker."""

    def __init__(
        self,
        node: Node,
        members: Members,
        keeper: TieBreakerKeeper,
        transport: PeerTransport,
    ) -> None:
        self._node = node
        self._members = members
        self._keeper = keeper
        self._transport = transport

    def methods(self) -> dict[str, Serve]:
        return {paths.SET_TIE_BREAKER: self.set}

    async def set(self, request: TieBreakerRequest, context: Context) -> TieBreakerResponse:
        """Make the cluster use a new record at the requested address. An empty address disables the tie-breaker.

        Raises:
            RequestError: see `TieBreakerKeeper.set`.
        """
        await self._keeper.set(
            request.address,
            self._node,
            self._members,
            timeout_s=context.timeout_s,
            check=self._why_unreadable,
            authorize=context.recheck,
        )
        return TieBreakerResponse(header=header(self._node, 0))

    async def _why_unreadable(self, named: store_pb2.TieBreaker, timeout_s: float) -> str:
        """Return which other voters cannot read a new record, and why. Voters that do not answer are ignored."""
        voters = self._node.raft.membership.voters & connected_peers(self._transport)
        troubles = await asyncio.gather(*(self._ask(voter, named, timeout_s) for voter in sorted(voters)))
        return "; ".join(filter(None, troubles))

    async def _ask(self, voter: NodeId, named: store_pb2.TieBreaker, timeout_s: float) -> str:
        address, tls = self._transport.addresses()[voter], self._transport.client_context
        try:
            trial = await call_peer(address, "TryTieBreaker", named, timeout_s=timeout_s, tls=tls)
        except (PeerError, RequestError) as error:
            log.debug("%s was not asked about the tie-breaker record: %s", self._node.name_of(voter), error)
            return ""
        return f"{self._node.name_of(voter)} cannot read the new record: {trial.trouble}" if trial.trouble else ""
