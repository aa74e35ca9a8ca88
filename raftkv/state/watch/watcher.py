"""One watch: which events it needs, and its position in the history."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.state.mvcc.change_search import KeyRange
    from raftkv.state.watch.group import WatcherGroup
    from raftkv.state.watch.outbox import Outbox

SMALLEST_KEY = b"\0"
NO_END = b"\0"
"""Value of `range_end` in a request for a range without an upper bound."""

BYTES_COUNTED = 1024
"""A watch counts once more towards the limit on watches for each multiple of this size in its keys. Otherwise, a few
watches of very long keys could use much memory.
"""


class _AfterAllKeys(bytes):
    """The end of a range without an upper bound. It compares greater than any key, and equal only to itself."""

    __slots__ = ()

    def __lt__(self, other: object) -> bool:
        return False

    def __le__(self, other: object) -> bool:
        return other is self

    def __gt__(self, other: object) -> bool:
        return other is not self

    def __ge__(self, other: object) -> bool:
        return True

    def __eq__(self, other: object) -> bool:
        return other is self

    def __hash__(self) -> int:
        return id(self)


AFTER_ALL_KEYS = _AfterAllKeys(b"\xff")

_Create = rpc_pb2.WatchCreateRequest


class Watcher:
    """A watch of one stream.

    Attributes:
        count: weight of this watch towards the limit on watches; more than 1 if its keys are long.
        watch_id: ID of the watch, which is unique within the stream.
        key: the watched key, or the first key of the watched range.
        end: exclusive end of the watched range; None for a single key.
        range_end: the `range_end` of the client's request.
        next_revision: first revision of which the watch might need changes, as long as the watcher is in no group. A
            group has a position of its own.
        resume_revision: the last revision that the client was sent, from which it would resume at another server.
        tolerated_revision: the compact revision, if the client has asked to start there; else 0. This watch may start
            at the compact revision even if older data lacks the deletions at this revision.
        has_progress: whether the watch got a response since the last progress notification.
        notification: number of the watch's last progress notification in its stream's queue (`outbox`); 0 if it has had
            none.
        group: the watcher's group; None while the watcher is paused, because its client reads too slowly or memory is
            short.
    """

    __slots__ = (
        "count",
        "deletes",
        "end",
        "fragment",
        "group",
        "has_progress",
        "key",
        "next_revision",
        "notification",
        "outbox",
        "previous",
        "progress",
        "puts",
        "range_end",
        "resume_revision",
        "tolerated_revision",
        "watch_id",
    )

    def __init__(self, request: rpc_pb2.WatchCreateRequest, watch_id: int, outbox: Outbox) -> None:
        self.watch_id = watch_id
        self.outbox = outbox
        self.key, self.end = watched_range(request)
        self.range_end = request.range_end
        self.count = 1 + (len(self.key) + len(self.end or b"")) // BYTES_COUNTED
        self.puts = _Create.NOPUT not in request.filters
        self.deletes = _Create.NODELETE not in request.filters
        self.previous = request.prev_kv
        self.fragment = request.fragment
        self.progress = request.progress_notify
        self.has_progress = False
        self.notification = 0
        self.next_revision = 0
        self.resume_revision = 0
        self.tolerated_revision = 0
        self.group: WatcherGroup | None = None

    @property
    def wants_events(self) -> bool:
        return self.puts or self.deletes

    @property
    def key_range(self) -> KeyRange:
        if self.end is None:
            return self.key, self.key + b"\0"
        return self.key, None if self.end is AFTER_ALL_KEYS else self.end

    def overlaps(self, spans: Sequence[tuple[bytes, bytes]]) -> bool:
        """Return whether any of `spans`, each a first and a last key, might contain a watched key."""
        key, end = self.key, self.end
        return any(key <= last and (first <= key if end is None else first < end) for first, last in spans)


def watched_range(request: rpc_pb2.WatchCreateRequest) -> tuple[bytes, bytes | None]:
    """Return the watched range of a client's request, in the form of the attributes `key` and `end` of a `Watcher`."""
    key = request.key or SMALLEST_KEY
    if not request.range_end:
        return key, None
    return key, AFTER_ALL_KEYS if request.range_end == NO_END else request.range_end


def is_empty(key: bytes, end: bytes | None) -> bool:
    """Return whether a range cannot contain any key. As in etcd, such a range cannot be watched."""
    return end is not None and end != AFTER_ALL_KEYS and key >= end
