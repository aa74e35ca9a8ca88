"""Stores the wall-clock times at which the leases of keys with a TTL end, in the database `meta`.

    "expiry/lease/" + id        time at which the lease ends
    "expiry/time/" + time + id  nothing: the same, in order of the times
    "expiry/clock"              the last reading of a clock, and the offset of each voter's wall clock from it

All times are milliseconds since 1970, and come from log entries. `raftkv.state.lease` explains how they are used.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from dataclasses import astuple, dataclass
from typing import Final

import lmdb

from raftkv.state.mvcc.environment import Environment
from raftkv.state.mvcc.schema import seal, unseal
from raftkv.state.replicated_limits import PENDING_MS

_BY_LEASE: Final = b"expiry/lease/"
_BY_TIME: Final = b"expiry/time/"
_CLOCK: Final = b"expiry/clock"
_NUMBER: Final = struct.Struct(">q")
_PAIR: Final = struct.Struct(">qq")
_READING: Final = struct.Struct(">qQ?")
_OFFSET: Final = struct.Struct(">Qq")


@dataclass(frozen=True, slots=True)
class WallClock:
    """A reading of a wall clock.

    Attributes:
        now_ms: the time that it showed.
        term: term of the log entry with this reading.
        is_of_leader: whether the leader has read it, and not the member that has received the first grant.
    """

    now_ms: int
    term: int
    is_of_leader: bool


class Expiries:
    """The expiry times of a store's leases. Most leases have none. The clock is stored only while a lease has one."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        """Clear the cache, because the database has changed."""
        self._is_known = False
        self._first: tuple[int, int] | None = None
        self._clock = WallClock(0, 0, is_of_leader=False)
        self._offsets_ms: Mapping[int, int] = {}
        self._has_pending = False

    def begin(self, txn: lmdb.Transaction[bytes], environment: Environment) -> None:
        """Use a new write transaction for all later operations."""
        self._records = txn.cursor(environment.meta)
        self._path = environment.path

    def end(self) -> None:
        """Give up the transaction. The properties keep their values."""
        self._load()
        self._records.close()

    @property
    def first(self) -> tuple[int, int] | None:
        """The earliest expiry time with the ID of its lease; None if there is none."""
        self._load()
        return self._first

    @property
    def clock(self) -> WallClock:
        """The last reading of a wall clock; 0 if no lease has an expiry time."""
        self._load()
        return self._clock

    @property
    def offsets_ms(self) -> Mapping[int, int]:
        """How far the wall clock of each voter was ahead of `clock`; empty before cluster version 9."""
        self._load()
        return self._offsets_ms

    @property
    def has_pending(self) -> bool:
        """Whether a lease is waiting for the next reading of the clock to get its expiry time."""
        self._load()
        return self._has_pending

    def awaits_clock(self, term: int) -> bool:
        """Return whether there are expiry times, and no reading of a clock from this term. This uses only the cache,
        which is filled after each group of applied entries, so it needs no transaction.
        """
        return self._first is not None and self._clock.term != term

    def set_clock(self, clock: WallClock, offsets_ms: Iterable[tuple[int, int]] = ()) -> None:
        assert self.first is not None, "a wall clock without expiry times"
        self._put(_CLOCK, _READING.pack(*astuple(clock)) + b"".join(_OFFSET.pack(*one) for one in offsets_ms))

    def get(self, lease_id: int) -> int | None:
        found = None if self.first is None else self._get(_BY_LEASE + _NUMBER.pack(lease_id))
        return None if found is None else int(_NUMBER.unpack(found)[0])

    def add(self, lease_id: int, at_ms: int) -> None:
        """Store the expiry time of a lease that has none."""
        assert at_ms > 0, f"lease {lease_id:x} expires at {at_ms}"
        self._put(_BY_LEASE + _NUMBER.pack(lease_id), _NUMBER.pack(at_ms))
        self._put(_BY_TIME + _PAIR.pack(at_ms, lease_id), b"")

    def discard(self, lease_id: int) -> None:
        """Delete the expiry time of a lease, if it has one."""
        if (at_ms := self.get(lease_id)) is not None:
            self._delete(_BY_LEASE + _NUMBER.pack(lease_id))
            self._delete(_BY_TIME + _PAIR.pack(at_ms, lease_id))
            if self.first is None:
                self._delete(_CLOCK)

    def move(self, by_ms: int, *, from_ms: int = 0) -> None:
        """Add `by_ms` to all expiry times from `from_ms` on."""
        times = []
        is_found = self._records.set_range(_BY_TIME + _NUMBER.pack(from_ms))
        while is_found and (key := self._records.key()).startswith(_BY_TIME):
            times.append(_PAIR.unpack_from(key, len(_BY_TIME)))
            is_found = self._records.next()
        for at_ms, lease_id in times:
            self._delete(_BY_TIME + _PAIR.pack(at_ms, lease_id))
            self.add(lease_id, at_ms + by_ms)

    def _load(self) -> None:
        if self._is_known:
            return
        self._first = self._first_from(0)
        self._has_pending = self._first_from(PENDING_MS) is not None
        reading = self._get(_CLOCK) or bytes(_READING.size)
        self._clock = WallClock(*_READING.unpack_from(reading))
        self._offsets_ms = dict(_OFFSET.iter_unpack(reading[_READING.size :]))
        self._is_known = True

    def _first_from(self, at_ms: int) -> tuple[int, int] | None:
        key = self._records.key() if self._records.set_range(_BY_TIME + _NUMBER.pack(at_ms)) else b""
        return _PAIR.unpack_from(key, len(_BY_TIME)) if key.startswith(_BY_TIME) else None

    def _get(self, key: bytes) -> bytes | None:
        stored = self._records.get(key)
        return None if stored is None else unseal(key, stored, self._path)

    def _put(self, key: bytes, value: bytes) -> None:
        self._records.put(key, seal(key, value))
        self._is_known = False

    def _delete(self, key: bytes) -> None:
        is_found = self._records.set_key(key) and self._records.delete()
        assert is_found, f"the record {key!r} is not stored"
        self._is_known = False
