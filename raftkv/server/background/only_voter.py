"""Keeps a cluster's only voter from serving if it has started with an older copy of its data.

The only voter needs no other member to elect itself, so no other member could refuse its data in time. After a start,
it therefore waits until all other members have accepted its data, or until the tie-breaker has granted it the next
term. That is a record outside the cluster, with a term and the `half` of the voters that has won it
(`raftkv.node.tie_breaker`). If the record's term is later than the last term in the voter's log, this proves that
another leader has committed entries. Without a tie-breaker, the voter waits only for a moment, because the other
members might be gone for good.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from raftkv.errors import Unavailable
from raftkv.node import Node
from raftkv.node.tie_breaker import TieBreakerPort, TieBreakerRecord
from raftkv.pb import store_pb2
from raftkv.raft import Raft

log = logging.getLogger("raftkv.server")

STARTING: Final = "it has just started"
OTHERS_S: Final = 1.5
"""Time for the other members to connect, if there is no tie-breaker."""
CALL_S: Final = 2.0
POLL_INTERVAL_S: Final = 0.02
ASK_AGAIN_S: Final = 1.0
ADVICE: Final = "start the other members. If they are lost for good, restart this member with --force-new-cluster"


def must_wait(raft: Raft, named: store_pb2.TieBreaker | None) -> bool:
    """Whether a node that starts must not campaign before `confirm_only_voter` has ended. `named` is the tie-breaker in
    its member table.
    """
    has_record = named is not None and bool(named.address)
    return raft.membership.voters == {raft.node_id} and (has_record or len(raft.membership.members) > 1)


async def confirm_only_voter(
    node: Node, port: TieBreakerPort | None, *, all_connected: Callable[[], bool], hold: Callable[[str], None]
) -> None:
    """Wait until this member may elect itself, or follows another leader.

    Args:
        node: this node.
        port: the cluster's tie-breaker record, if it has one.
        all_connected: whether the cluster has other members, and all of them are connected to this one.
        hold: keeps this member from campaigning. It is called with the reason, and at the end with an empty text.
    """
    asking = asyncio.create_task(asyncio.sleep(OTHERS_S) if port is None else _ask_until_granted(node, port, hold))
    try:
        while not (asking.done() or all_connected() or node.raft.leader):
            await asyncio.wait([asking], timeout=POLL_INTERVAL_S)
        if asking.done():
            asking.result()
    finally:
        asking.cancel()
    hold("")


async def _ask_until_granted(node: Node, port: TieBreakerPort, hold: Callable[[str], None]) -> None:
    told = ""
    while True:
        try:
            async with asyncio.timeout(CALL_S):
                reason = await _ask(node.raft, port)
        except (Unavailable, TimeoutError) as error:
            is_alone = len(node.raft.membership.members) == 1
            reason = "" if is_alone else f"the tie-breaker record cannot be used: {str(error) or 'no answer in time'}"
        if not reason:
            return
        if reason != told:
            log.warning("this member is the only voter, but its data might be an older copy: %s; %s", reason, ADVICE)
            hold(told := reason)
        await asyncio.sleep(ASK_AGAIN_S)


async def _ask(raft: Raft, port: TieBreakerPort) -> str:
    """Write this member's next term to the record. Returns the reason if the record does not allow it."""
    wanted = TieBreakerRecord(raft.term + 1, frozenset({raft.node_id}))
    while (record := await port.read()) != wanted:
        if record.term > raft.last_term and (record.half != wanted.half or record.term > wanted.term):
            return f"the tie-breaker record has term {record.term}, and its log ends in term {raft.last_term}"
        if await port.swap(record, wanted):
            break
    return ""
