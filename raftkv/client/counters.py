"""Counters that several clients can increment, implemented with compare-and-swap.

One transaction applies all concurrent increments of a key by one client, so its threads do not conflict. Different
clients can conflict. `backoff` then makes them pause, so that no client loses every time.
"""

from __future__ import annotations

import asyncio
from copy import copy
from dataclasses import dataclass
from typing import Final

from raftkv.client import calls
from raftkv.client.backoff import Backoff
from raftkv.client.cancelling import is_cancelled
from raftkv.client.transaction import Condition, KeyReference, TxnBuilder
from raftkv.client.transport.engine import Engine, closed_error
from raftkv.client.transport.outcomes import too_late
from raftkv.client.ttl_leases import ExpiryLeases
from raftkv.client.values import KeyValue, RangeResult
from raftkv.errors import ConfigError, NotFound, Outcome
from raftkv.pb import rpc_pb2

SAME_TIME_S: Final = 0.05
"""A caller waits up to this long past its own deadline for the result of the transaction that carries its increment."""
KNOWN_MAX: Final = 1000
"""Maximum number of counters whose last value is cached. With a current value, an increment takes one transaction."""


Place = tuple[bytes, int, int | None]
"""Key, lease and TTL of a counter. Increments share a transaction only if all three are equal."""


@dataclass(slots=True, eq=False)
class Increment:
    """A request of one caller to increment a counter.

    Attributes:
        by: amount to add.
        least: lowest allowed result; None: no limit.
        until: deadline of the caller by the event loop's clock.
        sent_until: latest deadline of all increments in the same transaction; 0: this increment was not sent yet.
        counted: future for the counter's new value, or for None if the new value would be less than `least`.
    """

    by: int
    least: int | None
    until: float
    counted: asyncio.Future[int | None]
    sent_until: float = 0.0

    @property
    def outcome(self) -> Outcome:
        """The outcome to report if the caller times out now: UNKNOWN if the increment was sent."""
        return Outcome.UNKNOWN if self.sent_until else Outcome.NOT_APPLIED

    def expire(self) -> None:
        """Report a timeout to the caller. If the transaction times out at nearly the same time, wait for its error
        instead, which is more specific.
        """
        is_told = bool(self.sent_until) and self.sent_until - self.until < SAME_TIME_S
        if not self.counted.done() and not is_told:
            self.counted.set_exception(too_late("earlier increments of this key were still pending", self.outcome))


class Counters:
    """The counters of one client. Use this object only on the client's event loop."""

    def __init__(self, expiry: ExpiryLeases, backoff: Backoff) -> None:
        self._expiry = expiry
        self._backoff = backoff
        self._waiting: dict[Place, list[Increment]] = {}
        self._known: dict[bytes, KeyValue | None] = {}

    async def add(
        self, engine: Engine, key: bytes, by: int, *, least: int | None, lease: int, ttl: int | None, timeout: float
    ) -> int | None:
        """Add a number to a counter, and return the new value; see `AsyncClient.increment`."""
        loop = asyncio.get_running_loop()
        increment = Increment(by, least, loop.time() + timeout, loop.create_future())
        place = (key, lease, ttl)
        waiting = self._waiting.get(place)
        if waiting is not None:
            # Another transaction is changing the counter now. The next transaction for this counter will include this
            # increment.
            waiting.append(increment)
        else:
            self._waiting[place] = [increment]
            engine.spawn(self._count(engine, place))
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

    async def _count(self, engine: Engine, place: Place) -> None:
        together: list[Increment] = []
        try:
            while any(not increment.counted.done() for increment in self._waiting[place]):
                if pause_s := self._backoff.pause_s(place[0]):
                    left_s = min(one.until for one in self._waiting[place]) - asyncio.get_running_loop().time()
                    await asyncio.sleep(min(pause_s, left_s / 2))
                together = [increment for increment in self._waiting[place] if not increment.counted.done()]
                self._waiting[place] = []
                if not together:  # Every caller has timed out during the pause.
                    break
                until = max(increment.until for increment in together)
                for increment in together:
                    increment.sent_until = until
                try:
                    numbers = await self._swap(engine, place, together, until)
                except Exception as error:
                    for increment in together:
                        if not increment.counted.done():
                            # Give each caller its own copy of the exception, because Python attaches a traceback to the
                            # exception.
                            increment.counted.set_exception(copy(error))
                    continue
                for increment, number in zip(together, numbers, strict=True):
                    if not increment.counted.done():
                        increment.counted.set_result(number)
        finally:
            for increment in (*together, *self._waiting.pop(place)):
                increment.counted.cancel()
            if len(self._known) > KNOWN_MAX:
                self._known.clear()

    async def _swap(self, engine: Engine, place: Place, together: list[Increment], until: float) -> list[int | None]:
        """Apply increments in one transaction, repeated after conflicts. Returns their results; see `_added`."""
        key, lease, ttl = place
        conflicts = 0
        known = self._known.pop(key, None)
        while True:
            number, numbers = _added(number_in(known), together)
            left_s = max(0.001, until - asyncio.get_running_loop().time())
            if number is not None and ttl is not None and known is None:
                lease = await self._expiry.take(ttl, timeout=left_s)
            elif ttl is not None:
                lease = 0
            try:
                done = await engine.perform(calls.txn(_request(key, known, number, lease)), left_s)
            except NotFound as error:
                if ttl is None or not self._expiry.forget(error):
                    raise
                continue
            found = done.responses[-1]
            assert isinstance(found, RangeResult), "a get must return a RangeResult"
            known = found.first
            if done.succeeded:
                self._known[key] = known  # Not after a conflict: the value might not be a number.
                if conflicts <= 1:
                    self._backoff.won(key)
                return numbers
            conflicts += 1
            if conflicts > 1:  # The first conflict often means only that the cached value was outdated.
                self._backoff.lost(key)


def _added(start: int, together: list[Increment]) -> tuple[int | None, list[int | None]]:
    """Return the value to store, and the value after each increment. An increment that is not allowed gets None, and if
    none is allowed, there is no value to store.
    """
    number, numbers = start, list[int | None]()
    for increment in together:
        after = number + increment.by
        is_allowed = increment.least is None or after >= increment.least
        number = after if is_allowed else number
        numbers.append(after if is_allowed else None)
    return (number if any(one is not None for one in numbers) else None), numbers


def _request(key: bytes, known: KeyValue | None, number: int | None, lease: int) -> rpc_pb2.TxnRequest:
    """Create a transaction that reads the key, and stores the new value, if any, unless the key has changed."""
    get = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))
    builder = TxnBuilder().when(unchanged(key, known))
    if number is not None:
        builder.request.success.append(rpc_pb2.RequestOp(request_put=put_of(key, known, number, lease)))
    builder.request.success.append(get)
    builder.request.failure.append(get)
    return builder.request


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
