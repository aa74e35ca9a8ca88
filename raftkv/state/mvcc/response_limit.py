"""Limits the responses to the writes of one log entry, on the member whose clients wait for them.

    response ──► the entry's limit (`work_limit`) ──used up──► this member's reserve ──used up──► error

The limit is shared with the commands of other clients. The reserve lets a small response succeed whatever they have
asked for. It decides nothing that is stored, so its numbers can be tuned, and its ranges use the caches.

An *answer* is a response. The response to a write in a client session is stored by all members, in case the client
retries (`machine.sessions`).
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Final

from raftkv.errors import ANSWERS_READ_TOO_MUCH, ANSWERS_TOO_LARGE, SMALL_ANSWERS_TOO_LARGE, Outcome, ResourceExhausted
from raftkv.pb import rpc_pb2
from raftkv.state.mvcc.reading import read_range, read_range_slices
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.work_limit import WorkLimit, too_large

SMALL_BYTES_MAX: Final = 2 << 20
"""Only a response up to this size may use the reserve. By default, the largest value has 1.5 MiB."""
RESERVE_BYTES: Final = 256 << 20
RESERVE_KEYS_MIN: Final = 2_000_000
"""The reserve has this many keys, or as many as the index has entries: enough to fill the caches of all locks at once."""


class ResponseLimit:
    """Stands in for a `WorkLimit` while a command creates its response. One object serves all commands of an entry.

    Invariant: the limit of a session is charged exactly as on the other members, which stop when it is used up.
    """

    __slots__ = ("_bytes", "_is_stored", "_keys", "_limit", "_size", "_uses_reserve", "is_spent")

    def __init__(self) -> None:
        self._bytes = RESERVE_BYTES
        self._keys: int | None = None
        """The keys that are left in the reserve; None until a range needs them."""

    def begin(self, limit: WorkLimit, *, is_stored: bool) -> None:
        """Begin the next response. `is_stored` says that all members create it, for a session."""
        limit.begin_answer()
        self._limit = limit
        self._is_stored = is_stored
        self._size = 0
        self._uses_reserve = self.is_spent = False

    def is_break_due(self) -> bool:
        """Return whether the command should yield, so that other requests can run."""
        return self._uses_reserve or self._limit.is_break_due()

    def has_room(self, size: int) -> bool:
        """Count `size` bytes of the response. Returns False if it is too large."""
        self._size += size
        return (not self._uses_reserve and self._limit.has_room(size)) or self._use_reserve()

    def _use_reserve(self) -> bool:
        self._uses_reserve = True
        self.is_spent |= self._size > min(SMALL_BYTES_MAX, self._bytes)
        return not self.is_spent

    def read_key(self, store: Store, request: rpc_pb2.RangeRequest) -> bytes:
        """See `WorkLimit.read_key`."""
        if not self._uses_reserve:
            self._limit.count_keys(1)
        answer = read_range(store, request)
        return answer if self.has_room(len(answer)) else b""

    def read_range(self, store: Store, request: rpc_pb2.RangeRequest) -> Iterator[bytes]:
        """See `WorkLimit.read_range`."""
        if self._is_stored and not self._uses_reserve and (yield from self._read_as_stored(store, request)):
            return
        for piece in read_range_slices(
            store,
            request,
            joined_bytes_max=SMALL_BYTES_MAX,
            pin=False,
            on_slice=lambda found: self._count(store, found.counted if request.revision > 0 else len(found.keys)),
        ):
            if not self.has_room(len(piece)):
                return
            yield piece

    def _read_as_stored(self, store: Store, request: rpc_pb2.RangeRequest) -> Generator[bytes, None, bool]:
        """Read a range as all members do. Returns False, after only empty pieces, if the reserve must read it again."""
        limit, size_before = self._limit, self._size
        _, left_before = limit.left
        pieces = []
        for piece in limit.read_range(store, request):
            pieces.append(piece)
            if limit.is_break_due():
                yield b""
        self._size += left_before - limit.left[1]
        if not limit.is_spent:
            yield from pieces
        elif self._use_reserve():
            self._size = size_before
            return False
        return True

    def _count(self, store: Store, keys: int) -> None:
        if not self._uses_reserve:
            self._limit.count_keys(keys)
            return
        if self._keys is None:
            self._keys = max(RESERVE_KEYS_MIN, store.index_txn.stat(store.environment.index.short_keys)["entries"])
        self._keys -= keys
        self.is_spent |= self._keys < 0 and keys > 1  # As for a get, one key is always allowed.

    def check_answer(self) -> None:
        """End the response. Raises ResourceExhausted if it is incomplete, although the command was applied."""
        if self.is_spent:
            raise self._error()
        if self._uses_reserve:
            self._bytes -= self._size  # A failed response takes none of the reserve, because its memory is free again.

    def _error(self) -> ResourceExhausted:
        keys_max, bytes_max = self._limit.limits
        if self._size > bytes_max:
            return too_large()
        if self._bytes < self._size <= SMALL_BYTES_MAX:
            text = SMALL_ANSWERS_TOO_LARGE.format(size=RESERVE_BYTES >> 20)
        elif self._size > SMALL_BYTES_MAX and self._limit.left[1] < 0:
            text = ANSWERS_TOO_LARGE.format(small=SMALL_BYTES_MAX >> 20, size=bytes_max >> 20)
        else:
            text = ANSWERS_READ_TOO_MUCH.format(keys=keys_max)
        return ResourceExhausted(text, outcome=Outcome.UNKNOWN)


AnswerLimit = WorkLimit | ResponseLimit
