"""The ownership of a lock or an election: the first place in its queue, with a valid lease and an existing key.

An `Ownership` is a `LoopTask` of its client (`loop_tasks.py`). After a while, the owner *signs*: it stores its process
and the time for `raftkv locks` (`signatures.py`).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.lease_validity import LeaseValidity
from raftkv.client.coordination.loop_tasks import ATTEMPT_MAX_S, EngineProvider, log
from raftkv.client.operation import Operation
from raftkv.client.transport.engine import Engine
from raftkv.client.values import TxnResult
from raftkv.errors import LeaseLost, RequestError

WATCH_AFTER_S: Final = 0.25
"""Seconds after which the owner begins to watch its key. Most locks are released earlier, and the response to the
release shows whether the key still existed.
"""
_KEY_DELETED: Final = "its key was deleted"


class Ownership:
    """The ownership of a lock or an election, which is the first place in its queue. Thread-safe.

    An ownership ends when it is released, and is *lost* when the lease is lost or another client deletes the key.

    Attributes:
        entry: the owner's key in the queue.
        is_loss_reported: whether `on_lost` or the log has reported the loss.
    """

    def __init__(
        self,
        engine_provider: EngineProvider,
        queue: KeyQueue,
        entry: QueueEntry,
        lease: LeaseValidity,
        *,
        on_lost: Callable[[], object],
    ) -> None:
        self.entry = entry
        self.is_loss_reported = False
        self._engine_provider = engine_provider
        self._queue = queue
        self._lease = lease
        self._on_lost = on_lost
        self._watch_at = time.monotonic() + WATCH_AFTER_S
        self._end: str | None = None
        """Why the ownership has ended; None while it lasts, or if only the end of the lease has ended it."""
        self._listeners: set[Callable[[], None]] = set()
        self._watching: asyncio.Task[None] | asyncio.TimerHandle | None = None

    @property
    def is_over(self) -> bool:
        """Whether the ownership was released or lost."""
        return self._end is not None or self._lease.is_over

    @property
    def is_lost(self) -> bool:
        """Whether the key was deleted, or the lease has ended although its owner has not revoked it."""
        return self._end == _KEY_DELETED or (self._lease.is_lost and not self._lease.is_abandoned)

    @property
    def granted_ttl(self) -> int:
        return self._lease.granted_ttl

    def remaining(self) -> float:
        """Return the seconds for which the lease is certainly valid; 0 if the ownership has ended."""
        return 0.0 if self._end is not None else self._lease.remaining()

    def require(self) -> None:
        """Raise an error unless the ownership is still valid.

        Raises:
            LeaseLost: the ownership is not valid. The error text says why the lock or election was lost.
        """
        if self._end is not None:
            raise LeaseLost(f"{self.entry.key!r} is no longer held: {self._end}")
        self._lease.require()

    def begin(self) -> None:
        """Start the ownership. Call this method on the client's event loop."""
        self._engine_provider.add(self)
        self._lease.listen(self._lease_ended)

    def end(self, why: str) -> None:
        """End the ownership, but not the lease. After `begin`, call this on the client's event loop."""
        self._stop()
        if self._end is None:
            self._end = why
            for listener in list(self._listeners):
                listener()

    def _lease_ended(self) -> None:
        self._stop()
        if self._lease.is_lost:
            self._on_lost()

    def _stop(self) -> None:
        self._lease.ignore(self._lease_ended)
        self._engine_provider.discard(self)
        if self._watching is not None:
            self._watching.cancel()

    def listen(self, listener: Callable[[], None]) -> None:
        """Call a function when the ownership ends."""
        self._listeners.add(listener)
        self._lease.listen(listener)
        if self._end is not None:
            listener()

    def ignore(self, listener: Callable[[], None]) -> None:
        """Remove a listener."""
        self._listeners.discard(listener)
        self._lease.ignore(listener)

    # The client's loop ------------------------------------------------------------------------------------------------

    def start_on(self, engine: Engine) -> None:
        """Start a task on `engine` that watches for the deletion of the key."""
        delay_s = self._watch_at - time.monotonic()
        self._watching = asyncio.get_running_loop().call_later(delay_s, self._begin_watch, engine)

    def _begin_watch(self, engine: Engine) -> None:
        if not engine.is_closed:
            self._watching = engine.spawn(self._watch(engine))
            held_s = time.monotonic() - self._watch_at + WATCH_AFTER_S
            if (signing := self._queue.signing(self.entry, time.time() - held_s)) is not None:
                engine.spawn(_sign(engine, signing))

    def on_client_close(self) -> Operation[None] | None:
        """Do nothing when the client is closed, because a lock or election ends together with its lease."""
        return None

    def after_fork_in_child(self) -> None:
        """Do nothing after a fork, because a lock or election ends together with its lease."""

    async def _watch(self, engine: Engine) -> None:
        try:
            while (copy := await self._queue.deleted(self.entry)) is not None:
                self.entry = copy  # `raftkv migrate` has copied the key.
        except RequestError:
            return  # The user has no permission to watch the key, or the client is closed.
        self._watching = None
        self.end(_KEY_DELETED)
        self._on_lost()


async def _sign(engine: Engine, signing: Operation[TxnResult]) -> None:
    """Only operators read a signature, so the owner goes on if it is refused, for example for lack of a permission."""
    try:
        await engine.perform(signing, ATTEMPT_MAX_S)
    except RequestError as error:
        log.debug("the process of an owner was not recorded: %s", error)
