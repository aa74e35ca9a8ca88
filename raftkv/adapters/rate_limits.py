"""A storage for the package `limits`. Importing this module registers the scheme `raftkv://`.

Each limit of each caller is one entry (`entries.py`), which is changed atomically:

    fixed/KEY      the number of hits, minus the version of the key
    sliding/KEY    [number of the window, hits in the window before, hits in this window]
    moving/KEY     [[time, hits], …], oldest first
"""

from __future__ import annotations

import json
import math
import time
from typing import Any, Final

from limits.storage import MovingWindowSupport, SlidingWindowCounterSupport, Storage

from raftkv.adapters.clients import Store
from raftkv.adapters.entries import Entry, add, entry_in, time_bytes, update
from raftkv.adapters.outages import fails_fast
from raftkv.client import Json, KeyValue, RangeResult
from raftkv.client.transaction import TxnOperation
from raftkv.errors import RaftkvError, RequestError
from raftkv.pb import rpc_pb2

STRATEGIES: Final = ("fixed", "sliding", "moving")
EXACT_HITS: Final = 100
"""A moving window stores this many times exactly. Further hits in the same hundredth of the window share the time of
the latest one, so that an entry has at most about 200 times, whatever the limit.
"""


class RaftkvStorage(Storage, MovingWindowSupport, SlidingWindowCounterSupport):
    """Rate limits that all processes of all hosts share."""

    STORAGE_SCHEME = ["raftkv"]  # noqa: RUF012 - the base class declares it as an attribute of instances

    def __init__(self, uri: str | None = None, wrap_exceptions: bool = False, **options: Any) -> None:
        """`uri` is `raftkv://` and any endpoints, separated by commas. `Store` describes the options."""
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        endpoints = (uri or "").partition("://")[2]
        self._store = Store(options | ({"endpoints": endpoints} if endpoints else {}), prefix="limits/")

    @property
    def base_exceptions(self) -> type[Exception]:
        return RaftkvError

    def check(self) -> bool:
        try:
            self._read("fixed", "")
        except RequestError:
            return False
        return True

    @fails_fast
    def reset(self) -> int:
        return self._store.kv.delete(prefix=self._store.prefix).deleted

    @fails_fast
    def clear(self, key: str) -> None:
        kv = self._store.kv
        kv.txn().then(*(kv.op.delete(self._key(strategy, key)) for strategy in STRATEGIES)).commit()

    def _key(self, strategy: str, key: str) -> str:
        return f"{self._store.prefix}{strategy}/{key}"

    @fails_fast
    def _read(self, strategy: str, key: str) -> KeyValue | None:
        return self._store.kv.get(self._key(strategy, key))

    # Fixed window -----------------------------------------------------------------------------------------------------

    @fails_fast
    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        name, count = self._key("fixed", key), 0

        def added(item: KeyValue | None) -> Entry | None:
            nonlocal count
            old = entry_in(item)
            if old is not None and amount == 1:
                return None  # Another process has just begun the window.
            count = amount + (0 if item is None or old is None else _count_in(item))
            # The key's version after this write. A `mod_revision` of 0 marks an earlier change in the same
            # transaction, which has that version already.
            version = 1 if item is None else item.version + bool(item.mod_revision)
            return Entry(b"%d" % (count - version), time.time() + expiry if old is None else old.expires_at)

        while True:
            # The version of the key counts one of the hits.
            counted = self._count_hit(name) if amount == 1 else add(self._store.kv, name, amount - 1)
            if counted is not None:
                return _count_in(counted)
            if update(self._store.kv, name, added) is not None:
                return count

    def _count_hit(self, name: str) -> KeyValue | None:
        """Count a hit in a window that has begun, and return its key; None if there is no such window.

        The put only raises the version of the key. It needs no read before it, so processes never conflict.
        """
        kv = self._store.kv
        put = rpc_pb2.PutRequest(key=name.encode(), ignore_value=True, ignore_lease=True)
        hit = kv.txn().when(kv[name].value > time_bytes(time.time()))
        done = hit.then(TxnOperation(rpc_pb2.RequestOp(request_put=put)), kv.op.get(name)).commit()
        if not done.succeeded:
            return None
        found = done.responses[-1]
        assert isinstance(found, RangeResult), "a get must return a RangeResult"
        return found.first

    def get(self, key: str) -> int:
        item = self._read("fixed", key)
        return 0 if item is None or entry_in(item) is None else _count_in(item)

    def get_expiry(self, key: str) -> float:
        entry = entry_in(self._read("fixed", key))
        return time.time() if entry is None else entry.expires_at

    # Sliding window counter -------------------------------------------------------------------------------------------

    @fails_fast
    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        def acquired(item: KeyValue | None) -> Entry | None:
            window, previous, current, left_s = _windows_in(item, expiry)
            if math.floor(previous * left_s / expiry) + current + amount > limit:
                return None
            return Entry(bytes(Json([window, previous, current + amount])), (window + 2) * expiry)

        kv, name = self._store.kv, self._key("sliding", key)
        if kv._sender.can_add(amount) and (item := kv.get(name)) is not None:
            window, previous, current, left_s = _windows_in(item, expiry)
            most = limit - math.floor(previous * left_s / expiry)
            if current + amount > most:
                return False
            head = Entry(bytes(Json([window, previous, 0])).removesuffix(b"0]"), (window + 2) * expiry)
            if current and add(kv, name, amount, head=head, tail=b"]", most=most):
                return True
        return update(kv, name, acquired) is not None

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        _, previous, current, left_s = _windows_in(self._read("sliding", key), expiry)
        return previous, left_s if previous else 0.0, current, left_s + expiry

    @fails_fast
    def clear_sliding_window(self, key: str, expiry: int) -> None:
        self._store.kv.delete(self._key("sliding", key))

    # Moving window ----------------------------------------------------------------------------------------------------

    @fails_fast
    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        def acquired(item: KeyValue | None) -> Entry | None:
            hits = _hits_in(item, expiry)
            if sum(count for _, count in hits) + amount > limit:
                return None
            last, count = hits[-1] if hits else (0.0, 0)
            now = max(round(time.time(), 3), last)  # The clock of another host might be ahead.
            slot_s = expiry / EXACT_HITS
            if len(hits) > EXACT_HITS and now // slot_s == last // slot_s:
                hits[-1] = (now, count + amount)
            else:
                hits.append((now, amount))
            return Entry(bytes(Json(hits)), now + expiry)

        return update(self._store.kv, self._key("moving", key), acquired) is not None

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        hits = _hits_in(self._read("moving", key), expiry)
        return hits[0][0] if hits else time.time(), sum(count for _, count in hits)


def _count_in(item: KeyValue) -> int:
    """Return the hits of a fixed window, even if it has ended."""
    return int(item.value.partition(b" ")[2]) + item.version


def _windows_in(item: KeyValue | None, expiry: int) -> tuple[int, int, int, float]:
    """Return the number of the current window, the hits in the window before and in this one, and its seconds left."""
    entry, now = entry_in(item), time.time()
    stored, previous, current = (0, 0, 0) if entry is None else json.loads(entry.data)
    window = max(int(now // expiry), stored)  # The clock of another host might be ahead.
    if window > stored:
        previous, current = current if window == stored + 1 else 0, 0
    return window, previous, current, min(expiry, (window + 1) * expiry - now)


def _hits_in(item: KeyValue | None, expiry: int) -> list[tuple[float, int]]:
    """Return the times and numbers of the hits in a moving window."""
    entry, start = entry_in(item), time.time() - expiry
    return [] if entry is None else [(at, count) for at, count in json.loads(entry.data) if at > start]
