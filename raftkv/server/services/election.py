"""etcd's Election service, in which the server waits for the leadership on behalf of the client (`key_queues`).

A client that wins an election keeps the leadership as long as it renews its lease.
"""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from raftkv.errors import RequestError
from raftkv.pb import election_pb2, key_queue_requests, paths, rpc_pb2
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve, ServeMany
from raftkv.server.queues.key_queues import KeyQueues, as_unknown, unknown

NO_LEADER_KEY = '"leader" field must be provided'
NOT_LEADER = "election: not leader"
NO_LEADER = "election: no leader"


class ElectionService:
    """Implements Campaign, Proclaim, Leader, Observe and Resign."""

    def __init__(self, queues: KeyQueues) -> None:
        self._queues = queues

    def methods(self) -> dict[str, Serve]:
        return {
            paths.CAMPAIGN: self.campaign,
            paths.PROCLAIM: self.proclaim,
            paths.LEADER: self.leader,
            paths.RESIGN: self.resign,
        }

    def many(self) -> dict[str, ServeMany]:
        return {paths.OBSERVE: self.observe}

    async def campaign(self, request: election_pb2.CampaignRequest, context: Context) -> election_pb2.CampaignResponse:
        """Respond when the candidate is the leader. A second call of the same candidate changes its value."""
        try:
            place, header = await self._queues.take(request.name, request.lease, request.value, context)
        except RequestError as error:
            raise as_unknown(error) from None
        leader = election_pb2.LeaderKey(name=request.name, key=place.key, rev=place.revision, lease=place.lease)
        return election_pb2.CampaignResponse(header=header, leader=leader)

    async def proclaim(self, request: election_pb2.ProclaimRequest, context: Context) -> election_pb2.ProclaimResponse:
        """Change the value that the leader has published in the election."""
        leader = _required(request)
        try:
            lease = leader.lease or await self._queues.new_lease(context)
            header = await self._put(leader.key, leader.rev, lease, request.value, context)
        except RequestError as error:
            raise as_unknown(error) from None
        return election_pb2.ProclaimResponse(header=header)

    async def _put(
        self, key: bytes, revision: int, lease: int, value: bytes, context: Context
    ) -> rpc_pb2.ResponseHeader:
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))
        done = await self._queues.change(key, revision, put, context)
        if not done.succeeded:
            raise unknown(NOT_LEADER)
        return done.header

    async def leader(self, request: election_pb2.LeaderRequest, context: Context) -> election_pb2.LeaderResponse:
        """Return the leader of an election, and the value that it has published."""
        try:
            header, leader = await self._queues.owner(request.name, context)
        except RequestError as error:
            raise as_unknown(error) from None
        if leader is None:
            raise unknown(NO_LEADER)
        return election_pb2.LeaderResponse(header=header, kv=leader)

    async def resign(self, request: election_pb2.ResignRequest, context: Context) -> election_pb2.ResignResponse:
        """Give up the leadership, unless it has already ended."""
        leader = _required(request)
        delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=leader.key))
        try:
            done = await self._queues.change(leader.key, leader.rev, delete, context)
        except RequestError as error:
            raise as_unknown(error) from None
        return election_pb2.ResignResponse(header=done.header)

    async def observe(self, request: election_pb2.LeaderRequest, context: Context) -> AsyncGenerator[Any, None]:
        """Send a response whenever an election has a new leader, and whenever the leader publishes a new value."""
        try:
            async with aclosing(self._leaderships(request.name, context.with_timeout(math.inf))) as leaderships:
                async for response in leaderships:
                    yield response
        except RequestError as error:
            raise as_unknown(error) from None

    async def _leaderships(self, name: bytes, context: Context) -> AsyncGenerator[election_pb2.LeaderResponse, None]:
        """Yield all leaders of an election and their values, one after the other, without end."""
        while True:
            header, leader = await self._queues.owner(name, context)
            if leader is not None:
                yield election_pb2.LeaderResponse(header=header, kv=leader)
            key = b"" if leader is None else leader.key
            async with aclosing(self._leadership(name, key, header.revision + 1, context)) as leadership:
                async for response in leadership:
                    yield response

    async def _leadership(
        self, name: bytes, key: bytes, revision: int, context: Context
    ) -> AsyncGenerator[election_pb2.LeaderResponse, None]:
        """Yield the values that one leader publishes from a revision on, until its leadership ends. An empty `key`
        stands for the next candidate that becomes the leader.
        """
        prefix = key_queue_requests.prefix_of(name)
        watch = rpc_pb2.WatchCreateRequest(key=key, start_revision=revision)
        if not key:
            watch.key, watch.range_end = prefix, key_queue_requests.end_of(prefix)
        async with self._queues.watch(context, watch) as changes:
            while True:
                response = await changes.next()
                if response.canceled:
                    return  # The history was compacted, so the leader must be read again.
                for event in response.events:
                    is_candidate = key_queue_requests.is_member(prefix, event.kv)
                    if is_candidate:
                        key = key or event.kv.key
                    if event.kv.key != key:
                        continue
                    if not is_candidate:
                        return
                    yield election_pb2.LeaderResponse(header=response.header, kv=event.kv)


def _required(request: election_pb2.ProclaimRequest | election_pb2.ResignRequest) -> election_pb2.LeaderKey:
    if not request.HasField("leader"):
        raise unknown(NO_LEADER_KEY)
    return request.leader
