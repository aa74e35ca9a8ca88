"""Stops a member whose data differs from that of a majority, so that it copies the data again."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress

from raftkv.errors import DataLostError, RequestError
from raftkv.node import Node
from raftkv.pb import rpc_pb2
from raftkv.raft.quorum import majority
from raftkv.raft.types import NodeId
from raftkv.state.machine.alarms import Alarms

LOOK_S = 1.0
READ_S = 5.0


async def leave_when_outvoted(
    node: Node, alarms: Callable[[], Alarms], connected: Callable[[], Collection[NodeId]]
) -> None:
    """Stop this node when the leader has found that this node's data differs from that of the other members.

    Raises:
        DataLostError: the data of a connected majority of the voters differs from this member's data.
    """

    def differs() -> bool:
        others = node.raft.membership.voters.intersection(connected())
        return is_outvoted(node.raft.node_id, others, alarms(), voters=len(node.raft.membership.voters))

    while True:
        if differs():
            with suppress(RequestError):
                # After a restart, this node might not have applied the entry that cleared the alarm yet.
                await node.read(lambda _: None, timeout_s=READ_S)
                if differs():
                    raise DataLostError("the data of this member differs from that of the others")
        await asyncio.sleep(LOOK_S)


def is_outvoted(member: NodeId, others: Collection[NodeId], alarms: Alarms, *, voters: int) -> bool:
    """Return whether `member` has the CORRUPT alarm, and a connected majority of the voters has no such alarm."""
    suspects = {one.member for one in alarms if one.kind == rpc_pb2.CORRUPT and one.by_itself}
    return member in suspects and len(set(others) - suspects) >= majority(voters)
