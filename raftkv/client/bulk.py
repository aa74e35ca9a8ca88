"""Reads and writes many keys at once, with several requests in flight.

Rows are split into chunks of up to 128 puts and 256 KiB. Up to 8 chunks are in flight, and their responses are awaited
in order. A key never appears twice in one chunk, or in two chunks that are in flight.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, SupportsIndex

from raftkv.client import calls
from raftkv.client.callbacks import for_thread, must_be_awaited
from raftkv.client.calls import Key, Value, to_bytes
from raftkv.client.operation import Operation
from raftkv.client.sending import BlockingSender, Sender, Sent
from raftkv.client.ttl_leases import checked_lifetime
from raftkv.client.values import KeyValue, TxnResult
from raftkv.durations import Duration
from raftkv.errors import Compacted, RequestError
from raftkv.pb import rpc_pb2

CHUNK_ROWS: Final = 128
"""Maximum number of keys in a transaction, which equals etcd's default limit."""
CHUNK_BYTES: Final = 256 << 10
CHUNKS_IN_FLIGHT: Final = 8
GETS_IN_FLIGHT: Final = 2048

Rows = Mapping[str, Value] | Mapping[bytes, Value] | Iterable[tuple[Key, Value]]


@dataclass(frozen=True, slots=True)
class Chunk:
    """Rows that are stored in one transaction."""

    keys: frozenset[bytes]
    request: rpc_pb2.TxnRequest

    def operation(self, lease: int = 0) -> Operation[TxnResult]:
        """Return the transaction that stores the rows. A `lease` other than 0 replaces the one given to `chunks`."""
        if lease:
            for put in self.request.success:
                put.request_put.lease = lease
        return calls.txn(self.request)

    def explain(self, error: RequestError) -> None:
        """If the transaction stores only one row, add the row's key to the error."""
        if len(self.keys) == 1:
            error.add_note(_about(*self.keys))


def chunks(rows: Rows, lease: SupportsIndex) -> Iterator[Chunk]:
    """Split rows into chunks of limited size, in order. Rows are read only when the next chunk is requested."""
    request, keys, size = rpc_pb2.TxnRequest(), set[bytes](), 0
    lease_id = calls.checked_int("lease", lease)
    for name, value in rows.items() if isinstance(rows, Mapping) else rows:
        try:
            key, data = to_bytes(name), to_bytes(value, "value")
        except TypeError as error:
            error.add_note(_about(name))
            raise
        if len(keys) == CHUNK_ROWS or size + len(data) > CHUNK_BYTES or key in keys:
            if keys:
                yield Chunk(frozenset(keys), request)
            request, keys, size = rpc_pb2.TxnRequest(), set(), 0
        put = request.success.add().request_put
        put.key, put.value, put.lease = key, data, lease_id
        keys.add(key)
        size += len(key) + len(data)
    if keys:
        yield Chunk(frozenset(keys), request)


def _about(key: object) -> str:
    return f"the failed row is {key!r}"


class Window:
    """The chunks in flight. To *settle* a chunk is to await its response.

    Attributes:
        stored: number of acknowledged rows.
    """

    def __init__(self) -> None:
        self.stored = 0
        self._flying: deque[tuple[Chunk, Sent[TxnResult]]] = deque()

    def must_settle(self, chunk: Chunk | None) -> bool:
        """Whether to await the oldest chunk before sending `chunk`. For None, whether any chunk is in flight."""
        if chunk is None:
            return bool(self._flying)
        if len(self._flying) == CHUNKS_IN_FLIGHT:
            return True
        # If two chunks contain the same key, send them one after the other, so that the later value is the final one.
        return any(not chunk.keys.isdisjoint(other.keys) for other, _ in self._flying)

    def add(self, chunk: Chunk, result: Sent[TxnResult]) -> None:
        self._flying.append((chunk, result))

    def oldest(self) -> tuple[Chunk, Sent[TxnResult]]:
        """Remove the oldest chunk, and return the chunk and its result."""
        return self._flying.popleft()


async def put_many(
    sender: Sender,
    rows: Rows,
    *,
    lease: SupportsIndex,
    progress: Callable[[int], object] | None,
    ttl: Duration | None,
    timeout: Duration | None,
) -> int:
    """Store many values; see `AsyncClient.put_many`."""
    return await store_chunks(sender, chunks(rows, lease), progress, checked_lifetime(ttl, lease), timeout)


async def store_chunks(
    sender: Sender,
    parts: Iterable[Chunk],
    progress: Callable[[int], object] | None,
    lifetime: int | None,
    timeout: Duration | None,
) -> int:
    """Send chunks, and return the number of their rows. `lifetime` is the TTL of the keys in seconds, if they have one.

    Keys with a TTL share leases (`ttl_leases.py`).
    """
    seconds, window = sender.seconds(timeout), Window()
    if progress is not None and isinstance(sender, BlockingSender):
        progress = for_thread(progress, "progress")

    async def settle() -> None:
        chunk, result = window.oldest()
        end = time.monotonic() + seconds
        while True:
            try:
                await result
                break
            except RequestError as error:
                if lifetime is None or not sender.expiry.may_repeat(error, end):
                    chunk.explain(error)
                    raise
            # The shared lease does not exist any more, so nothing was written. Repeat the transaction with a new lease.
            result = sender.begin(chunk.operation(await shared_lease(len(chunk.keys))), seconds)
        window.stored += len(chunk.keys)
        result_of_progress = None if progress is None else progress(window.stored)
        if must_be_awaited(result_of_progress):
            await result_of_progress

    async def shared_lease(keys: int) -> int:
        if lifetime is None:
            return 0
        taken = sender.expiry.take
        return await sender.run(lambda _: taken(lifetime, keys=keys, timeout=seconds), seconds)

    try:
        for chunk in parts:
            while window.must_settle(chunk):
                await settle()
            window.add(chunk, sender.begin(chunk.operation(await shared_lease(len(chunk.keys))), seconds))
        while window.must_settle(None):
            await settle()
    except BaseException as error:
        while window.must_settle(None):  # All writes must have ended before this function returns.
            chunk, result = window.oldest()
            if not isinstance(error, Exception):  # The exception is a cancellation or an interruption.
                result.cancel()
                continue
            with suppress(RequestError):
                await result
                window.stored += len(chunk.keys)
        error.add_note(f"{window.stored} rows were stored")
        raise
    return window.stored


async def get_many(
    sender: Sender, keys: Iterable[Key] | Key, *, revision: int, timeout: Duration | None
) -> dict[Key, KeyValue | None]:
    """Read many keys; see `AsyncClient.get_many`."""
    wanted: list[Key] = [keys] if isinstance(keys, (str, bytes)) else list(keys)
    seconds = sender.seconds(timeout)
    if not wanted:
        return {}
    end = time.monotonic() + seconds
    while True:
        at = revision or await sender.send(calls.revision(wanted[0]), timeout)
        try:
            return await _get_at(sender, wanted, at, seconds)
        except Compacted:  # An almost full store compacts up to its latest revision.
            if revision or time.monotonic() >= end:
                raise


async def _get_at(sender: Sender, wanted: list[Key], at: int, seconds: float) -> dict[Key, KeyValue | None]:
    found: dict[Key, KeyValue | None] = {}
    flying: deque[tuple[Key, Sent[KeyValue | None]]] = deque()
    try:
        for key in wanted:
            if len(flying) == GETS_IN_FLIGHT:
                first, result = flying.popleft()
                found[first] = await result
            flying.append((key, sender.begin(calls.get(key, revision=at), seconds)))
        while flying:
            first, result = flying.popleft()
            found[first] = await result
    except BaseException:
        for _, result in flying:
            result.cancel()
        raise
    return found
