"""Limits the open streams of one service per connection, and ends them when this member cannot serve or stops."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Generic, Protocol, TypeVar

from raftkv.errors import STOPPED, Outcome, RequestError, ResourceExhausted, Unavailable
from raftkv.net.listeners.call import Call
from raftkv.node.health.serving import Serving
from raftkv.server.calls.dispatch import requires_leader


class OpenStream(Protocol):
    """One stream."""

    def end(self, error: RequestError) -> None:
        """End the stream with the given error."""


S = TypeVar("S", bound=OpenStream)


class OpenStreams(Generic[S]):
    """The open streams of one gRPC service.

    Args:
        per_connection_max: maximum number of streams per client connection.
        too_many: error text if a connection has too many streams. `{count}` stands for the limit.
        outcome: outcome of unanswered requests when the server ends a stream.
        serving: the member's health. If given, it decides which streams this member refuses.
        resuming_header: a header that only clients send which open such a stream again after UNAVAILABLE.
    """

    def __init__(
        self,
        *,
        per_connection_max: int,
        too_many: str,
        outcome: Outcome,
        serving: Serving | None = None,
        resuming_header: str = "",
    ) -> None:
        self._serving = serving
        if serving is not None:
            serving.subscribe(self._end_refused)
        self._resuming_header = resuming_header
        self._per_connection_max = per_connection_max
        self._too_many = too_many
        self._outcome = outcome
        self._streams: dict[S, Call] = {}
        self._counts: Counter[str] = Counter()
        self._is_stopping = False

    def __len__(self) -> int:
        return len(self._streams)

    def __iter__(self) -> Iterator[S]:
        return iter(self._streams)

    @contextmanager
    def admitted(self, call: Call, stream: S) -> Iterator[None]:
        """Register a stream, and remove the stream when its call ends.

        Raises:
            Unavailable: the server stops, or cannot serve.
            ResourceExhausted: the connection has too many streams.
        """
        connection = call.connection_name
        if self._is_stopping:
            raise Unavailable(STOPPED, outcome=Outcome.NOT_APPLIED)
        if refusal := self._refusal(call):
            raise Unavailable(refusal, outcome=Outcome.NOT_APPLIED)
        if self._counts[connection] >= self._per_connection_max:
            raise ResourceExhausted(self._too_many.format(count=self._per_connection_max))
        self._streams[stream] = call
        self._counts[connection] += 1
        try:
            yield
        finally:
            del self._streams[stream]
            self._counts[connection] -= 1
            if not self._counts[connection]:
                del self._counts[connection]

    def _resumes(self, call: Call) -> bool:
        return any(name == self._resuming_header for name, _ in call.metadata)

    def _refusal(self, call: Call) -> str:
        if self._serving is None:
            return ""
        return self._serving.stream_refusal(requires_leader=requires_leader(call), resumes=self._resumes(call))

    def _end_refused(self) -> None:
        for stream, call in list(self._streams.items()):
            if refusal := self._refusal(call):
                stream.end(Unavailable(refusal, outcome=self._outcome))

    def end_resuming(self, message: str) -> None:
        """End the streams that have the `resuming_header`, so that their clients open them at another member."""
        for stream, call in list(self._streams.items()):
            if self._resumes(call):
                stream.end(Unavailable(message, outcome=self._outcome))

    def endings(self) -> list[Callable[[], None]]:
        """Return a function for each stream, which ends it as `stop` does, unless it has ended meanwhile."""
        return [partial(self._end_for_stop, stream) for stream in self._streams]

    def _end_for_stop(self, stream: S) -> None:
        if stream in self._streams:
            stream.end(Unavailable(STOPPED, outcome=self._outcome))

    def stop(self) -> None:
        """End all streams, and accept no new ones, because the node stops. Their clients continue at another node."""
        self._is_stopping = True
        self.end_all(STOPPED)

    def end_all(self, message: str) -> None:
        for stream in list(self._streams):
            stream.end(Unavailable(message, outcome=self._outcome))
