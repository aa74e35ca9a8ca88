"""Leases for threads. Each lease object uses an `AsyncLease` on the client's event loop."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from types import TracebackType
from typing import Any, Final, Self

from raftkv.client.coordination.lease_validity import LossEvent
from raftkv.client.coordination.leasing import AsyncLease
from raftkv.client.operation import SIGNALS_S
from raftkv.client.threads.check_monkeypatching import stays_here
from raftkv.client.threads.forwarding import described_by, forwarded, on_loop
from raftkv.client.threads.runner import Runner

_GRAIN_S: Final = 0.001


class LeaseLostEvent(LossEvent):
    """Like a `threading.Event`, which the client sets when a lease, a lock or an election is lost."""

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the lease, lock or election has ended. Returns False if it is valid after `timeout` seconds."""
        validity = self._validity()
        gone = threading.Event()
        validity.listen(gone.set)
        end = None if timeout is None else time.monotonic() + timeout
        try:
            # The thread of the event loop sets `gone` when the lease ends. This thread also checks the lease itself,
            # because the event loop might hang.
            while not validity.is_over:
                left = validity.remaining() if end is None else min(validity.remaining(), end - time.monotonic())
                if end is not None and left <= 0:
                    break
                gone.wait(min(max(left, _GRAIN_S), SIGNALS_S))
        finally:
            validity.ignore(gone.set)
        return validity.is_over


class Lease:
    """A lease. Create it with `Client.lease`.

    Attributes:
        lost: an event with the methods `is_set()` and `wait(timeout)`, which is set when the lease has ended by this
            host's clock.
    """

    client: object = None
    """Reference to the client, which keeps the client open while this object exists."""

    def __init__(
        self,
        runner: Runner,
        ttl: int,
        *,
        timeout: float,
        on_lost: Callable[[Lease], object] | None = None,
        renew: bool = True,
        goes_with_client: bool = False,
    ) -> None:
        """Arguments are those of `AsyncLease`."""
        told = in_a_thread(on_lost, self)
        self._runner = runner
        self._inner = AsyncLease(
            runner, ttl, timeout=timeout, on_lost=told, renew=renew, goes_with_client=goes_with_client
        )
        self.lost = LeaseLostEvent(lambda: self._inner.validity)
        runner.run_anew(lambda _: self._inner.start())

    id: Final[int] = forwarded(AsyncLease.id)
    ttl: Final[int] = forwarded(AsyncLease.ttl)

    @property
    def inner(self) -> AsyncLease:
        """The `AsyncLease` behind this object, for locks that use this lease."""
        return self._inner

    @described_by(AsyncLease.remaining)
    def remaining(self) -> float:
        return self._inner.remaining()

    @described_by(AsyncLease.require)
    def require(self) -> None:
        self._inner.require()

    keys = on_loop(AsyncLease.keys)
    revoke = on_loop(AsyncLease.revoke)

    @described_by(AsyncLease.__index__)
    def __index__(self) -> int:
        return self._inner.__index__()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self._runner.is_closed:
            self._runner.run_anew(lambda _: self._inner.release())

    __reduce__ = stays_here

    def __repr__(self) -> str:
        return repr(self._inner)


def in_a_thread(callback: Callable[[Any], object] | None, subject: object) -> Callable[[object], object] | None:
    """Wrap a callback so that it is called with `subject` on a new thread. On the client's own thread, a callback that
    uses the client would deadlock.
    """
    if callback is None:
        return None

    def call(_: object) -> None:
        threading.Thread(target=callback, args=(subject,), name="raftkv-lost", daemon=True).start()

    return call
