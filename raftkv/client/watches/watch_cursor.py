"""The position of a watch in the history: what to request from a server, and how to interpret its responses. Pure.

After a failure, a watch continues from the last revision N that it has received, *including N*, and ignores the
repeated events. Continuing from N + 1 could miss deletions: a compaction at N + 1 removes the deletions of that
revision, but a watch that begins there gets no error. A watch that begins at N gets `Compacted`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import Any, Final, Literal

from raftkv.client.calls import Key, checked_int, key_value, span, to_bytes
from raftkv.client.values import KeyValue
from raftkv.errors import (
    COMPACTED,
    PERMISSION_DENIED,
    UNKNOWN_LOGIN,
    USER_NAME_EMPTY,
    Cancelled,
    Compacted,
    ConfigError,
    InvalidArgument,
    PermissionDenied,
    RequestError,
    ResourceExhausted,
    Unauthenticated,
)
from raftkv.net.timelines import SeenHistory, WatchTimeline
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.pb.key_ranges import WHOLE_END

Only = Literal["put", "delete"]

_FILTERS: Final[dict[str, rpc_pb2.WatchCreateRequest.FilterType]] = {
    "put": rpc_pb2.WatchCreateRequest.NODELETE,
    "delete": rpc_pb2.WatchCreateRequest.NOPUT,
}

_REASONS: Final[dict[str, type[RequestError]]] = {
    "etcdserver: too many": ResourceExhausted,
    PERMISSION_DENIED: PermissionDenied,
    UNKNOWN_LOGIN: Unauthenticated,
    USER_NAME_EMPTY: InvalidArgument,
    "mvcc: watcher range is empty": InvalidArgument,
}


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """A put or deletion of one key.

    Attributes:
        kind: "put" or "delete".
        item: the key with its new value. After a deletion, only `key` and `mod_revision` are set.
        previous: the key with its previous value, if requested and if the key existed.
    """

    kind: Literal["put", "delete"]
    item: KeyValue
    previous: KeyValue | None = None

    @property
    def key(self) -> bytes:
        """The key's bytes."""
        return self.item.key

    @property
    def value(self) -> bytes:
        """The value's bytes; empty for a deletion."""
        return self.item.value

    @property
    def name(self) -> str:
        """The key as UTF-8 text."""
        return self.item.name

    @property
    def text(self) -> str:
        """The value as UTF-8 text; empty for a deletion."""
        return self.item.text

    def json(self) -> Any:
        """Parse the value as JSON; None for a deletion."""
        return None if self.kind == "delete" else self.item.json()


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """All events of one revision that a watch has received, in order. Iterating over a batch yields its events.

    A batch without events reports that the watch has received all changes up to `revision`. `is_snapshot` is True only
    for a batch of the method `follow` that contains the differences between the previous state and the current keys.
    """

    revision: int
    events: tuple[WatchEvent, ...] = ()
    is_snapshot: bool = False

    def __iter__(self) -> Iterator[WatchEvent]:
        return iter(self.events)

    def __len__(self) -> int:
        return len(self.events)


def watch_request(
    key: Key | None,
    end: Key | None,
    *,
    prefix: Key | None,
    revision: int,
    previous: bool,
    only: Only | None,
) -> rpc_pb2.WatchCreateRequest:
    """Create a request that watches one key, the keys in `[key, end)`, or all keys with a prefix (`prefix=""`: all
    keys).

    Raises:
        ConfigError: an argument is out of range, or contradicts another.
    """
    if key is None and prefix is None:
        raise ConfigError("watch needs a key or a prefix")
    if checked_int("revision", revision) < 0:
        raise ConfigError(f"revision is {revision}; it must be 0 (from now on) or the first revision to receive")
    if only is not None and only not in _FILTERS:
        raise ConfigError(f"only is {only!r}; allowed: put, delete, or None for both")
    if key is not None and prefix is None and end is None:
        first, last = to_bytes(key), b""
    else:
        first, last = span(key, end, prefix)
    return rpc_pb2.WatchCreateRequest(
        key=first,
        range_end=last,
        start_revision=revision,
        prev_kv=previous,
        filters=() if only is None else (_FILTERS[only],),
        progress_notify=True,  # Gives an idle watch a recent revision from which it can continue.
        # With this setting, the server splits a revision with many changes into several responses, which do not block
        # the event loop for long.
        fragment=True,
    )


class WatchCursor:
    """The position of one watch.

    Attributes:
        revision: all changes up to this revision were received; 0: unknown.
        is_created: whether a server has accepted the watch.
        is_interrupted: whether it has left that server, and none has accepted it again.
        resume_count: how often a server has accepted it again.
        is_for_mirror: whether the watch belongs on the separate stream of `kv.mirror`; see `watch_stream.Sharing`.
    """

    def __init__(
        self,
        request: rpc_pb2.WatchCreateRequest,
        *,
        progress: bool,
        is_for_mirror: bool = False,
        history: SeenHistory | None = None,
    ) -> None:
        """`request` comes from `watch_request`. With `progress`, reports of progress become empty batches.
        `history` is that of the client.
        """
        self._timeline = WatchTimeline(history or SeenHistory())
        """Detects that a restore has lost revisions which this watch has seen; see `raftkv.net.timelines`."""
        self._request = request
        self._first = request.start_revision
        """First revision that the caller has requested. Events of earlier revisions are dropped."""
        self._progress = progress
        self._arrived: list[WatchEvent] = []
        """Events of the earlier fragments of a response, until the last fragment has arrived."""
        self.revision = 0
        self.is_created = self.is_interrupted = False
        self.resume_count = 0
        self.is_for_mirror = is_for_mirror

    @property
    def knows_beginning(self) -> bool:
        """Whether the revision at which the watch begins is known."""
        return bool(self._first or self.revision)

    @property
    def key(self) -> bytes:
        """The first watched key."""
        return self._request.key

    @property
    def end(self) -> bytes:
        """The end of the watched range; empty for a single key."""
        return self._request.range_end

    @property
    def resumes_at(self) -> int:
        """The revision that another server must still have to continue the watch; 0: none."""
        return max(self._first, self.revision)

    @property
    def subject(self) -> str:
        """A description of the watched keys for error messages."""
        key, end = self._request.key, self._request.range_end
        return repr(key) if not end else f"{key!r} to {'the end' if end == WHOLE_END else repr(end)}"

    def begin(self, revision: int) -> None:
        """Begin the watch after `revision`, unless its beginning is already known."""
        if not self.knows_beginning:
            self.revision = revision
            self._timeline.begin_now()

    def request(self) -> bytes:
        """Return the request that continues the watch at the next server."""
        self._arrived = []
        if self.revision:
            self._request.start_revision = self.resumes_at
        return rpc_pb2.WatchRequest(create_request=self._request).SerializeToString()

    def take(self, response: rpc_pb2.WatchResponse) -> list[WatchBatch]:
        """Process a response, and return the completed batches.

        Raises:
            Compacted: a compaction has deleted changes after this position, or the store has gone back before it.
            RequestError: the server rejected or ended the watch.
        """
        if response.canceled:
            raise _end_of(response)
        if response.created:
            self._check_timeline(response.header)
            self._created(response.header.revision)
            return []
        if not response.events:
            return self._told_progress(response)
        self._arrived += [_event(event) for event in response.events if self._is_new(event.kv.mod_revision)]
        return [] if response.fragment else self._batches()

    @property
    def is_ahead_of_server(self) -> bool:
        """Whether the watch has resumed at a server that lacked a revision which it has seen."""
        return bool(self.resume_count and self._timeline.unreached_revision)

    def check_store(self, revision: int) -> None:
        """Raise Compacted if the watch is also ahead of `revision`, which a linearizable read has returned since."""
        if why_gone := self._timeline.check_read(revision):
            raise Compacted(f"{COMPACTED}: {why_gone}", compact_revision=revision)

    def _check_timeline(self, header: rpc_pb2.ResponseHeader) -> None:
        why_gone = self._timeline.check(header, start_revision=self._first, received_revision=self.revision)
        if why_gone:
            self.is_created = True  # As after a compaction, the caller gets the error when it asks for events.
            raise Compacted(f"{COMPACTED}: {why_gone}", compact_revision=header.revision)

    def _created(self, revision: int) -> None:
        if self.is_created:
            self.resume_count += 1
        else:
            self.begin(revision)
        self.is_created, self.is_interrupted = True, False

    def _is_new(self, revision: int) -> bool:
        return revision > self.revision and revision >= self._first

    def _batches(self) -> list[WatchBatch]:
        """Group the received events by revision. Servers do not split a revision over two responses."""
        events, self._arrived = self._arrived, []
        by_revision = groupby(events, key=lambda event: event.item.mod_revision)
        batches = [WatchBatch(revision, tuple(same)) for revision, same in by_revision]
        if batches:
            self.revision = batches[-1].revision
        return batches

    def _told_progress(self, response: rpc_pb2.WatchResponse) -> list[WatchBatch]:
        """Process a response without events, which reports the server's revision. The response to a progress request
        (watch ID -1) does not change the position of the watch: older versions of etcd send this response before
        earlier events.
        """
        revision = response.header.revision
        if response.watch_id >= 0:
            self.revision = max(self.revision, revision)
        return [WatchBatch(revision)] if self._progress else []


def _event(event: mvcc_pb2.Event) -> WatchEvent:
    kind: Literal["put", "delete"] = "put" if event.type == mvcc_pb2.Event.PUT else "delete"
    previous = key_value(event.prev_kv) if event.HasField("prev_kv") else None
    return WatchEvent(kind, key_value(event.kv), previous)


def _end_of(response: rpc_pb2.WatchResponse) -> RequestError:
    """Return the error for a watch that the server has rejected or ended."""
    reason = response.cancel_reason.rpartition("desc = ")[2] or "the server ended the watch"
    for start, kind in _REASONS.items():
        if reason.startswith(start):
            return kind(reason)
    compacted = response.compact_revision
    if compacted:
        return Compacted(f"{COMPACTED}: the oldest revision left is {compacted}", compact_revision=compacted)
    return Cancelled(reason)
