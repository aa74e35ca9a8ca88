"""A backend for Django's cache. Values are pickled, as in Django's own backends."""

from __future__ import annotations

import pickle
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from raftkv.adapters.clients import Store
from raftkv.adapters.entries import NEVER, Entry, add, entry_in, update
from raftkv.client import KeyValue
from raftkv.client.bulk import CHUNK_ROWS

_INT_HEAD: Final = b"I"
_INT_TAIL: Final = b"\n."
"""Protocol 0 pickles an integer as decimal text between these two, to which the store can add."""


class RaftkvCache(BaseCache):
    """A cache in raftkv. `add`, `incr` and `touch` are atomic. Entries expire, but are never evicted."""

    def __init__(self, location: str | Sequence[str], params: Mapping[str, Any]) -> None:
        super().__init__(params)
        endpoints = {"endpoints": location} if location else {}
        self._store = Store({**params.get("OPTIONS", {}), **endpoints}, prefix="django/cache/")

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        entry = entry_in(self._store.kv.get(self._key(key, version)))
        return default if entry is None else _value_of(entry)

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        stored = {key: self._key(key, version) for key in keys}
        items = self._store.kv.get_many(stored.values())
        return {key: _value_of(entry) for key, name in stored.items() if (entry := entry_in(items[name]))}

    def has_key(self, key: str, version: int | None = None) -> bool:
        return entry_in(self._store.kv.get(self._key(key, version))) is not None

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        entry = Entry(_pickled(value), self._expires_at(timeout))
        self._store.kv.put(self._key(key, version), bytes(entry), ttl=entry.ttl)

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        empty = Entry(b"", self._expires_at(timeout))
        rows = {self._key(key, version): bytes(replace(empty, data=_pickled(value))) for key, value in data.items()}
        self._store.kv.put_many(rows, ttl=empty.ttl)
        return []

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        new = Entry(_pickled(value), self._expires_at(timeout))
        return update(self._store.kv, self._key(key, version), lambda old: None if entry_in(old) else new) is not None

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        def touched(item: KeyValue | None) -> Entry | None:
            old = entry_in(item)
            return None if old is None else Entry(old.data, self._expires_at(timeout))

        return update(self._store.kv, self._key(key, version), touched) is not None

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

    def delete(self, key: str, version: int | None = None) -> bool:
        return any(map(entry_in, self._store.kv.delete(self._key(key, version), previous=True).previous))

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        kv = self._store.kv
        deletions = (kv.op.delete(self._key(key, version)) for key in keys)
        while chunk := list(islice(deletions, CHUNK_ROWS)):
            kv.txn().then(*chunk).commit()

    def clear(self) -> None:
        """Delete all keys below the option `prefix`, whatever their KEY_PREFIX and version."""
        self._store.kv.delete(prefix=self._store.prefix)

    def _key(self, key: str, version: int | None) -> str:
        return f"{self._store.prefix}{self.make_and_validate_key(key, version)}"

    def _expires_at(self, timeout: Any) -> float:
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if seconds is None:
            return NEVER
        # With a timeout of 0, the entry must also have expired for a host whose clock is behind.
        return time.time() + float(seconds) if seconds > 0 else 0.0


def _pickled(value: Any) -> bytes:
    if type(value) is int and abs(value) < 2**63:
        return b"%b%d%b" % (_INT_HEAD, value, _INT_TAIL)
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _value_of(entry: Entry) -> Any:
    return pickle.loads(entry.data)  # noqa: S301 - Django's cache accepts any object. The manual names the risk.
