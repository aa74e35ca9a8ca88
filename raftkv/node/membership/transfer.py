"""Transfers leadership to another node, on request or before a node stops."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from raftkv.errors import (
    BAD_TRANSFEREE,
    NOT_LEADER,
    TRANSFER_TIMED_OUT,
    Code,
    FailedPrecondition,
    RequestError,
    Unavailable,
)
from raftkv.node.node import Node
from raftkv.raft import RoleName
from raftkv.raft.types import NO_NODE, NodeId

RECHECK_INTERVAL_S = 0.005
"""Interval between checks whether a transfer has ended. On a quiet host, a transfer takes about 5 ms."""


async def move_leader(node: Node, target: NodeId, *, timeout_s: float) -> None:
    """Transfer leadership to `target`, and wait until it is the leader. Does nothing if `target` is the leader already.

    Raises:
        FailedPrecondition: this node is not the leader, or `target` has no vote.
        RequestError: the transfer failed or took too long.

    Source: Raft dissertation §3.10.
    """
    raft = node.raft
    if raft.role is not RoleName.LEADER:
        raise FailedPrecondition(NOT_LEADER)
    if target not in raft.membership.voters:
        raise FailedPrecondition(BAD_TRANSFEREE)
    if target == raft.node_id:
        return
    node.transfer_leadership(target)
    end = asyncio.get_running_loop().time() + timeout_s
    while raft.leader != target:
        if _was_given_up(node) or asyncio.get_running_loop().time() > end:
            raise RequestError(TRANSFER_TIMED_OUT, code=Code.UNKNOWN)
        await asyncio.sleep(RECHECK_INTERVAL_S)


async def move_to_successor(node: Node, *, timeout_s: float) -> NodeId:
    """Like `move_leader`, to the voter that `step_down` would choose. Returns that voter."""
    if node.raft.role is not RoleName.LEADER:
        raise FailedPrecondition(NOT_LEADER)
    node.transfer_leadership(node.successor())
    target = node.raft.status().transfer_target
    await move_leader(node, target, timeout_s=timeout_s)
    return target


async def step_down(node: Node, *, timeout_s: float) -> bool:
    """If this node leads, transfer leadership to another voter. Returns whether it gave up leadership in time."""
    raft = node.raft
    if raft.role is not RoleName.LEADER or len(raft.membership.voters) < 2 or node.stopped.done():
        return False
    node.transfer_leadership(node.successor())
    with suppress(TimeoutError, Unavailable):
        async with asyncio.timeout(timeout_s):
            while raft.leader == raft.node_id:
                await node.leader_changed()
            return True
    return False


async def hand_over(node: Node, *, timeout_s: float) -> None:
    """If this node leads, transfer leadership, and wait up to `timeout_s` for the new leader."""
    with suppress(TimeoutError, Unavailable):
        async with asyncio.timeout(timeout_s):
            if await step_down(node, timeout_s=timeout_s):
                await node.wait_for_leader()


def _was_given_up(node: Node) -> bool:
    """Whether the transfer has ended without success."""
    return node.stopped.done() or (node.raft.role is RoleName.LEADER and node.raft.status().transfer_target == NO_NODE)
