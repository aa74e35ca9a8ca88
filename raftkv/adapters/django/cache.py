"""A backend for Django's cache. Values are pickled, as in Django's own backends.

An *evictable* entry may be deleted early when the store is full (`raftkv.pb.evictable`). During an outage of the store,
methods with `fails_fast` raise at once.
"""

from __future__ import annotations

import logging
import math
import pickle
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import islice
from typing import Any, Final, NoReturn
from weakref import WeakKeyDictionary

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from raftkv.adapters.clients import Store
from raftkv.adapters.entries import NEVER, Entry, add, entry_in, update
from raftkv.adapters.outages import fails_fast
from raftkv.client import Client, KeyValue
from raftkv.client.bulk import CHUNK_ROWS
from raftkv.client.limits import checked_wait_limit
from raftkv.client.ttl_leases import KEYS_MAX
from raftkv.durations import in_seconds
from raftkv.errors import NO_SPACE, DeadlineExceeded, RequestError, ResourceExhausted, Unavailable
from raftkv.pb.evictable import ENDLESS_S, SMALL_BYTES_MAX

log = logging.getLogger("raftkv.client")

PREFIX: Final = "django/cache/"
SESSIONS_PREFIX: Final = "django/sessions/"
"""The prefix that the manual recommends for sessions."""
_INT_HEAD: Final = b"I"
_INT_TAIL: Final = b"\n."
"""Protocol 0 pickles an integer as decimal text between these two, to which the store can add."""
WARN_EVERY_S: Final = 60.0
_PAGES: Final = ("views.decorators.cache.", "template.cache.")
_CACHED_DB: Final = "django.contrib.sessions.cached_db"
_warned_at: Final = WeakKeyDictionary[Client, float]()
"""When a dropped value was last logged. Django creates a cache object for each thread or request."""


class UnreadSession(dict[str, Any]):
    """An empty session that stands in for one that could not be read, and can never overwrite it.

    If the cache raised the error instead, Django would ignore it and delete the user's cookie.
    """

    def __init__(self, error: RequestError) -> None:
        self._error = error

    def __reduce__(self) -> NoReturn:
        raise self._error


class RaftkvCache(BaseCache):
    """A cache in raftkv. `add`, `incr` and `touch` are atomic. Entries are evictable, except for sessions."""

    def __init__(self, location: str | Sequence[str], params: Mapping[str, Any]) -> None:
        super().__init__(params)
        default = params.get("TIMEOUT", params.get("timeout"))
        if isinstance(default, str | timedelta) and in_seconds(default) >= 0:
            self.default_timeout = in_seconds(default)  # Django has silently replaced it by 300.
        endpoints = {"endpoints": location} if location else {}
        options = {**params.get("OPTIONS", {}), **endpoints}
        self._store = Store(options, prefix=PREFIX, others=("evict",))
        evicts = self._store.evicts
        self._evicts = not _is_for_sessions(self._store.prefix) if evicts is None else evicts

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        try:
            entry = self._read(key, version)
        except RequestError as error:
            if _is_session(key):
                return UnreadSession(error)
            if not _is_skipped(key, error):
                raise
            return default
        return default if entry is None else _value_of(entry)

    @fails_fast
    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        stored = {key: self._key(key, version) for key in keys}
        items = self._store.kv.get_many(stored.values())
        return {key: _value_of(entry) for key, name in stored.items() if (entry := entry_in(items[name]))}

    def has_key(self, key: str, version: int | None = None) -> bool:
        return self._read(key, version) is not None

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        name, entry = self._key(key, version), Entry(_pickled(value), self._expires_at(timeout))
        try:
            self._write(
                [key], version, lambda: entry, lambda lease: self._store.kv.put(name, bytes(entry), lease=lease)
            )
        except RequestError as error:
            if not _is_skipped(key, error):
                raise

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        def put(keys: list[str], lease: int) -> int:
            return self._store.kv.put_many({self._key(key, version): bytes(rows[key]) for key in keys}, lease=lease)

        expires_at, refused = self._expires_at(timeout), list[str]()
        rows = {key: Entry(_pickled(value), expires_at) for key, value in data.items()}
        for may_drop in (False, True):  # A large value must not take small ones with it.
            left = iter([key for key, entry in rows.items() if _may_drop(key, entry) is may_drop])
            while chunk := list(islice(left, KEYS_MAX)):
                if self._write(chunk, version, lambda: rows[chunk[0]], partial(put, chunk)) is None:
                    refused += chunk
        return refused

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        new = Entry(_pickled(value), self._expires_at(timeout))
        write = partial(update, self._store.kv, self._key(key, version), lambda old: None if entry_in(old) else new)
        return self._write([key], version, lambda: new, write, replaces=False) is not None

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        new = Entry(b"", self._expires_at(timeout))

        def touched(item: KeyValue | None) -> Entry | None:
            nonlocal new
            if (old := entry_in(item)) is None:
                return None
            new = replace(new, data=old.data)
            return new

        write = partial(update, self._store.kv, self._key(key, version), touched)
        return self._write([key], version, lambda: new, write) is not None

    @fails_fast
    def incr(self, key: str, delta: int = 1, version: int | None = None) -> Any:
        def increased(item: KeyValue | None) -> Entry | None:
            old = entry_in(item)
            return None if old is None else Entry(_pickled(_value_of(old) + delta), old.expires_at)

        kv, name = self._store.kv, self._key(key, version)
        if type(delta) is int and (added := add(kv, name, delta, head=_INT_HEAD, tail=_INT_TAIL)):
            return int(added.value.partition(_INT_HEAD)[2].removesuffix(_INT_TAIL))
        new = update(kv, name, increased)
        if new is None:
            raise ValueError(f"Key '{key}' not found")
        return _value_of(new)

    async def aincr(self, key: str, delta: int = 1, version: int | None = None) -> Any:
        """Before Django 6.1, the inherited method is not atomic, and resets the timeout."""
        return await sync_to_async(self.incr)(key, delta, version)

    @fails_fast
    def delete(self, key: str, version: int | None = None) -> bool:
        return any(map(entry_in, self._store.kv.delete(self._key(key, version), previous=True).previous))

    @fails_fast
    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        kv = self._store.kv
        deletions = (kv.op.delete(self._key(key, version)) for key in keys)
        while chunk := list(islice(deletions, CHUNK_ROWS)):
            kv.txn().then(*chunk).commit()

    @fails_fast
    def clear(self) -> None:
        """Delete all keys below the option `prefix`, whatever their KEY_PREFIX and version."""
        self._store.kv.delete(prefix=self._store.prefix)

    @fails_fast
    def _read(self, key: str, version: int | None) -> Entry | None:
        return entry_in(self._store.kv.get(self._key(key, version)))

    @fails_fast
    def _write(
        self,
        keys: list[str],
        version: int | None,
        entry: Callable[[], Entry],
        write: Callable[[int], object],
        *,
        replaces: bool = True,
    ) -> object:
        """Call `write` with a lease that outlasts the entries, and return its result. If the store is full and they
        may be dropped, delete those that they would replace, and return None.

        `entry` returns the entry of the first key. `touch` learns its data only during the write.
        """
        is_evictable, ttl = self._evicts and not any(map(_is_session, keys)), entry().ttl
        if ttl is None and not is_evictable:
            return write(0)
        try:
            return self._store.with_lease(ttl or ENDLESS_S, write, is_evictable=is_evictable, keys=len(keys))
        except ResourceExhausted as error:
            if not (is_evictable and error.message == NO_SPACE and _may_drop(keys[0], entry())):
                raise
        if time.monotonic() >= _warned_at.get(self._store.kv, -math.inf) + WARN_EVERY_S:
            _warned_at[self._store.kv] = time.monotonic()
            log.warning("the store is almost full: the cache %s drops large values and pages", self._store.prefix)
        if replaces:
            self.delete_many(keys, version)
        return None

    def _key(self, key: str, version: int | None) -> str:
        return f"{self._store.prefix}{self.make_and_validate_key(key, version)}"

    def _expires_at(self, timeout: Any) -> float:
        seconds = checked_wait_limit(self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout)
        if seconds is None:
            return NEVER
        # With a timeout of 0, the entry must also have expired for a host whose clock is behind.
        return time.time() + seconds if seconds > 0 else 0.0


def _may_drop(key: object, entry: Entry) -> bool:
    """Return whether an entry is large, or one of Django's own copies of a page or of a session in the database.

    No view could handle the errors of those. `cached_db` ignores them, and would then read an outdated session.
    """
    return len(bytes(entry)) > SMALL_BYTES_MAX or str(key).startswith((*_PAGES, _CACHED_DB))


def _is_skipped(key: object, error: RequestError) -> bool:
    """Django's caching of pages and fragments is skipped in an outage, because no view could handle its errors."""
    is_djangos = str(key).startswith(_PAGES)
    return is_djangos and isinstance(error, Unavailable | DeadlineExceeded)


def _is_session(key: object) -> bool:
    """Return whether a key belongs to Django's session engine `cache`. The engine `cached_db` has another copy."""
    text = str(key)
    return text.startswith("django.contrib.sessions.cache") and not text.startswith(_CACHED_DB)


def _is_for_sessions(prefix: str) -> bool:
    """Return whether a cache is set aside for sessions, or might hold some that `_is_session` does not recognize."""
    if prefix == SESSIONS_PREFIX:
        return True
    if not settings.configured or settings.SESSION_ENGINE.startswith("django.contrib.sessions.backends."):
        return False
    options = settings.CACHES.get(settings.SESSION_CACHE_ALIAS, {}).get("OPTIONS", {})
    return bool(options.get("prefix", PREFIX) == prefix)


def _pickled(value: Any) -> bytes:
    if type(value) is int and abs(value) < 2**63:
        return b"%b%d%b" % (_INT_HEAD, value, _INT_TAIL)
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _value_of(entry: Entry) -> Any:
    return pickle.loads(entry.data)  # noqa: S301 - Django's cache accepts any object. The manual names the risk.
