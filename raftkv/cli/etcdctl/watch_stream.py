"""The watch behind `raftkv watch` and `raftkv history`. Unlike the client library's watch, it yields whole responses
with their headers.
"""

from __future__ import annotations

import re
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import suppress

from raftkv.errors import Cancelled, DeadlineExceeded, PermissionDenied, RequestError, Unavailable
from raftkv.net.blocking_channel import Call
from raftkv.net.caller import PAUSE_BETWEEN_ROUNDS_S, Caller, summary
from raftkv.net.timelines import SeenHistory, WatchTimeline
from raftkv.pb import paths, rpc_pb2

_PROGRESS = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()).SerializeToString()
ASK_AGAIN_S = 0.3
_ALWAYS_COMPACTED = -2
"""Before its first compaction, etcd counts as compacted at revision -1."""


class Following:
    """One watch. If its server fails, it continues at the next one without missing or repeated events."""

    def __init__(self, caller: Caller, request: rpc_pb2.WatchCreateRequest) -> None:
        self._caller = caller
        self._request = request
        self._is_accepted = False
        self._needs_exact_progress = False
        self._is_known = True
        """False after a server has rejected the login token, until it accepts a new one. A second rejection in a row
        ends the watch.
        """
        self._last_revision = 0
        """The revision up to which all events were yielded, or 0 if it is unknown."""
        self._timeline = WatchTimeline(SeenHistory())
        self._progress_wanted, self._progress_button = socket.socketpair()

    def request_progress(self) -> None:
        """Request a progress notification from the server. Thread-safe."""
        with suppress(OSError):  # If the watch has ended, its socket is closed.
            self._progress_button.send(b"p")

    def responses(self) -> Iterator[rpc_pb2.WatchResponse]:
        """Yield the responses that contain events or progress. A response that cancels the watch is the last one.

        Raises:
            Unavailable: no server could be reached in time.
            RequestError: a server has rejected the watch.
        """
        with self._progress_wanted, self._progress_button:
            yield from self._responses()

    def responses_with_progress(self) -> Iterator[rpc_pb2.WatchResponse]:
        """Like `responses`, but keep requesting progress, because etcd drops a request while the watch is behind.

        On every version of etcd, a response without events follows all events up to its revision.
        """
        self._needs_exact_progress = True
        ended = threading.Event()

        def ask_again() -> None:
            while not ended.wait(ASK_AGAIN_S):
                self.request_progress()

        self.request_progress()
        threading.Thread(target=ask_again, name="raftkv-progress", daemon=True).start()
        try:
            yield from self.responses()
        finally:
            ended.set()

    def _responses(self) -> Iterator[rpc_pb2.WatchResponse]:
        deadline = time.monotonic() + self._caller.timeouts.dial_s
        while True:
            refusals: list[RequestError] = []
            endpoints = self._caller.in_turn()
            for endpoint in endpoints:
                try:
                    for response in self._at(endpoint):
                        if response.canceled and self._goes_on_with_another_login(response.cancel_reason):
                            break
                        yield response
                        if response.canceled:
                            return
                except RequestError as error:
                    if self._goes_on_with_another_login(error.message):
                        continue
                    if not isinstance(error, (Unavailable, DeadlineExceeded, Cancelled)):
                        raise
                    refusals.append(error)
            is_by_nobody = len(refusals) == len(endpoints) and not self._is_accepted
            if is_by_nobody and time.monotonic() > deadline:
                raise summary(endpoints, refusals)
            time.sleep(PAUSE_BETWEEN_ROUNDS_S)

    def _at(self, endpoint: str) -> Iterator[rpc_pb2.WatchResponse]:
        """Yield the responses of one server until the stream breaks."""
        if self._last_revision:
            # Continue at the last revision, not after it; `raftkv.client.watches.watch_cursor` explains the reason.
            self._request.start_revision = self._last_revision
        for response in self._stream(endpoint):
            if response.created:
                self._caller.checked(endpoint, response)
            if response.created and not response.canceled:
                self._cancel_if_gone(response)
            if response.created and not response.canceled:
                self._created(response)
            elif response.events:
                if self._drop_known(response):
                    yield response
            else:
                # Ignore progress notifications for the whole stream (watch ID -1), because older versions of etcd send
                # them before some earlier events.
                if response.watch_id >= 0:
                    self._last_revision = max(self._last_revision, response.header.revision)
                yield response

    def _stream(self, endpoint: str) -> Iterator[rpc_pb2.WatchResponse]:
        """Create the watch at one server, and yield all its responses. Sends the progress requests while it waits."""
        with self._caller.stream(endpoint, paths.WATCH, (("hasleader", "true"),)) as stream:
            stream.send(rpc_pb2.WatchRequest(create_request=self._request).SerializeToString())
            if self._needs_exact_progress and self._reports_progress_early(endpoint):
                yield from _with_probed_progress(stream, self._request.key)
                return
            while True:
                try:
                    message = stream.read(wake=self._progress_wanted)
                except InterruptedError:
                    self._progress_wanted.recv(1)
                    stream.send(_PROGRESS)
                    continue
                if message is None:
                    return
                yield rpc_pb2.WatchResponse.FromString(message)

    def _reports_progress_early(self, endpoint: str) -> bool:
        """Return whether the server might answer a progress request before it has sent the earlier events."""
        try:
            status = self._caller.call_at(endpoint, paths.STATUS, rpc_pb2.StatusRequest(), self._caller.timeouts.call_s)
        except PermissionDenied:  # Only later versions restrict this call.
            return False
        version = tuple(map(int, re.findall(r"\d+", status.version)))
        return (3,) <= version < (3, 4, 31) or (3, 5) <= version < (3, 5, 13)

    def _goes_on_with_another_login(self, refusal: str) -> bool:
        if not self._is_known or not self._caller.drop_rejected_token(refusal):
            return False
        self._is_known = False
        return True

    def _cancel_if_gone(self, response: rpc_pb2.WatchResponse) -> None:
        """Turn the acceptance of the watch into its end, if the store has gone back before its position."""
        why_gone = self._timeline.check(
            response.header, start_revision=self._request.start_revision, received_revision=self._last_revision
        )
        if why_gone:
            response.canceled, response.cancel_reason = True, why_gone
            response.compact_revision = response.header.revision

    def _created(self, response: rpc_pb2.WatchResponse) -> None:
        if not self._is_accepted and not self._request.start_revision:
            self._last_revision = response.header.revision
        self._is_accepted = self._is_known = True

    def _drop_known(self, response: rpc_pb2.WatchResponse) -> bool:
        """Remove the events that were already yielded from a response, and return whether any are left."""
        if response.events[0].kv.mod_revision <= self._last_revision:
            new = [event for event in response.events if event.kv.mod_revision > self._last_revision]
            del response.events[:]
            response.events.extend(new)
        if response.events:
            self._last_revision = response.events[-1].kv.mod_revision
        return bool(response.events)


def _with_probed_progress(stream: Call, key: bytes) -> Iterator[rpc_pb2.WatchResponse]:
    """Yield the responses of the stream's first watch, and its progress, without a progress request or a write.

    etcd serves the watches that are behind in rounds, up to 512 in each. A round first cancels those that begin at a
    compacted revision, and then sends events to the others. A *probe* is such a watch. If no event arrives between the
    ends of two probes, a whole round has found none.
    """
    create = rpc_pb2.WatchCreateRequest(key=key, start_revision=_ALWAYS_COMPACTED)
    probe = rpc_pb2.WatchRequest(create_request=create).SerializeToString()
    created: rpc_pb2.ResponseHeader | None = None
    quiet_since: rpc_pb2.ResponseHeader | None = None
    stream.send(probe)
    while (message := stream.read()) is not None:
        response = rpc_pb2.WatchResponse.FromString(message)
        if response.watch_id <= 0:  # The first watch, or a refusal.
            quiet_since = None
            yield response
        elif response.created:
            created = response.header
        else:
            if quiet_since is not None:
                yield rpc_pb2.WatchResponse(header=quiet_since, watch_id=-1)
            quiet_since = created
            stream.send(probe)
