"""etcd's Election service, in which the server waits for the leadership on behalf of the client (`key_queues`).

A client that wins an election keeps the leadership as long as it renews its lease.
"""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Iterator
from contextlib import AbstractContextManager, ExitStack, aclosing, contextmanager, nullcontext
from dataclasses import dataclass

from raftkv.errors import RequestError
from raftkv.net.listeners.call import Response
from raftkv.pb import election_pb2, key_queue_requests, mvcc_pb2, paths, rpc_pb2
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve, ServeMany
from raftkv.server.queues.key_queues import KeyQueues, as_unknown, unknown
from raftkv.system.memory_budget import SMALL_BYTES, CountedParts, MemoryBudget, Reservation, Use

NO_LEADER_KEY = '"leader" field must be provided'
NOT_LEADER = "election: not leader"
NO_LEADER = "election: no leader"


@dataclass(slots=True)
class _Published:
    """A large version of a leader's key, serialized, which exists once for all observers that have not read it yet."""

    field: bytes
    reservation: Reservation
    observer_count: int = 0


class ElectionService:
    """Implements Campaign, Proclaim, Leader, Observe and Resign."""

    def __init__(self, queues: KeyQueues, memory: MemoryBudget) -> None:
        self._queues = queues
        self._memory = memory
        self._published: dict[tuple[bytes, int], _Published] = {}
        """By key and revision."""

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
            queue_entry, header = await self._queues.take(request.name, request.lease, request.value, context)
        except RequestError as error:
            raise as_unknown(error) from None
        leader = election_pb2.LeaderKey(
            name=request.name, key=queue_entry.key, rev=queue_entry.revision, lease=queue_entry.lease
        )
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

    async def observe(self, request: election_pb2.LeaderRequest, context: Context) -> AsyncGenerator[Response, None]:
        """Send a response whenever an election has a new leader, and whenever the leader publishes a new value."""
        try:
            async with aclosing(self._leaderships(request.name, context.with_timeout(math.inf))) as leaderships:
                async for response in leaderships:
                    yield response
        except RequestError as error:
            raise as_unknown(error) from None

    async def _leaderships(self, name: bytes, context: Context) -> AsyncGenerator[Response, None]:
        """Yield all leaders of an election and their values, one after the other, without end."""
        while True:
            header, leader = await self._queues.owner(name, context)
            key, revision = b"" if leader is None else leader.key, header.revision + 1
            with ExitStack() as held:
                responses = [] if leader is None else [held.enter_context(self._response(header, leader))]
                del header, leader  # Each keeps the whole message from which it was parsed.
                while responses:
                    yield responses.pop()
            async with aclosing(self._leadership(name, key, revision, context)) as leadership:
                async for response in leadership:
                    yield response

    async def _leadership(
        self, name: bytes, key: bytes, revision: int, context: Context
    ) -> AsyncGenerator[Response, None]:
        """Yield the values that one leader publishes from a revision on, until its leadership ends. An empty `key`
        stands for the next candidate that becomes the leader.
        """
        prefix = key_queue_requests.prefix_of(name)
        watch = rpc_pb2.WatchCreateRequest(key=key, start_revision=revision)
        if not key:
            watch.key, watch.range_end = prefix, key_queue_requests.end_of(prefix)
        async with self._queues.watch(context, watch) as changes:
            is_over = False
            while not is_over:
                changed = await changes.next()
                key, versions, is_over = _versions_of_leader(changed, prefix, key)
                with ExitStack() as held:
                    responses = [held.enter_context(self._response(changed.header, one)) for one in versions]
                    del changed, versions
                    for response in responses:
                        yield response

    def _response(self, header: rpc_pb2.ResponseHeader, leader: mvcc_pb2.KeyValue) -> AbstractContextManager[Response]:
        """Provide a response that refers to neither argument. It counts in the budget until the end of the block."""
        head = election_pb2.LeaderResponse(header=header).SerializeToString()
        name = (leader.key, leader.mod_revision)
        if name not in self._published:
            field = election_pb2.LeaderResponse(kv=leader).SerializeToString()
            if len(field) <= SMALL_BYTES:
                return nullcontext(head + field)
            self._published[name] = _Published(field, self._memory.reservation(Use.RESPONSES))
        return self._shared(head, name)

    @contextmanager
    def _shared(self, head: bytes, name: tuple[bytes, int]) -> Iterator[Response]:
        published = self._published[name]
        published.reservation.resize(len(published.field))
        published.observer_count += 1
        try:
            yield CountedParts((head, published.field))
        finally:
            published.observer_count -= 1
            if not published.observer_count:
                self._published.pop(name).reservation.release()


def _versions_of_leader(
    changed: rpc_pb2.WatchResponse, prefix: bytes, key: bytes
) -> tuple[bytes, list[mvcc_pb2.KeyValue], bool]:
    """Return the leader's key, its new versions, and whether the leader must be read again: because its leadership has
    ended, or the history was compacted.
    """
    versions: list[mvcc_pb2.KeyValue] = []
    for event in changed.events:
        is_candidate = key_queue_requests.is_contender(prefix, event.kv)
        if is_candidate:
            key = key or event.kv.key
        if event.kv.key == key:
            if not is_candidate:
                return key, versions, True
            versions.append(event.kv)
    return key, versions, changed.canceled


def _required(request: election_pb2.ProclaimRequest | election_pb2.ResignRequest) -> election_pb2.LeaderKey:
    if not request.HasField("leader"):
        raise unknown(NO_LEADER_KEY)
    return request.leader
