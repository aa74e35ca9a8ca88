"""Takes an *outvoted* member out of service: one whose data differs from that of a quorum (`corruption.py`).

It serves no keys, and gives up the leadership, so that it sends no snapshots. With `--auto-rebuild`, it then stops, and
copies the data again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress

from raftkv.errors import DataLostError, RequestError
from raftkv.node import Node
from raftkv.node.membership.transfer import step_down
from raftkv.raft.types import NodeId
from raftkv.server.background.corruption import outvoted
from raftkv.state.machine.alarms import Alarms

POLL_INTERVAL_S = 1.0
CALL_S = 5.0


async def withdraw_while_outvoted(node: Node, alarms: Callable[[], Alarms], withhold: Callable[[bool], None]) -> None:
    """Regularly check whether this node's data is wrong. If it is, `withhold(True)` stops serving keys, and the
    leadership is transferred.
    """
    while True:
        withhold(is_wrong := node.raft.node_id in outvoted(alarms(), node.raft.membership))
        if is_wrong:
            await step_down(node, timeout_s=CALL_S)
        await asyncio.sleep(POLL_INTERVAL_S)


async def leave_when_outvoted(
    node: Node, alarms: Callable[[], Alarms], connected: Callable[[], Collection[NodeId]]
) -> None:
    """Stop this node when the leader has found that this node's data differs from that of the other members.

    Raises:
        DataLostError: the data of a connected majority of the voters differs from this member's data.
    """

    def differs() -> bool:
        return node.raft.node_id in outvoted(alarms(), node.raft.membership, by=connected())

    while True:
        if differs():
            with suppress(RequestError):
                # After a restart, this node might not have applied the entry that cleared the alarm yet.
                await node.read(lambda _: None, timeout_s=CALL_S)
                if differs():
                    raise DataLostError("the data of this member differs from that of the others")
        await asyncio.sleep(POLL_INTERVAL_S)
