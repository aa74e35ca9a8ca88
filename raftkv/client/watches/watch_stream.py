"""One `Watch` call to a server carries many watches, as in etcd's own clients.

    add ─► create request ─► "created", in the order of the requests ─► the server's ID of the watch ─► its responses

A slow reader of one watch must not delay the other watches on the same stream. If the buffer of a watch is full, the
client therefore pauses this watch. The client cancels the watch at the server, which keeps the history, and creates the
watch again when the buffer has space (`watch_task.py`).
"""

from __future__ import annotations

import asyncio
import enum
import time
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from google.protobuf.message import DecodeError

from raftkv.client.transport.connection import Connection
from raftkv.client.transport.interface import GrpcCall
from raftkv.client.watches.watch_cursor import WatchCursor
from raftkv.errors import Code
from raftkv.net.grpc_status import End
from raftkv.pb import rpc_pb2

ALL_WATCHES: Final = -1
"""The watch ID in responses to progress requests."""
PROGRESS_S: Final = 1.0
"""A server answers a progress request only when all watches of the stream are up to date, which might never happen with
etcd. If a watch gets no answer within this time, it sends another progress request on a stream of its own.
"""
_PROGRESS_REQUEST: Final = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()).SerializeToString()


class Sharing(enum.Enum):
    """With which others a watch shares its stream.

    Mirrors (`mirroring.py`) request progress regularly, and another watch could hold back the responses, for example
    one that begins at a future revision.
    """

    WATCHES = enum.auto()
    MIRRORS = enum.auto()
    NONE = enum.auto()


class Watcher(Protocol):
    """Interface of an object that receives the responses and the end of a watch."""

    cursor: WatchCursor

    def on_response(self, response: rpc_pb2.WatchResponse) -> None:
        """A response has arrived."""

    def on_disconnect(self, end: End | None) -> None:
        """The stream no longer serves this watch. If the whole stream has ended, `end` says why. `end` is None if the
        stream continues, and this watch was paused or needs a stream of its own.
        """


class Subscription:
    """One watch on one stream. A watch that moves to another stream gets a new subscription."""

    __slots__ = ("_stream", "is_left", "is_pausing", "watch_id", "watcher")

    def __init__(self, stream: WatchStream, watcher: Watcher) -> None:
        self._stream = stream
        self.watcher = watcher
        self.watch_id: int | None = None
        """The server's ID of this watch; None until the server has answered the create request."""
        self.is_left = False
        self.is_pausing = False

    @property
    def connection(self) -> Connection:
        return self._stream.connection

    def pause(self) -> None:
        """Cancel the watch at the server. Responses that were already sent still arrive. To continue, add the watch to
        a stream again.
        """
        if not self.is_pausing and self.watch_id is not None:
            self.is_pausing = True
            self._stream.cancel(self.watch_id)

    def leave(self) -> None:
        """End the watch on this stream, so that it gets no more responses. This method can be called several times."""
        if not self.is_left:
            self.is_left = True
            self._stream.left(self)

    def request_progress(self) -> None:
        """Request the current revision of the server."""
        self._stream.request_progress(self)


class WatchStream:
    """An open `Watch` call.

    Args:
        connection: connection that the call uses.
        on_end: called once when the call has ended. The second argument is False if this client has ended the call
            because there were no watches left.
        is_shared: whether a watch should move to a stream of its own if its progress request is not answered.

    Attributes:
        began: time at which the call began, by the clock `time.monotonic`.
        is_open: whether watches can be added.
    """

    def __init__(
        self, connection: Connection, call: GrpcCall, on_end: Callable[[WatchStream, bool], None], *, is_shared: bool
    ) -> None:
        self.connection = connection
        self.began = time.monotonic()
        self.is_open = True
        self._token = connection.token
        self._is_shared = is_shared
        self._call = call
        self._on_end = on_end
        self._unanswered: deque[Subscription] = deque()
        """Watches whose create request has no response yet, in the order in which the server will respond."""
        self._places: dict[Subscription, None] = {}
        """The subscriptions on this stream, as an ordered set."""
        self._by_id: dict[int, Subscription] = {}
        self._asking: set[Subscription] = set()
        """Watches that wait for the response to the last progress request."""
        self._asking_next: set[Subscription] = set()
        """Watches that asked after the last progress request was sent. Its response might be too old for them."""
        self._progress_timer: asyncio.TimerHandle | None = None
        call.listen(self._receive, self._finish, lambda: None)

    @property
    def oldest(self) -> WatchCursor | None:
        """The position that a compaction would pass first, of the watches that have one."""
        cursors = (subscription.watcher.cursor for subscription in self._places)
        return min((one for one in cursors if one.resumes_at), key=lambda one: one.resumes_at, default=None)

    def is_usable(self, connection: Connection) -> bool:
        """Return whether new watches may use this stream, which must belong to the current connection and login."""
        return self.is_open and self.connection is connection and self._token == connection.token

    def add(self, watcher: Watcher, create_request: bytes) -> Subscription:
        """Begin a watch. The caller must check first that the stream is open."""
        assert self.is_open, "a watch for a stream that has ended"
        subscription = Subscription(self, watcher)
        self._places[subscription] = None
        self._unanswered.append(subscription)
        self._call.send_message(create_request)
        return subscription

    def left(self, subscription: Subscription) -> None:
        """Called by `Subscription.leave`."""
        self._places.pop(subscription, None)
        self._asking.discard(subscription)
        self._asking_next.discard(subscription)
        if not self.is_open:
            return
        if not self._places:
            self._finish(None)
        elif subscription.watch_id in self._by_id and not subscription.is_pausing:
            self.cancel(subscription.watch_id)

    def request_progress(self, subscription: Subscription) -> None:
        """Called by `Subscription.request_progress`."""
        if not self.is_open:
            return
        self._asking_next.add(subscription)
        if not self._asking:
            self._ask_for_progress()

    def abandon(self, why: str) -> None:
        """End the stream because the server does not answer, so that its watches continue at another server."""
        self._finish(End(Code.UNAVAILABLE, why))

    def _ask_for_progress(self) -> None:
        """Send one progress request for all waiting watches. A watch only gets the response to a request that was sent
        after it asked, so the revision is never too old.
        """
        self._stop_progress_timer()
        self._asking, self._asking_next = self._asking | self._asking_next, set()
        if self._asking:
            self._progress_timer = asyncio.get_running_loop().call_later(PROGRESS_S, self._progress_is_late)
            self._call.send_message(_PROGRESS_REQUEST)

    def _progress_is_late(self) -> None:
        if not self._is_shared:
            self._ask_for_progress()
            return
        asking, self._asking, self._asking_next = self._asking | self._asking_next, set(), set()
        for subscription in asking:
            subscription.watcher.on_disconnect(None)

    def _stop_progress_timer(self) -> None:
        if self._progress_timer is not None:
            self._progress_timer.cancel()
            self._progress_timer = None

    def cancel(self, watch_id: int) -> None:
        """End a watch at the server."""
        request = rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=watch_id))
        self._call.send_message(request.SerializeToString())

    def _receive(self, raw: bytes) -> None:
        try:
            response = rpc_pb2.WatchResponse.FromString(raw)
        except DecodeError as error:
            self._finish(End(Code.INTERNAL, f"the answer cannot be decoded: {error}"))
            return
        if response.created:
            self.connection.served_by(response.header.cluster_id)
            self._created(response)
        elif response.watch_id == ALL_WATCHES:
            asked, self._asking = self._asking, set()
            self._ask_for_progress()
            for subscription in asked:
                subscription.watcher.on_response(response)
        else:
            self._on_response(self._by_id.get(response.watch_id), response)

    def _on_response(self, subscription: Subscription | None, response: rpc_pb2.WatchResponse) -> None:
        if response.canceled:
            self._by_id.pop(response.watch_id, None)
            if response.compact_revision:  # Otherwise, etcd keeps the watch, and reports no progress on this stream.
                self.cancel(response.watch_id)
        if subscription is None or subscription.is_left:
            return
        if response.canceled and subscription.is_pausing:
            subscription.watcher.on_disconnect(None)
        else:
            subscription.watcher.on_response(response)

    def _created(self, response: rpc_pb2.WatchResponse) -> None:
        """Process the response to a create request; `canceled` means that it was rejected."""
        if not self._unanswered:
            return
        subscription = self._unanswered.popleft()
        if not response.canceled:
            subscription.watch_id = response.watch_id
            self._by_id[response.watch_id] = subscription
            if subscription.is_left:
                self.cancel(response.watch_id)
        if not subscription.is_left:
            subscription.watcher.on_response(response)

    def _finish(self, end: End | None) -> None:
        """End the call and its watches. `end` is None if the client ends it, because no watch is left."""
        if not self.is_open:
            return
        self.is_open = False
        self._stop_progress_timer()
        self._call.cancel()
        self._on_end(self, end is not None)
        for subscription in list(self._places):
            assert end is not None, "a stream with watches ended without a status"
            subscription.watcher.on_disconnect(end)
