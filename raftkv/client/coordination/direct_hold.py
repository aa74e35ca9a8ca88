"""Takes and releases a free lock on the calling thread. A lock that is held briefly needs no renewal and no watch.

    thread        take ──────────────► held ──────────────► release
                    │ not free,          │ after `DEFER_S`,
                    ▼ or failed          ▼ or a call of another thread
    event loop    waits in the queue   renews, watches and releases

A signal handler can interrupt the thread at any step, so the two share no mutex. Each step belongs to the side that
claims it first, with one atomic `dict.setdefault`.

The lease is *presumed*: the client chooses its ID, and one request grants it and adds the key (`LeaseKeeper.presume`).
"""

from __future__ import annotations

import time
from collections.abc import Callable

from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.leasing import LeaseKeeper
from raftkv.client.coordination.local_mutex import Caller
from raftkv.client.coordination.ownership import Ownership
from raftkv.client.operation import Operation, ThreadWaiter
from raftkv.client.threads.runner import Runner
from raftkv.client.transport.engine import Engine
from raftkv.errors import RequestError


class DirectHold:
    """One use of a lock by the thread `caller`, with a new lease. It is a `loop_tasks.LoopTask` in place of the
    lease, and calls `move_to_loop` when the runner starts it, after `threads.runner.DEFER_S`.
    """

    def __init__(
        self, runner: Runner, queue: KeyQueue, lease: LeaseKeeper, caller: Caller, move_to_loop: Callable[[], None]
    ) -> None:
        lease.presume()
        self.lease = lease
        self.caller = caller
        self._began = time.monotonic()
        self.is_inherited = False
        """Whether this process is a forked child of the one that has requested the lock."""
        self._runner = runner
        self._queue = queue
        self._move_to_loop = move_to_loop
        self._entering = queue.entering(lease, b"")
        self._entering.waiter = ThreadWaiter()
        self._entry: QueueEntry | None = None
        self._is_over = False
        self._is_by_thread: dict[str, bool] = {}
        """The side that has claimed the steps "take" and "release"."""

    @property
    def is_held(self) -> bool:
        """Whether the thread has taken the lock, and has neither released it nor left it to the event loop."""
        steps = self._is_by_thread
        return steps.get("take", False) and not steps.get("release") and not self._is_over

    @property
    def spent_s(self) -> float:
        return time.monotonic() - self._began

    def claim(self, step: str, *, by_thread: bool) -> bool:
        """Return whether a step belongs to the calling side."""
        return self._is_by_thread.setdefault(step, by_thread) is by_thread

    # On the calling thread --------------------------------------------------------------------------------------------

    def enter(self, timeout: float) -> QueueEntry | None:
        """Enter the queue. Returns the entry if it is an owner; otherwise `entered` must follow."""
        self._runner.defer(self)
        try:
            self._entry, ttl = self._runner.perform(self._entering, timeout)
        except RequestError:  # `entered` repeats the request, and reports its error.
            return None
        self.lease.confirm(ttl)
        return self._entry if self._entry is not None and self._entry.was_free else None

    async def leave(self, ownership: Ownership, timeout: float) -> bool:
        """Delete the key, and revoke the lease. Returns whether the key existed. Blocks, and never suspends."""
        ownership.end("it was released")
        was_there = self._runner.perform(self._queue.leaving(ownership.entry), timeout)
        self._runner.discard(self)
        self._is_over = True
        return was_there

    def clean_up(self, ownership: Ownership) -> None:
        """Let the event loop revoke the lease if the thread's release has failed, or was interrupted."""
        if self._is_by_thread.get("release") and not self._is_over:
            self._runner.run_if_open(lambda _: self._revoke_soon(ownership))

    # On the event loop ------------------------------------------------------------------------------------------------

    def start_lease(self) -> LeaseKeeper:
        """Let the lease take the place of this object among the client's tasks."""
        self._runner.discard(self)
        self._is_over = True
        if not self.is_inherited:
            self._runner.add(self.lease)
        return self.lease

    def adopt(self) -> LeaseKeeper:
        """Like `start_lease`, after the thread has left `enter` without becoming the owner."""
        if self._entry is None:
            self._entering.settle(None)  # After an interrupt, it might still be queued.
            self.lease.unanswered.add(self._entering)
        return self.start_lease()

    async def entered(self) -> tuple[QueueEntry, bytes]:
        """Finish `enter`; see `KeyQueue.enter`."""
        if self._entry is not None and not self.lease.is_presumed:
            return self._entry, b""
        return await self._queue.enter(self.lease, b"", spent_s=self.spent_s)

    async def _revoke_soon(self, ownership: Ownership) -> None:
        ownership.end("it was released")
        self.lease.stop_renewing("it was released")
        self.start_lease()

    def start_on(self, engine: Engine) -> None:
        if "release" not in self._is_by_thread:
            self._move_to_loop()

    def on_client_close(self) -> Operation[None] | None:
        return self.lease.on_client_close()

    def after_fork_in_child(self) -> None:
        self.is_inherited = True
        self.lease.after_fork_in_child()
