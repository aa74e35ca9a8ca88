"""Limits the open streams of one service per connection, and ends them when there is no leader or the server stops."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Generic, Protocol, TypeVar

from raftkv.errors import NO_LEADER, STOPPED, Outcome, RequestError, ResourceExhausted, Unavailable
from raftkv.net.listeners.call import Call
from raftkv.node import Node
from raftkv.node.health.serving import Serving
from raftkv.server.calls.dispatch import requires_leader

LEADERLESS_TIMEOUTS = 3
"""Streams that require a leader end after this number of election timeouts without a leader, as in etcd."""


class OpenStream(Protocol):
    """One stream."""

    def end(self, error: RequestError) -> None:
        """End the stream with the given error."""


S = TypeVar("S", bound=OpenStream)


class OpenStreams(Generic[S]):
    """The open streams of one gRPC service.

    Args:
        has_leader: returns whether there is a leader.
        per_connection_max: maximum number of streams per client connection.
        too_many: error text if a connection has too many streams. `{count}` stands for the limit.
        outcome: outcome of unanswered requests when the server ends a stream.
        serving: if given, there are no streams while this member stands aside.
    """

    def __init__(
        self,
        has_leader: Callable[[], bool],
        *,
        per_connection_max: int,
        too_many: str,
        outcome: Outcome,
        serving: Serving | None = None,
    ) -> None:
        self._serving = serving
        if serving is not None:
            serving.subscribe(self.end_all)
        self._has_leader = has_leader
        self._per_connection_max = per_connection_max
        self._too_many = too_many
        self._outcome = outcome
        self._streams: dict[S, bool] = {}
        """Maps each open stream to whether its client requires a leader."""
        self._counts: Counter[str] = Counter()
        self._leaderless = 0
        self._is_stopping = False

    def __len__(self) -> int:
        return len(self._streams)

    def __iter__(self) -> Iterator[S]:
        return iter(self._streams)

    @contextmanager
    def admitted(self, call: Call, stream: S) -> Iterator[None]:
        """Register a stream, and remove the stream when its call ends.

        Raises:
            Unavailable: the server stops or stands aside, or the client requires a leader and there is none.
            ResourceExhausted: the connection has too many streams.
        """
        connection, wants_leader = call.connection, requires_leader(call)
        if self._is_stopping:
            raise Unavailable(STOPPED, outcome=Outcome.NOT_APPLIED)
        # Accept streams during a short election, because etcd's clients give up a watch after this error.
        if wants_leader and self._leaderless >= LEADERLESS_TIMEOUTS and not self._has_leader():
            raise Unavailable(NO_LEADER, outcome=Outcome.NOT_APPLIED)
        if self._serving is not None and self._serving.refusal:
            raise Unavailable(self._serving.refusal, outcome=Outcome.NOT_APPLIED)
        if self._counts[connection] >= self._per_connection_max:
            raise ResourceExhausted(self._too_many.format(count=self._per_connection_max))
        self._streams[stream] = wants_leader
        self._counts[connection] += 1
        try:
            yield
        finally:
            del self._streams[stream]
            self._counts[connection] -= 1
            if not self._counts[connection]:
                del self._counts[connection]

    async def keep_looking_for_leader(self, node: Node, election_timeout_s: float) -> None:
        """While there is no leader, end the streams that require one. Runs until the node stops.

        Raises:
            Unavailable: the node stops.
        """
        while True:
            if node.raft.leader:
                await node.leader_changed()
            await asyncio.sleep(election_timeout_s)
            self._leaderless = 0 if self._has_leader() else self._leaderless + 1
            if self._leaderless >= LEADERLESS_TIMEOUTS:
                for stream in [stream for stream, wants_leader in self._streams.items() if wants_leader]:
                    stream.end(Unavailable(NO_LEADER, outcome=self._outcome))

    def stop(self) -> None:
        """End all streams, and accept no new ones, because the node stops. Their clients continue at another node."""
        self._is_stopping = True
        self.end_all(STOPPED)

    def end_all(self, message: str) -> None:
        for stream in list(self._streams):
            stream.end(Unavailable(message, outcome=self._outcome))
