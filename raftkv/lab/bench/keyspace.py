"""The keys of one benchmark run: their names and values, and how they are written, found and removed."""

from __future__ import annotations

import math
import re
import secrets
import zlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import pairwise
from random import Random
from typing import Final

from raftkv.client import AsyncClient, bulk
from raftkv.errors import DeadlineExceeded, PermissionDenied, Unavailable
from raftkv.lab.bench.workloads import scramble
from raftkv.pb.key_ranges import prefix_end

ROOT: Final = b"raftkv-bench/"
"""Each run has a prefix of its own below this one."""
_RUN_DIGITS: Final = 12
_NAME_DIGITS: Final = 16
KEY_BYTES: Final = len(ROOT) + _RUN_DIGITS + len("/") + _NAME_DIGITS
_OFFSETS: Final = 1 << 20
_KEYS_PER_DELETE: Final = 2000
"""One deletion of all keys would delay the writes of an application."""
_ATTEMPTS: Final = 3
_RUNS_LISTED_MAX: Final = 10


def new_prefix() -> bytes:
    return b"%s%s/" % (ROOT, secrets.token_hex(_RUN_DIGITS // 2).encode())


class Keyspace:
    """Numbered keys in scattered order. Each has a random value of its own, which every process can compute."""

    def __init__(self, prefix: bytes, value_bytes: int, seed: int) -> None:
        self.prefix = prefix
        self._value_bytes = value_bytes
        self._noise = Random(seed).randbytes(_OFFSETS + value_bytes)

    def key(self, number: int) -> bytes:
        return b"%s%0*x" % (self.prefix, _NAME_DIGITS, scramble(number))

    def value(self, key: bytes) -> bytes:
        offset = zlib.crc32(key) % _OFFSETS
        return self._noise[offset : offset + self._value_bytes]


async def write_keys(kv: AsyncClient, chunk: bulk.Chunk) -> None:
    await _despite_failover(lambda: kv._sender.send(chunk.operation(0), None))


async def remove_keys(kv: AsyncClient, prefix: bytes) -> None:
    await _despite_failover(lambda: _remove_in_parts(kv, prefix))


async def _despite_failover(attempt: Callable[[], Awaitable[object]]) -> None:
    """Repeat writes that are harmless if they are applied twice. Raises the RequestError of the last attempt."""
    for _ in range(_ATTEMPTS - 1):
        with suppress(Unavailable, DeadlineExceeded):
            await attempt()
            return
    await attempt()


async def _remove_in_parts(kv: AsyncClient, prefix: bytes) -> None:
    parts = math.ceil(await kv.count(prefix=prefix) / _KEYS_PER_DELETE)
    if not parts:
        return
    bounds = [b"%s%0*x" % (prefix, _NAME_DIGITS, 2**64 * part // parts) for part in range(1, parts)]
    for start, end in pairwise([prefix, *bounds, prefix_end(prefix)]):
        await kv.delete(start, end=end)


async def prefixes_of_runs(kv: AsyncClient) -> list[bytes]:
    """Return the prefixes of some runs that have keys, because they were killed or are still running."""
    prefixes: list[bytes] = []
    start = ROOT
    for _ in range(_RUNS_LISTED_MAX):
        key = await _first_key(kv, start, prefix_end(ROOT))
        if key is None:
            break
        start = key + b"\0"
        if found := re.match(rb"%s[0-9a-f]{%d}/" % (ROOT, _RUN_DIGITS), key):
            prefixes.append(found[0])
            start = prefix_end(found[0])
    return prefixes


async def might_have_other_keys(whole_store: AsyncClient, root: bytes) -> bool:
    """Return False only if all keys are below `root`. The client must have no namespace (key prefix)."""
    try:
        return bool(await _first_key(whole_store, None, root) or await _first_key(whole_store, prefix_end(root), None))
    except PermissionDenied:
        return True


async def _first_key(kv: AsyncClient, start: bytes | None, end: bytes | None) -> bytes | None:
    item = await anext(kv.range(start, end, limit=1, keys_only=True), None)
    return None if item is None else item.key
