"""The watch behind `raftkv watch`: one of the Python client that yields whole responses, as etcdctl prints them.

A `WatchCursor` tracks the position of a watch, and turns responses into batches of events. `SeenHistory` has the
highest revisions that the client has seen, by which it notices a restore (`raftkv.net.timelines`).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field

from raftkv.client import Client, Watch, WatchBatch
from raftkv.client.watches.watch_cursor import WatchCursor
from raftkv.client.watches.watch_stream import ALL_WATCHES
from raftkv.errors import COMPACTED, Compacted, RequestError
from raftkv.net.timelines import SeenHistory
from raftkv.pb.rpc_pb2 import WatchCreateRequest, WatchResponse


@dataclass(frozen=True, slots=True)
class _ResponseBatch(WatchBatch):
    response: WatchResponse = field(kw_only=True)


class _ResponseCursor(WatchCursor):
    """Returns one batch for each response.

    Attributes:
        ending: the last error that a response has caused, and that response.
    """

    def __init__(self, request: WatchCreateRequest, history: SeenHistory) -> None:
        self.ending: tuple[RequestError, WatchResponse] | None = None
        self._shows_notifications = request.progress_notify
        notified = WatchCreateRequest()
        notified.CopyFrom(request)
        notified.progress_notify = True  # Otherwise, a quiet watch could not continue after a compaction.
        super().__init__(notified, progress=True, history=history)

    def take(self, response: WatchResponse) -> list[WatchBatch]:
        try:
            batches = super().take(response)
        except RequestError as error:
            self.ending = error, _shown(_as_cancellation(response, error))
            raise
        is_notification = not response.events and response.watch_id != ALL_WATCHES
        if not batches or (is_notification and not self._shows_notifications):
            return []
        events = tuple(event for batch in batches for event in batch)
        del response.events[: len(response.events) - len(events)]  # A resumed watch repeats its last revision.
        return [_ResponseBatch(batches[-1].revision, events, response=_shown(response))]

    def check_store(self, revision: int) -> None:
        try:
            super().check_store(revision)
        except Compacted as error:
            self.ending = error, _as_cancellation(WatchResponse(header={"revision": revision}), error)
            raise


def _as_cancellation(response: WatchResponse, error: RequestError) -> WatchResponse:
    """The client itself ends a watch that a server accepts, if a restore has lost revisions that it has seen."""
    if not response.canceled:
        response.canceled = True
        response.cancel_reason = error.message.removeprefix(f"{COMPACTED}: ")
        response.compact_revision = response.header.revision if isinstance(error, Compacted) else 0
    return response


def _shown(response: WatchResponse) -> WatchResponse:
    """Give every watch the ID 0, whichever others share its stream."""
    response.watch_id = min(response.watch_id, 0)
    return response


class ResponseWatch:
    """One watch. If its server fails, it continues at another one without missing or repeated events.

    Args:
        timeout_s: time limit until a server has accepted it.
    """

    def __init__(self, client: Client, request: WatchCreateRequest, timeout_s: float) -> None:
        self._cursor = _ResponseCursor(request, client._sender.access.cluster.history)
        self._watch = Watch(client._sender.runner, self._cursor, timeout_s)
        self._watch._client = client
        self._is_closed = False

    def responses(self) -> Iterator[WatchResponse]:
        """Yield the responses that contain events or progress. A response that cancels the watch is the last one.

        Raises:
            RequestError: no server has accepted the watch in time, or the login was rejected.
        """
        try:
            with self._watch as watch:
                yield from (batch.response for batch in watch if isinstance(batch, _ResponseBatch))
        except RequestError as error:
            ending = self._cursor.ending
            if ending is not None and ending[0] is error:
                yield ending[1]
            elif not self._is_closed:
                raise

    def request_progress(self) -> None:
        """Request a progress notification from the server. Any thread may call this."""
        with suppress(RequestError):  # `responses` reports it.
            self._watch.request_progress()

    def close(self) -> None:
        """End `responses`. Any thread may call this."""
        self._is_closed = True
        self._watch.close()
