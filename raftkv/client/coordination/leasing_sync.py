"""Leases for threads. Each lease object uses a `LeaseKeeper` on the client's event loop.

The `Runner` owns that loop (`threads/runner.py`). Its `finish` methods run cleanup that an interrupt must not cancel,
and `on_loop` makes a blocking method that runs a coroutine method there.
"""

from __future__ import annotations

import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from types import TracebackType
from typing import Any, Final, Self

from raftkv.client.callbacks import for_thread
from raftkv.client.coordination.lease_validity import RENEWALS_PER_TTL, LossEvent
from raftkv.client.coordination.leasing import LeaseKeeper
from raftkv.client.limits import checked_timeout, checked_wait_limit
from raftkv.client.operation import SIGNAL_CHECK_INTERVAL_S
from raftkv.client.threads.blocks import if_interrupted, interrupt_safe_exit
from raftkv.client.threads.check_monkeypatching import refuse_pickling
from raftkv.client.threads.forwarding import forwarded_property, on_loop, with_docstring_of
from raftkv.client.threads.runner import Runner
from raftkv.durations import Duration

_GRAIN_S: Final = 0.001
"""Shortest sleep between two checks of the lease."""


class LeaseLostEvent(LossEvent):
    """Like a `threading.Event`, which the client sets when a lease, a lock or an election is lost."""

    def wait(self, timeout: Duration | None = None) -> bool:
        """Wait until the lease, lock or election has ended. Returns False if it is valid after `timeout` seconds."""
        seconds = checked_wait_limit(timeout)
        validity = self._validity()
        gone: SimpleQueue[None] = SimpleQueue()  # An `Event` could block the event loop; see `LoopCall`.
        wake = partial(gone.put, None)
        validity.listen(wake)
        end = None if seconds is None else time.monotonic() + seconds
        try:
            # The thread of the event loop calls `wake` when the lease ends. This thread also checks the lease itself,
            # because the event loop might hang.
            while not validity.is_over:
                left = validity.remaining() if end is None else min(validity.remaining(), end - time.monotonic())
                if end is not None and left <= 0:
                    break
                with suppress(Empty):
                    gone.get(timeout=min(max(left, _GRAIN_S), SIGNAL_CHECK_INTERVAL_S))
        finally:
            validity.ignore(wake)
        return validity.is_over


class Lease:
    """A lease. Create it with `Client.lease`.

    Attributes:
        lost: an event with the methods `is_set()` and `wait(timeout)`, which is set when the lease has ended by this
            host's clock.
    """

    _client: object = None
    """Reference to the client, which keeps the client open while this object exists."""

    def __init__(
        self,
        runner: Runner,
        ttl: Duration,
        *,
        timeout: float,
        on_lost: Callable[[Lease], object] | None = None,
        renew: bool = True,
        revoke_on_close: bool = False,
        renewals_per_ttl: int = RENEWALS_PER_TTL,
    ) -> None:
        """Arguments are those of `LeaseKeeper`."""
        threaded_on_lost = in_a_thread(on_lost, self)
        self._runner = runner
        self._inner = LeaseKeeper(
            runner,
            ttl,
            timeout=timeout,
            on_lost=threaded_on_lost,
            renew=renew,
            revoke_on_close=revoke_on_close,
            renewals_per_ttl=renewals_per_ttl,
        )
        self.lost = LeaseLostEvent(lambda: self._inner.validity)
        self._timeout = timeout
        # A signal can interrupt `with kv.lease(…)` before `__enter__` has registered its cleanup. Until the program has
        # seen the ID, no key depends on the lease, so it can end with this object.
        self._inner.only_user = weakref.ref(self)
        try:
            runner.run(lambda _: self._inner.start(), timeout)
        except BaseException:  # With `on_lost`, this object would never be collected.
            self._inner.let_expire()
            raise

    @property
    def id(self) -> int:
        """The lease's ID. Most tools show lease IDs in hexadecimal."""
        return self._used_inner.id

    ttl: Final[int] = forwarded_property(LeaseKeeper.ttl)

    @property
    def _used_inner(self) -> LeaseKeeper:
        """The `LeaseKeeper` behind this object. From now on, the lease outlives this object, because keys can have it."""
        self._inner.only_user = None
        return self._inner

    @with_docstring_of(LeaseKeeper.remaining)
    def remaining(self) -> float:
        return self._inner.remaining()

    @with_docstring_of(LeaseKeeper.require)
    def require(self) -> None:
        self._inner.require()

    keys = on_loop(LeaseKeeper.keys)

    @with_docstring_of(LeaseKeeper.revoke)
    def revoke(self, *, timeout: Duration | None = None) -> None:
        seconds = self._timeout if timeout is None else checked_timeout(timeout)
        self._runner.finish(lambda _: self._inner.revoke(timeout=seconds), seconds)

    @with_docstring_of(LeaseKeeper.__index__)
    def __index__(self) -> int:
        return self._used_inner.__index__()

    def __enter__(self) -> Self:
        if_interrupted(self, lambda: self._runner.finish_quietly(lambda _: self._abandon()))
        return self

    async def _abandon(self) -> None:
        if not self._inner.validity.is_over:
            self._inner.revoke_soon("its block was interrupted")

    @interrupt_safe_exit
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._runner.finish_quietly(lambda _: self._inner.release(), self._timeout)

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return repr(self._used_inner)


def in_a_thread(callback: Callable[[Any], object] | None, subject: object) -> Callable[[object], object] | None:
    """Wrap a callback so that it is called with `subject` on a new thread. On the client's own thread, a callback that
    uses the client would deadlock.
    """
    if callback is None:
        return None
    run = for_thread(callback, "on_lost")

    def call(_: object) -> None:
        threading.Thread(target=run, args=(subject,), name="raftkv-lost", daemon=True).start()

    return call
