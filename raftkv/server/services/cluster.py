"""etcd's Cluster service: the member list, and its changes."""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from raftkv.config import parse_url
from raftkv.errors import (
    BAD_MEMBER_URLS,
    NOT_ENOUGH_STARTED,
    UNHEALTHY,
    ConfigError,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    Outcome,
    RequestError,
    Unavailable,
)
from raftkv.net.addresses import has_wildcard, host_of
from raftkv.node import Node
from raftkv.node.membership.members import Members
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.server.calls.call_groups import GroupHandler, same_answer
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve
from raftkv.server.calls.responses import header, submit_command
from raftkv.state.machine import MemberTable
from raftkv.state.machine.promised_votes import with_promised_vote


class ClusterService:
    """Implements MemberAdd, MemberRemove, MemberUpdate, MemberPromote and MemberList."""

    def __init__(self, node: Node, members: Members) -> None:
        self._node = node
        self._members = members

    def methods(self) -> dict[str, Serve]:
        return {
            paths.MEMBER_ADD: self.member_add,
            paths.MEMBER_REMOVE: self.member_remove,
            paths.MEMBER_UPDATE: self.member_update,
            paths.MEMBER_PROMOTE: self.member_promote,
            paths.MEMBER_LIST: self.member_list,
        }

    def grouped(self) -> dict[str, GroupHandler[Any]]:
        return {paths.MEMBER_LIST: same_answer(self.member_list, rpc_pb2.MemberListRequest())}

    async def member_list(self, request: rpc_pb2.MemberListRequest, context: Context) -> rpc_pb2.MemberListResponse:
        """Return the member table. With `linearizable` (etcd 3.5 and later), it includes all acknowledged changes."""
        read = self._node.read if request.linearizable else self._node.read_local
        members, version = await read(
            lambda machine: (machine.members, machine.records.cluster_version), timeout_s=context.timeout_s
        )
        return rpc_pb2.MemberListResponse(header=header(self._node, 0), members=members, clusterVersion=version)

    async def member_add(self, request: rpc_pb2.MemberAddRequest, context: Context) -> rpc_pb2.MemberAddResponse:
        """Add a member with a random ID, so that a member added again after its removal never has its old ID.

        A voter that the quorum would need before it runs is added as a learner, which the leader promotes later.
        """
        urls = checked_urls(request.peerURLs)
        member = rpc_pb2.Member(ID=secrets.randbelow(2**64 - 1) + 1, peerURLs=urls, isLearner=request.isLearner)
        try:
            table = await self._change(store_pb2.MemberChange(add=member), context)
        except (FailedPrecondition, Unavailable) as refusal:
            if request.isLearner or not self._may_vote_later(refusal):
                raise
            member.ID = with_promised_vote(member.ID)  # The ID marks the learner for its promotion.
            learner = rpc_pb2.Member(ID=member.ID, peerURLs=urls, isLearner=True)
            table = await self._change(store_pb2.MemberChange(add=learner), context)
        # `member` has the requested role, from which etcdctl chooses the text that scripts look for.
        return rpc_pb2.MemberAddResponse(header=header(self._node, 0), member=member, members=table.members)

    def _may_vote_later(self, refusal: RequestError) -> bool:
        """Whether a voter was refused only to protect the quorum, in a case in which etcd accepts it."""
        if refusal.message not in (NOT_ENOUGH_STARTED, UNHEALTHY) or refusal.outcome is not Outcome.NOT_APPLIED:
            return False
        return len(self._node.raft.membership.voters) == 1 or not self._members.is_strict

    async def member_remove(
        self, request: rpc_pb2.MemberRemoveRequest, context: Context
    ) -> rpc_pb2.MemberRemoveResponse:
        table = await self._change(store_pb2.MemberChange(remove=request.ID), context)
        return rpc_pb2.MemberRemoveResponse(header=header(self._node, 0), members=table.members)

    async def member_promote(
        self, request: rpc_pb2.MemberPromoteRequest, context: Context
    ) -> rpc_pb2.MemberPromoteResponse:
        table = await self._change(store_pb2.MemberChange(promote=request.ID), context)
        return rpc_pb2.MemberPromoteResponse(header=header(self._node, 0), members=table.members)

    async def member_update(
        self, request: rpc_pb2.MemberUpdateRequest, context: Context
    ) -> rpc_pb2.MemberUpdateResponse:
        """Change the peer URLs of a member. They do not affect the quorum, so this is an ordinary command in the log."""
        checked = rpc_pb2.MemberUpdateRequest(ID=request.ID, peerURLs=checked_urls(request.peerURLs))
        command = store_pb2.Command(member_update=checked)
        response: rpc_pb2.MemberUpdateResponse = await submit_command(self._node, command, context)
        response.header.revision = 0  # As in etcd, the response to a change of members has no revision.
        return response

    async def _change(self, change: store_pb2.MemberChange, context: Context) -> MemberTable:
        table = await self._members.change(change, timeout_s=context.timeout_s, authorize=context.recheck)
        # Wait until this node's own member table shows the change. The wait fails if this node was removed or hangs,
        # but the membership change is committed even then.
        with suppress(Unavailable, DeadlineExceeded):
            await self._node.read(lambda machine: machine.members, timeout_s=context.timeout_s)
        return table


def checked_urls(urls: Iterable[str]) -> list[str]:
    """Raises InvalidArgument if there are no URLs, or if a URL is invalid."""
    try:
        checked = sorted(parse_url(url, flag="peer URL") for url in urls)
        for url in checked:
            # Encode the host name as DNS resolvers do. The encoding fails for names that cannot have an address, such
            # as `db3..example.com`.
            host_of(url).encode("idna")
    except (ConfigError, UnicodeError):
        raise InvalidArgument(BAD_MEMBER_URLS) from None
    if not checked or any(map(has_wildcard, checked)):
        raise InvalidArgument(BAD_MEMBER_URLS)
    return checked
