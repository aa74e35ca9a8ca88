"""Membership changes as an operator makes them: through the product's `Members`, with member table and log.

An id is never used again, so a removed member stays removed.
"""

from __future__ import annotations

import random

from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2, store_pb2
from tests.sim.nodes.member import Member
from tests.sim.nodes.rpc import call
from tests.sim.world import World

TIMEOUT_S = 1.0


def draw_change(rng: random.Random, asked: Member, members: dict[int, Member]) -> store_pb2.MemberChange | None:
    """A change that the receiving node may accept; it is often refused."""
    table = asked.machine.records.table
    known = {member.ID: member for member in table.members}
    spare = [node for node in sorted(members) if node not in known and node not in table.removed]
    learners = [node for node, member in sorted(known.items()) if member.isLearner]
    match rng.randrange(4):
        case 0 if spare:
            return _add(rng.choice(spare), is_learner=False)
        case 1 if spare:
            return _add(rng.choice(spare), is_learner=True)
        case 2 if learners:
            return store_pb2.MemberChange(promote=rng.choice(learners))
        case 3 if known:
            return store_pb2.MemberChange(remove=rng.choice(sorted(known)))
    return None


async def execute(world: World, asked: Member, change: store_pb2.MemberChange) -> None:
    """Request the change from a node. The log shows whether it took effect."""
    try:
        await call(world, asked, lambda member: member.roster.change(change, timeout_s=TIMEOUT_S), TIMEOUT_S)
    except RequestError:
        return


def row(node: int, *, is_learner: bool = False) -> rpc_pb2.Member:
    """A member as it is in the member table."""
    return rpc_pb2.Member(ID=node, name=f"n{node}", peerURLs=[f"http://n{node}:2380"], isLearner=is_learner)


def _add(node: int, *, is_learner: bool) -> store_pb2.MemberChange:
    return store_pb2.MemberChange(add=row(node, is_learner=is_learner))
