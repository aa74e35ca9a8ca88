"""The write load of the demo: writers on an event loop in a separate thread, and a check of every write.

Each write is sent once, with a unique key and value. A write with an unknown outcome counts neither as acknowledged nor
as lost, whether the cluster has applied it or not.
"""

from __future__ import annotations

import asyncio
import threading
import time
from bisect import bisect_left
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Self, TypeVar

from raftkv.errors import Outcome, RequestError
from raftkv.lab.cluster.access import client_of
from raftkv.lab.drill.measuring import longest_outage
from raftkv.lab.drill.writer import Writer
from raftkv.net.client_tls import ClientTls

PREFIX = "demo/"
_CONNECT_DEADLINE_S = 10.0
_CALL_TIMEOUT_S = 5.0

T = TypeVar("T")


@dataclass(frozen=True, kw_only=True)
class Counts:
    """The numbers of acknowledged writes, of writes with an unknown outcome, and of writes that were not applied."""

    acknowledged: int
    unknown: int
    refused: int


@dataclass(frozen=True, kw_only=True)
class Verdict:
    """The result of comparing all keys in the cluster with the recorded writes.

    Attributes:
        acknowledged: number of acknowledged writes.
        lost: keys of acknowledged writes that are missing or have another value.
        unknown_applied: number of writes with an unknown outcome that were applied.
        unknown_absent: number of writes with an unknown outcome that were not applied.
        intruders: unexpected keys, whose write was certainly not applied, or was never sent.
    """

    acknowledged: int
    lost: list[str]
    unknown_applied: int
    unknown_absent: int
    intruders: list[str]

    @property
    def good(self) -> bool:
        return not self.lost and not self.intruders


class Traffic:
    """Several writers, each of which sends one put at a time."""

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        tls: ClientTls | None = None,
        writers: int = 8,
        pause_s: float = 0.004,
        timeout_s: float = 1.0,
    ) -> None:
        self._endpoints = tuple(endpoints)
        self._tls = tls
        self.writer = Writer(self._put, callers=writers, pause_s=pause_s)
        self._timeout_s = timeout_s
        self._acknowledged: dict[str, str] = {}
        self.acknowledged_at: dict[str, float] = {}
        """The time of day at which each key was acknowledged."""
        self._unknown: dict[str, str] = {}
        self._refused = 0
        self._closed = False
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="traffic", daemon=True)
        self._client: Any = None

    def __enter__(self) -> Self:
        self._thread.start()
        try:
            self._client = self._call(self._connect(), _CONNECT_DEADLINE_S)
        except BaseException:
            self._close_loop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if self._closed:
            return
        self._closed = True
        with suppress(RequestError, TimeoutError):
            self._call(self._close_client(), _CALL_TIMEOUT_S)
        self._close_loop()

    # Writing

    def start(self) -> None:
        """Start the writers, unless they are already running."""
        self._call(self._start(), _CALL_TIMEOUT_S)

    def stop(self) -> None:
        """Stop the writers, and wait for the puts in progress."""
        self._call(self.writer.stop(), self._timeout_s + _CALL_TIMEOUT_S)

    def check(self) -> None:
        """Raise the exception that has ended a writer, if there is one."""
        self.writer.check()

    # Results

    @property
    def counts(self) -> Counts:
        return Counts(acknowledged=len(self._acknowledged), unknown=len(self._unknown), refused=self._refused)

    def rate(self) -> float:
        """Return the number of acknowledged writes in the last second."""
        return self.acknowledged_since(time.monotonic() - 1.0)

    def acknowledged_since(self, moment: float) -> int:
        """Return the number of writes acknowledged since ``moment``, a value of ``time.monotonic()``."""
        return self.writer.acknowledged_since(moment)

    def longest_gap_s(self, since: float) -> float:
        """Return the longest time without an acknowledged write, from `since` until now or until the writers stopped."""
        times = self.writer.acknowledged_at[:]
        until = time.monotonic() if self.writer.is_running else max([since, *times[-1:]])
        return longest_outage(times, since=since, until=until).seconds

    def rates(self, *, bins: int, bin_s: float) -> list[int]:
        """Return the acknowledged writes in each of the last ``bins`` intervals of ``bin_s`` seconds, oldest first."""
        end = time.monotonic()
        edges = [bisect_left(self.writer.acknowledged_at, end - bin_s * number) for number in range(bins, -1, -1)]
        return [later - earlier for earlier, later in pairwise(edges)]

    def read_back(self, *, deadline_s: float = 30.0) -> Verdict:
        """After `stop`, read all keys linearizably and compare them with the recorded writes. Raises RequestError."""
        assert not self.writer.is_running, "the writer must be stopped before the history is checked"
        there = self._call(self._read_all(), deadline_s)
        unknown_applied = sum(there.get(key) == value for key, value in self._unknown.items())
        return Verdict(
            acknowledged=len(self._acknowledged),
            lost=sorted(key for key, value in self._acknowledged.items() if there.get(key) != value),
            unknown_applied=unknown_applied,
            unknown_absent=len(self._unknown) - unknown_applied,
            intruders=sorted(key for key in there if key not in self._acknowledged and key not in self._unknown),
        )

    # Methods that run on the event loop's thread

    async def _connect(self) -> Any:
        return await client_of(self._endpoints, self._tls, timeout_s=_CALL_TIMEOUT_S).__aenter__()

    async def _close_client(self) -> None:
        await self.writer.stop()
        await self._client.__aexit__(None, None, None)

    async def _start(self) -> None:
        self.writer.start()

    async def _put(self, number: int) -> str | None:
        key, value = f"{PREFIX}{number:09}", f"value of write {number}"
        try:
            await self._client.put(key, value, timeout=self._timeout_s)
        except RequestError as error:
            if error.outcome is Outcome.NOT_APPLIED:
                self._refused += 1
            else:
                self._unknown[key] = value
            return type(error).__name__
        self._acknowledged[key] = value
        self.acknowledged_at[key] = time.time()
        return None

    async def _read_all(self) -> dict[str, str]:
        there: dict[str, str] = {}
        async for item in self._client.range(prefix=PREFIX):
            there[item.key.decode()] = item.value.decode()
        return there

    def _call(self, work: Coroutine[Any, Any, T], deadline_s: float) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(deadline_s)

    def _close_loop(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(_CALL_TIMEOUT_S)
        self._loop.close()
