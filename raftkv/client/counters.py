"""Counters, and other keys whose new value depends on the old one.

raftkv has a command for increments (`increment_of`). etcd, older clusters and all other changes need compare-and-swap.
One transaction then applies all waiting changes of a key by one client, so its threads do not conflict. Different
clients can conflict. `backoff` then makes them pause, so that no client loses every time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from raftkv.client import calls
from raftkv.client.backoff import Backoff
from raftkv.client.cancelling import is_cancelled
from raftkv.client.operation import INCREMENT, Operation
from raftkv.client.transaction import Condition, KeyReference, TxnBuilder
from raftkv.client.transport.engine import Engine, closed_error
from raftkv.client.transport.outcomes import deadline_error
from raftkv.client.ttl_leases import ExpiryLeases
from raftkv.client.values import KeyValue, RangeResult
from raftkv.errors import ConfigError, NotFound, Outcome
from raftkv.pb import rpc_pb2, store_pb2

SAME_TIME_S: Final = 0.05
"""A caller waits up to this long past its own deadline for the result of the transaction that carries its increment."""
KNOWN_MAX: Final = 1000
"""Maximum number of counters whose last value is cached. With a current value, an increment takes one transaction."""
KNOWN_BYTES_MAX: Final = 8192
"""Larger values are not cached."""


class Write(NamedTuple):
    """A new value. The key gets a new TTL, or else `lease`. If both are None, it keeps its lease."""

    value: bytes
    lease: int | None = None
    ttl: int | None = None


Change = Callable[[KeyValue | None], Write | None]
"""Computes the new value of a key, or None to leave it. It runs on the client's event loop, and again after a conflict.

The result of an earlier change in the same transaction has the `mod_revision` 0, and already its final `version`.
"""
_Result = KeyValue | Exception | None


class CounterGroup(NamedTuple):
    """Changes share a transaction only if all of this is equal.

    Attributes:
        lease: the caller's lease, whose end must not make the changes of others fail.
        reads_first: read a key that is not cached, instead of assuming that it is missing.
    """

    engine: Engine
    key: bytes
    lease: int
    reads_first: bool


@dataclass(slots=True, eq=False)
class Increment:
    """A request of one caller to change a key.

    Attributes:
        until: deadline of the caller by the event loop's clock.
        sent_until: latest deadline of all increments in the same transaction; 0: this increment was not sent yet.
        counted: future for the result of `Counters.change`.
    """

    change: Change
    until: float
    counted: asyncio.Future[KeyValue | None]
    sent_until: float = 0.0

    @property
    def outcome(self) -> Outcome:
        """The outcome to report if the caller times out now: UNKNOWN if the increment was sent."""
        return Outcome.UNKNOWN if self.sent_until else Outcome.NOT_APPLIED

    def settle(self, result: _Result) -> None:
        """Pass the result or the exception to the caller, unless it has one."""
        if self.counted.done():
            return
        if isinstance(result, Exception):
            self.counted.set_exception(result)
        else:
            self.counted.set_result(result)

    def expire(self) -> None:
        """Report a timeout to the caller. If the transaction times out at nearly the same time, wait for its error
        instead, which is more specific.
        """
        is_told = bool(self.sent_until) and self.sent_until - self.until < SAME_TIME_S
        if not self.counted.done() and not is_told:
            self.counted.set_exception(
                deadline_error("earlier increments of this key were still pending", self.outcome)
            )


class Counters:
    """The counters of one client. Use this object only on the client's event loop."""

    def __init__(self, expiry: ExpiryLeases, backoff: Backoff) -> None:
        self._expiry = expiry
        self._backoff = backoff
        self._waiting: dict[CounterGroup, list[Increment]] = {}
        self._known: dict[bytes, KeyValue] = {}

    async def change(self, group: CounterGroup, change: Change, timeout: float) -> KeyValue | None:
        """Change a key atomically. Returns its new value and version; None if `change` has left it as it was."""
        loop = asyncio.get_running_loop()
        increment = Increment(change, loop.time() + timeout, loop.create_future())
        waiting = self._waiting.get(group)
        if waiting is not None:
            # Another transaction is changing the counter now. The next transaction for this counter will include this
            # increment.
            waiting.append(increment)
        else:
            self._waiting[group] = [increment]
            group.engine.spawn(self._count(group))
        timer = loop.call_at(increment.until, increment.expire)
        try:
            return await increment.counted
        except asyncio.CancelledError:
            if is_cancelled():
                raise
            # When the client is closed, it cancels the future `increment.counted`. The calling task was not cancelled,
            # so it must not get a CancelledError.
            raise closed_error(increment.outcome) from None
        finally:
            timer.cancel()

    async def _count(self, group: CounterGroup) -> None:
        """Apply the waiting changes of a group, one transaction at a time, until none is left."""
        together: list[Increment] = []
        try:
            while any(not increment.counted.done() for increment in self._waiting[group]):
                if pause_s := self._backoff.pause_s(group.key):
                    left_s = min(one.until for one in self._waiting[group]) - asyncio.get_running_loop().time()
                    await asyncio.sleep(min(pause_s, left_s / 2))
                together = [increment for increment in self._waiting[group] if not increment.counted.done()]
                self._waiting[group] = []
                if not together:  # Every caller has timed out during the pause.
                    break
                until = max(increment.until for increment in together)
                for increment in together:
                    increment.sent_until = until
                try:
                    results = await self._swap(group, together, until)
                except Exception as error:
                    # Each caller gets its own copy, because Python attaches a traceback to an exception.
                    results = [copy(error) for _ in together]
                for increment, result in zip(together, results, strict=True):
                    increment.settle(result)
        finally:
            for increment in (*together, *self._waiting.pop(group)):
                increment.counted.cancel()
            if len(self._known) > KNOWN_MAX:
                self._known.clear()

    async def _swap(self, group: CounterGroup, together: list[Increment], until: float) -> list[_Result]:
        """Apply changes in one transaction, repeated after conflicts, and return their results."""
        engine, key, conflicts = group.engine, group.key, 0

        def left_s() -> float:
            return max(0.001, until - asyncio.get_running_loop().time())

        is_read = group.reads_first and key not in self._known
        known = await engine.perform(calls.get(key), left_s()) if is_read else self._known.pop(key, None)
        while True:
            new, ttl, results = _changed(key, known, together)
            if new is None and is_read:
                break
            if new is not None and ttl is not None:
                new = replace(new, lease=await self._expiry.take(ttl, timeout=left_s()))
            try:
                done = await engine.perform(calls.txn(_request(key, known, new)), left_s())
            except NotFound as error:
                if ttl is None or not self._expiry.forget(error):
                    raise
                continue
            if done.succeeded:
                known = known if new is None else replace(new, mod_revision=done.revision)
                break
            (found,) = done.responses
            assert isinstance(found, RangeResult), "a get must return a RangeResult"
            known, is_read, conflicts = found.first, True, conflicts + 1
            if conflicts > 1:  # The first conflict often means only that the cached value was outdated.
                self._backoff.lost(key)
            if asyncio.get_running_loop().time() >= until:
                raise deadline_error("other clients kept changing this key")
        if known is not None and len(known.value) <= KNOWN_BYTES_MAX:
            self._known[key] = known
        if conflicts <= 1:
            self._backoff.won(key)
        return results


def _changed(
    key: bytes, known: KeyValue | None, together: list[Increment]
) -> tuple[KeyValue | None, int | None, list[_Result]]:
    """Return the key after all changes (None if none writes), its new TTL, and the result of each change."""
    new, ttl, results = None, None, list[_Result]()
    version, lease = (1, 0) if known is None else (known.version + 1, known.lease)
    for increment in together:
        try:
            write = increment.change(new or known)
        except Exception as error:  # Only its caller gets it, and only if `known` turns out to be current.
            results.append(error)
            continue
        if write is not None:
            if write.lease is not None or write.ttl is not None:
                lease, ttl = write.lease or 0, write.ttl
            new = KeyValue(key, write.value, 0, 0, version, lease)
        results.append(None if write is None else new)
    return new, ttl, results


def _request(key: bytes, known: KeyValue | None, new: KeyValue | None) -> rpc_pb2.TxnRequest:
    """Create a transaction that stores the new value, if any, or reads the key if it has changed."""
    request = TxnBuilder().when(unchanged(key, known))._request
    if new is not None:
        keeps = known is not None and known.lease == new.lease != 0  # This needs no permission for the lease.
        put = rpc_pb2.PutRequest(key=key, value=new.value, lease=0 if keeps else new.lease, ignore_lease=keeps)
        request.success.add(request_put=put)
    request.failure.add(request_range=rpc_pb2.RangeRequest(key=key))
    return request


def increment_of(**fields: Any) -> Operation[store_pb2.IncrementResponse]:
    """Return raftkv's increment command. `fields` are those of `IncrementRequest`."""
    return Operation(INCREMENT, store_pb2.IncrementRequest(**fields).SerializeToString(), lambda response: response)


def adding(by: int, least: int | None, lease: int, ttl: int | None) -> Change:
    """Return the change that `AsyncClient.increment` makes."""

    def add(item: KeyValue | None) -> Write | None:
        number = number_in(item) + by
        if least is not None and number < least:
            return None
        return Write(b"%d" % number, lease or None, ttl if item is None else None)

    return add


def unchanged(key: bytes, known: KeyValue | None) -> Condition:
    """Return the condition that a key has not changed since it was read."""
    return KeyReference(key).mod_revision == (0 if known is None else known.mod_revision)


def put_of(key: bytes, known: KeyValue | None, number: int, lease: int = 0) -> rpc_pb2.PutRequest:
    """Return the request that stores a counter's new value. With `lease=0`, the key keeps its current lease."""
    keeps_lease = known is not None and not lease
    return rpc_pb2.PutRequest(key=key, value=b"%d" % number, lease=lease, ignore_lease=keeps_lease)


def number_in(known: KeyValue | None) -> int:
    """Return the value of a counter; 0 if the key does not exist.

    Raises:
        ConfigError: the value of the key is not a whole number.
    """
    if known is None:
        return 0
    try:
        return int(known.value)
    except ValueError:
        raise ConfigError(f"the value of {known.key!r} is not a whole number: {known.value[:40]!r}") from None
