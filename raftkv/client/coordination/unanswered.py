"""Keeps a late request for a lock from undoing its release.

A member that hangs can execute a request long after its timeout. Before the client cleans up, it therefore sends such a
request again, with the same sequence number in the same session (`transport/session.py`). The cluster applies each
number only once. Once this copy is answered, the original therefore has no effect.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from copy import copy
from functools import partial
from typing import Any, TypeVar

from raftkv.client.coordination.loop_tasks import EngineProvider, perform_with_retries
from raftkv.client.operation import Operation
from raftkv.errors import Cancelled, DeadlineExceeded, Outcome, RequestError, Unavailable

T = TypeVar("T")


class UnansweredWrites:
    """The writes with an unknown outcome that might still attach a key to one lease."""

    def __init__(self, engine_provider: EngineProvider) -> None:
        self._engine_provider = engine_provider
        self._writes: set[Operation[Any]] = set()

    def __bool__(self) -> bool:
        return bool(self._writes)

    async def send(self, make: Callable[[], Operation[T]], timeout: float) -> T:
        """Like `perform_with_retries`, but record the attempts that got no response."""
        attempts: list[Operation[T]] = []

        def attempt() -> Operation[T]:
            attempts.append(make())
            return attempts[-1]

        try:
            result = await perform_with_retries(self._engine_provider, attempt, timeout)
        except RequestError as error:
            if error.outcome is Outcome.NOT_APPLIED:
                del attempts[-1:]
            raise
        else:
            attempts.pop()
            return result
        finally:
            self.add(*attempts)

    def add(self, *attempts: Operation[Any]) -> None:
        """Record attempts that have ended without a response."""
        self._writes.update(write for write in attempts if write.session is not None)

    async def settle(self, timeout: float) -> float:
        """Wait until none of the writes can take effect any more. Returns the rest of `timeout`.

        Raises:
            RequestError: no server has answered in time.
        """
        end = time.monotonic() + timeout
        for write in list(self._writes):
            try:
                await perform_with_retries(self._engine_provider, partial(copy, write), end - time.monotonic())
            except RequestError as error:  # Usually the session rejects the number, which settles the write, too.
                if isinstance(error, Unavailable | DeadlineExceeded | Cancelled):
                    raise
            self._writes.discard(write)
        return end - time.monotonic()
