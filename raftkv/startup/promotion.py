"""A learner that has joined with `--join`, or has replaced a voter, asks for its vote when it has caught up."""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from raftkv.config import ServerConfig
from raftkv.errors import NOT_A_LEARNER, DeadlineExceeded, FailedPrecondition, RequestError, Unavailable
from raftkv.net.addresses import is_tls
from raftkv.node import Node
from raftkv.pb import store_pb2
from raftkv.server import Server
from raftkv.server.readiness import read_voters_setting
from raftkv.startup.join import CALL_S, client_to_join, uses_tls
from raftkv.state.machine import MemberTable
from raftkv.state.machine.successors import has_lost_vote

log = logging.getLogger("raftkv.server")

PROMOTE_AGAIN_S: Final = 0.5


async def vote_when_ready(server: Server, join: str, *, promotes_itself: bool) -> None:
    """Request the promotion until it succeeds, however long this member needs to catch up.

    While the cluster keeps a fixed number of voters, the leader decides who votes. With `promotes_itself`, the request
    is that of a member instead of a client: a member inside an application (`raftkv.member`) usually lacks root's
    login, and always wants a vote.
    """
    node, own = server.node, server.node.raft.node_id
    if join and not node.raft.membership.is_voter(own):
        await server.wait_for_voters_flag()
    while (join or _has_lost_vote(node)) and not node.stopped.done():
        if await read_voters_setting(node):
            if not _has_lost_vote(node):
                log.info("the cluster decides whether this member votes: raftkv cluster-size")
                return
        elif node.raft.membership.is_voter(own):
            return
        else:
            try:
                await _promote(server, join, promotes_itself=promotes_itself)
            except RequestError as error:
                if error.message == NOT_A_LEARNER:
                    return
                if not (isinstance(error, FailedPrecondition | Unavailable | DeadlineExceeded) or _has_lost_vote(node)):
                    log.warning("stays a learner: %s; later: raftkv member promote %x", error, own)
                    return
                log.debug("cannot be promoted yet: %s", error)
            else:
                return
        await asyncio.sleep(PROMOTE_AGAIN_S)


async def _promote(server: Server, join: str, *, promotes_itself: bool) -> None:
    own = server.node.raft.node_id
    if _has_lost_vote(server.node):
        await server.members.change(store_pb2.MemberChange(promote=own), timeout_s=CALL_S)
        log.info("has caught up, and votes again")
    elif join:
        if promotes_itself:
            await server.members.change(store_pb2.MemberChange(promote=own), timeout_s=CALL_S)
        else:  # An additional vote goes through the API, which checks the login and writes the audit log.
            async with client_to_join(server.config, _with_own_urls(server.config, join)) as client:
                await client.promote_member(own)
        log.info("has caught up, and is a voting member now")


def _with_own_urls(config: ServerConfig, join: str) -> str:
    """Add the client URLs of this node that fit those in `join`, whose members might be gone by now.

    With `--secret-file` (`derived` certificates), all URLs use TLS.
    """
    has_tls = config.peer_tls.derived is not None or uses_tls(config, join)
    return ",".join((join, *(url for url in config.client_urls if is_tls(url) == has_tls)))


def _has_lost_vote(node: Node) -> bool:
    """Whether this member is a learner that has replaced a voter with lost data."""
    return has_lost_vote(MemberTable(tuple(node.members), node.removed), node.raft.node_id)
