"""Finds members whose revision differs from that of the others after the same log entries.

Hashes miss them on a quiet store: up to the lower revision, the data can be equal.

The leader asks all members for their revision twice, with linearizable reads. A member that is only behind catches up
before it responds, or gives no response. No second revision can therefore be lower than any first one. If it is, the
two members *contradict* each other, and one of them is wrong.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

from raftkv.errors import PeerError, RequestError
from raftkv.node import Node
from raftkv.pb import rpc_pb2
from raftkv.raft.quorum import has_quorum
from raftkv.raft.types import Membership, NodeId
from raftkv.server.calls.responses import header
from raftkv.transport import PeerTransport
from raftkv.transport.peer_calls import call_peer
from raftkv.transport.peer_stream import NotConnected

log = logging.getLogger("raftkv.server")

READ_S: Final = 10.0

AskRevision = Callable[[NodeId], Awaitable[rpc_pb2.ResponseHeader]]


async def read_revision(node: Node) -> rpc_pb2.ResponseHeader:
    """Serve the method ReadRevision."""
    return header(node, await node.read(lambda machine: machine.revision, timeout_s=READ_S))


async def revision_of(node: Node, transport: PeerTransport, member: NodeId) -> rpc_pb2.ResponseHeader:
    """Call ReadRevision at a member, which might be this node."""
    if member == node.raft.node_id:
        return await read_revision(node)
    address = transport.addresses().get(member)
    if address is None:
        raise NotConnected("its address is unknown")
    response: rpc_pb2.ResponseHeader = await call_peer(
        address, "ReadRevision", rpc_pb2.StatusRequest(), timeout_s=READ_S, tls=transport.client_context
    )
    return response


async def find_drifted(node: Node, ask: AskRevision) -> set[NodeId]:
    """Compare the revisions of all members, and return those that have *drifted*: their data might be wrong."""
    first = await _revisions(node, ask, [member.ID for member in node.members])
    second = await _revisions(node, ask, first)
    if second and min(second.values()) < max(first.values()):
        listed = ", ".join(f"{node.name_of(member)} has {revision}" for member, revision in second.items())
        log.error("the members have different revisions after the same log entries: %s", listed)
    return drifted(first, second, node.raft.membership)


def drifted(first: Mapping[NodeId, int], second: Mapping[NodeId, int], membership: Membership) -> set[NodeId]:
    """Return the members that a quorum contradicts. If the voters of a quiet store are split evenly, return all."""
    agreeing = {
        member: {other for other in second if first[other] <= second[member] and first[member] <= second[other]}
        for member in second
    }
    if first == second and membership.voters <= second.keys() and len(set(second.values())) > 1:
        return {member for member, others in agreeing.items() if not has_quorum(membership, others)}
    return {member for member, others in agreeing.items() if has_quorum(membership, second.keys() - others)}


async def _revisions(node: Node, ask: AskRevision, members: Iterable[NodeId]) -> dict[NodeId, int]:
    found: dict[NodeId, int] = {}

    async def read(member: NodeId) -> None:
        try:
            response = await ask(member)
        except (RequestError, PeerError) as error:
            log.info("%s has not reported its revision: %s", node.name_of(member), error)
            return
        if (response.member_id, response.cluster_id) == (member, node.cluster_id):
            found[member] = response.revision

    await asyncio.gather(*map(read, members))
    return found
