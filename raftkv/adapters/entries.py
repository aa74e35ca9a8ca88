"""Values with an exact time of expiry.

The TTL of a key is not exact: it lasts at least two seconds, and can end a little early or late. An entry therefore
begins with its time of expiry, which readers compare with their clock. The key's TTL is a little longer, and only frees
the space.

    01798296000.250000 data
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from raftkv.client import Client, KeyValue
from raftkv.client.counters import Change, Write, increment_of
from raftkv.client.threads.forwarding import finished
from raftkv.client.ttl_leases import EARLY_EXPIRY_FRACTION
from raftkv.pb import store_pb2

NEVER: Final = 99_999_999_999.0
"""The latest time of expiry that can be stored."""
TTL_MAX_S: Final = 100 * 365 * 86400
"""The key of an entry that lasts longer has no TTL."""


@dataclass(frozen=True, slots=True)
class Entry:
    """Data that expires at a time in seconds since 1970."""

    data: bytes
    expires_at: float

    def __bytes__(self) -> bytes:
        return time_bytes(self.expires_at) + b" " + self.data

    @property
    def ttl(self) -> int | None:
        """The TTL for the entry's key."""
        left_s = max(0.0, self.expires_at - time.time())
        # Allow for the fraction of its TTL by which a key can expire early.
        return None if left_s > TTL_MAX_S else math.ceil(left_s / (1 - EARLY_EXPIRY_FRACTION)) + 1


def time_bytes(at: float) -> bytes:
    """Encode a time so that later times sort later."""
    return b"%018.6f" % min(max(0.0, at), NEVER)


def entry_in(item: KeyValue | None) -> Entry | None:
    """Return the entry that a key holds; None if the key is missing or the entry has expired."""
    if item is None:
        return None
    expires_at, _, data = item.value.partition(b" ")
    return Entry(data, float(expires_at)) if float(expires_at) > time.time() else None


def update(
    kv: Client, key: str, change: Callable[[KeyValue | None], Entry | None], lease: int | None = None
) -> Entry | None:
    """Replace the entry of a key atomically, and return the new entry.

    `change` gets the key, and returns the new entry or None to write nothing; see `raftkv.client.counters`.
    Without `lease`, the key gets the entry's TTL.
    """
    new: Entry | None = None

    def write_of(item: KeyValue | None) -> Write | None:
        nonlocal new
        old, new = entry_in(item), change(item)
        if new is None:
            return None
        if lease is not None:
            return Write(bytes(new), lease=lease)
        if old is not None and old.expires_at == new.expires_at:
            return Write(bytes(new))
        return Write(bytes(new), lease=0, ttl=new.ttl)

    _change(kv, key, write_of, lease or 0)
    return new


def add(
    kv: Client, key: str, by: int, *, head: bytes | Entry = b"", tail: bytes = b"", most: int | None = None
) -> KeyValue | None:
    """Let the store add to the number in an entry that has not expired, so that processes do not conflict.

    Args:
        kv: the client.
        key: the entry's key.
        by: the amount.
        head: the data before the number. An `Entry` must match exactly; for bytes, a server might check only the length.
        tail: what follows the number.
        most: the highest allowed result.

    Returns:
        The new value and version. None if nothing was added, for whatever reason; the caller then uses `update`.
    """
    if not kv._sender.can_add(by, most or 0):
        return None
    low, high = (bytes(head if isinstance(head, Entry) else Entry(head, at)) for at in (time.time(), NEVER))
    done = _increment(kv, key, by=by, most=most, head_min=low, head_max=high, tail=tail)
    return KeyValue(key.encode(), done.value, 0, 0, done.version) if done.result == done.ADDED else None


# No public method of the client makes these two calls, so `raftkv.otel` traces them here.
# The coroutines of a blocking client's `sender` never suspend, so they run without an event loop.


def _change(kv: Client, key: str, change: Change, lease: int) -> None:
    finished(kv._sender.change(key.encode(), change, None, lease=lease, reads_first=True))


def _increment(kv: Client, key: str, **fields: Any) -> store_pb2.IncrementResponse:
    return finished(kv._sender.send(increment_of(key=key.encode(), **fields), None))
