"""A member is ready when the cluster answers through it, and the member table has its URLs and its final role."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from raftkv.errors import RequestError
from raftkv.node import Node
from raftkv.node.membership.voter_watch import VoterWatch
from raftkv.state.machine.promised_votes import has_promised_vote

ANSWER_S = 5.0
"""Timeout, in seconds, of one linearizable read, which checks whether the cluster answers."""
ANNOUNCE_S = 5.0
"""A member that serves is ready after this time even if the member table does not show it, as with a full disk."""
ANNOUNCE_POLL_INTERVAL_S = 0.01
READ_AGAIN_S = 0.1


async def wait_until_ready(node: Node, publishing: asyncio.Future[None], voters: VoterWatch) -> None:
    """Wait until the member is ready, or has stopped. `publishing` writes its URLs to the member table."""
    await read_voters_setting(node)  # The settings are current after this read.
    now = asyncio.get_running_loop().time
    end = now() + ANNOUNCE_S
    while not node.stopped.done() and now() < end:
        if publishing.done() and not awaits_vote(node, voters):
            return
        await asyncio.wait([node.stopped], timeout=ANNOUNCE_POLL_INTERVAL_S)


def awaits_vote(node: Node, voters: VoterWatch) -> bool:
    """Whether this member is a learner that the leader will promote. Until then, the next member must not stop."""
    own, membership = node.raft.node_id, node.raft.membership
    if membership.is_voter(own) and not any(member.isLearner for member in node.members if own == member.ID):
        return membership.is_joint and own not in membership.outgoing_voters
    if not voters.voters_wanted:
        # Without a fixed number of voters, the leader promotes only a learner that was requested as a voter.
        return has_promised_vote(own)
    # With fewer than `voters_certain` voters, the leader withholds no promotion.
    return len(membership.voters) < voters.voters_certain or membership.is_voter(own)


async def read_voters_setting(node: Node) -> int:
    """Wait for a linearizable read of the number of voters that the cluster keeps; 0: not set, or the node stopped."""
    while not node.stopped.done():
        with suppress(RequestError):
            return await node.read(lambda machine: machine.records.settings.voters, timeout_s=ANSWER_S)
        await asyncio.sleep(READ_AGAIN_S)
    return 0
