"""Locks for asyncio and for threads. Callers wait in a queue of keys, and the first caller in it holds the lock.

`contender.py` has the common base of locks and elections, and explains `is_quiet`. A blocking lock that is free is
taken *directly*: on the calling thread, without the event loop (`direct_hold.py`). `finished` runs a coroutine that
never suspends on the calling thread (`threads/forwarding.py`).
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from typing import Any, Final, Self

from raftkv.client.calls import Key
from raftkv.client.coordination.contender import AsyncContender, Block
from raftkv.client.coordination.contender_sync import Contender
from raftkv.client.coordination.direct_hold import DirectHold
from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.lease_validity import RENEWALS_PER_TTL
from raftkv.client.coordination.leasing import RELEASE_S, LeaseKeeper, checked_wait, not_a_lease
from raftkv.client.coordination.leasing_sync import Lease, in_a_thread
from raftkv.client.coordination.local_mutex import Caller, this_task
from raftkv.client.coordination.loop_tasks import EngineProvider, attempt_s
from raftkv.client.coordination.ownership import Ownership
from raftkv.client.threads.forwarding import finished, forwarded_property, with_docstring_of
from raftkv.client.threads.runner import Runner
from raftkv.durations import Duration
from raftkv.errors import ConfigError, Outcome, StillTaken

NO_ANSWER: Final = "no server answered the request for the lock"


class LockContender(AsyncContender):
    """A lock on the client's event loop. `Lock` and `AsyncLock` wrap it."""

    NEVER_OURS = "the lock is not held: enter it, or acquire it"

    def __init__(
        self,
        engine_provider: EngineProvider,
        name: Key,
        ttl: Duration,
        *,
        timeout: float,
        wait: Duration | None,
        lease: LeaseKeeper | None = None,
        on_lost: Callable[[LockContender], object] | None = None,
        queue: KeyQueue | None = None,
        renewals_per_ttl: int = RENEWALS_PER_TTL,
    ) -> None:
        """Arguments are those of `AsyncContender`, and `wait`: seconds to wait for the lock; None: no limit."""
        super().__init__(
            engine_provider,
            name,
            ttl,
            timeout=timeout,
            lease=lease,
            on_lost=on_lost,
            queue=queue,
            renewals_per_ttl=renewals_per_ttl,
        )
        self._wait = checked_wait(wait)

    @property
    def is_held(self) -> bool:
        """Whether the lock is held, as far as this client knows. Sends no request."""
        return self.is_ours

    async def acquire(self, blocking: bool | None = None, timeout: Duration | None = None) -> bool:
        """Wait for the lock; see `Lock.acquire`."""
        return await self.acquire_for(this_task(), blocking, timeout)

    async def acquire_for(
        self, caller: Caller, blocking: bool | None, timeout: Duration | None, spent_s: float = 0.0
    ) -> bool:
        """Wait for the lock on behalf of the thread or task `caller`. See `Lock.acquire`."""
        if self.is_acquired_by(caller):
            raise RuntimeError(f"the lock {self.name!r} is held already: release it first")
        wait = self.wait_s(blocking, timeout)
        what = f"the lock {self.name!r} was not free"
        if wait == 0:
            is_ours = await self._wait_in_queue(b"", self._timeout, NO_ANSWER, caller=caller, may_wait=False)
            if not is_ours and blocking is None:
                raise StillTaken(what, outcome=Outcome.NOT_APPLIED)
            return is_ours
        try:
            return await self._wait_in_queue(b"", wait, what, caller=caller, spent_s=spent_s)
        except StillTaken:
            if blocking is None:
                raise
            return False

    def wait_s(self, blocking: bool | None, timeout: Duration | None) -> float | None:
        """Return how long `acquire` waits for the holder with these arguments."""
        if blocking is False:
            if timeout is not None:
                raise ConfigError("timeout cannot be combined with blocking=False")
            return 0
        return self._wait if timeout is None else checked_wait(None if blocking and timeout == -1 else timeout)

    async def release(self, *, timeout: Duration | None = None) -> None:
        """Release the lock. Does nothing if the lock is not held.

        Raises:
            RequestError: no server has answered in time. The lock becomes free as soon as a server answers, or when its
                lease expires.
        """
        await super().release(timeout=timeout)

    async def __aenter__(self) -> Self:
        await self.acquire()
        self.enter_block(this_task(), is_owner=True)
        return self

    def __repr__(self) -> str:
        return f"<raftkv lock {self.name!r}{' (held)' if self.is_held else ''}>"


class _ThreadsLock(LockContender):
    """The state of a blocking lock. Its threads use a `DirectHold`, until anything needs the event loop. The object then
    moves there for good.
    """

    _engine_provider: Runner

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._is_on_loop = self._borrowed_lease is not None
        self._direct: dict[None, DirectHold] = {}
        """Holds the current use. A thread fills it and then reads `_is_on_loop`. The event loop does the opposite."""
        self._unfinished: DirectHold | None = None
        """A use that has got the mutex on the event loop before it was the owner."""
        if not self._is_on_loop:
            self._mutex_number = self._mutex.number + 1  # A `with` block keeps its number when it moves.

    @property
    def is_ours(self) -> bool:
        direct = self._direct.get(None)
        return ((direct is not None and direct.is_held) or self._is_ours) and not self.ownership.is_over

    def is_acquired_by(self, caller: Caller) -> bool:
        direct = self._direct.get(None)
        return (direct is not None and direct.caller is caller and direct.is_held) or super().is_acquired_by(caller)

    # On the calling thread. False means that the call must continue on the event loop. --------------------------------

    @property
    def _can_go_directly(self) -> bool:
        return self._engine_provider.can_wait and self._engine_provider.has_compound_commands and not self._is_on_loop

    def acquire_directly(self, caller: Caller, wait: float | None, block: Block | None) -> bool:
        runner = self._engine_provider
        if wait == 0 or not self._can_go_directly:
            return False
        direct = DirectHold(runner, self._queue, self._make_lease(), caller, self._move_to_loop)
        if self._direct.setdefault(None, direct) is not direct or self._is_on_loop:
            return False
        entry = direct.enter(attempt_s(min(wait or self._timeout, self._timeout)))
        if entry is None or runner.is_closed or direct.lease.validity.is_over:
            return False
        self._ownership = Ownership(runner, self._queue, entry, direct.lease.validity, on_lost=self._was_lost)
        if not direct.claim("take", by_thread=True):
            return False
        if block is not None:
            self.enter_block(caller, is_owner=True, block=block)
        return True

    def release_directly(self, timeout: float, *, ends_block: bool = False, is_quiet: bool = False) -> bool:
        """Like `release`, or with `ends_block` like `end`."""
        direct, ownership, blocks = self._direct.get(None), self._ownership, list(self._blocks)
        if direct is None or ownership is None or direct.caller is not threading.current_thread():
            return False
        if len(blocks) != int(ends_block) or not (self._can_go_directly and direct.is_held) or ownership.is_over:
            return False
        try:
            if not direct.claim("release", by_thread=True):
                return False
            if ends_block:
                self._blocks.remove(blocks[0])  # Only now: until the claim, `abandon` must find the block.
                finished(self._report_end(direct.leave(ownership, timeout), None, is_quiet=is_quiet))
            elif not finished(direct.leave(ownership, timeout)):
                self._log_loss(ownership)
        finally:
            direct.clean_up(ownership)
        self._direct.clear()
        return True

    # On the event loop. -----------------------------------------------------------------------------------------------

    def _move_to_loop(self) -> None:
        if self._is_on_loop:
            return
        self._is_on_loop = True
        direct = self._direct.get(None)
        if direct is None:
            return
        if direct.claim("take", by_thread=False):
            if not direct.is_inherited:
                self._mutex.begin(direct.caller, self._is_ownership_over)
                self._unfinished = direct
        elif direct.claim("release", by_thread=False):
            self._mutex.begin(direct.caller, self._is_ownership_over)
            self._is_ours = True  # First, so that no thread sees the lock as released.
            self._lease = direct.start_lease()
            if not direct.is_inherited:
                self.ownership.begin()
        else:  # An interrupted block might still have this number, and must not release the next caller's mutex.
            self._mutex.give_back(self._mutex.begin(direct.caller, self._is_ownership_over))

    def _continue(self, caller: Caller) -> DirectHold | None:
        """Move to the event loop. If `caller` has left a use unfinished, adopt its lease, and return it."""
        self._move_to_loop()
        direct = self._unfinished
        if direct is None or direct.caller is not caller:
            return None
        self._lease = direct.adopt()
        return direct

    async def acquire_for(
        self, caller: Caller, blocking: bool | None, timeout: Duration | None, spent_s: float = 0.0
    ) -> bool:
        direct = self._continue(caller)
        return await super().acquire_for(caller, blocking, timeout, spent_s if direct is None else direct.spent_s)

    def _enter(self, lease: LeaseKeeper, value: bytes) -> Awaitable[tuple[QueueEntry, bytes]]:
        direct, self._unfinished = self._unfinished, None
        if direct is not None and direct.lease is lease:
            return direct.entered()
        return super()._enter(lease, value)

    async def clean_up_after_interrupt(self, standing: asyncio.Task[Any] | None, caller: Caller) -> None:
        self._move_to_loop()
        await super().clean_up_after_interrupt(standing, caller)
        if self._continue(caller) is not None:
            self._unfinished = None
            await self._give_up()

    async def abandon(self, block: Block) -> None:
        self._move_to_loop()
        await super().abandon(block)

    async def release(self, *, timeout: Duration | None = None) -> None:
        self._move_to_loop()
        await super().release(timeout=timeout)

    async def end(self, *, is_quiet: bool, caller: Caller | None = None) -> None:
        self._move_to_loop()
        await super().end(is_quiet=is_quiet, caller=caller)


class Lock(Contender[_ThreadsLock]):
    """A lock. Create it with `Client.lock`."""

    def __init__(
        self,
        runner: Runner,
        name: Key,
        ttl: Duration,
        *,
        timeout: float,
        wait: Duration | None,
        lease: Lease | None = None,
        on_lost: Callable[[Lock], object] | None = None,
        queue: KeyQueue | None = None,
        renewals_per_ttl: int = RENEWALS_PER_TTL,
    ) -> None:
        if lease is not None and not isinstance(lease, Lease):
            raise not_a_lease(lease)
        lends = None if lease is None else lease._used_inner
        told = in_a_thread(on_lost, self)
        inner = _ThreadsLock(
            runner,
            name,
            ttl,
            timeout=timeout,
            wait=wait,
            lease=lends,
            on_lost=told,
            queue=queue,
            renewals_per_ttl=renewals_per_ttl,
        )
        super().__init__(runner, inner)

    is_held: Final[bool] = forwarded_property(LockContender.is_held)

    def acquire(self, blocking: bool | None = None, timeout: Duration | None = None) -> bool:
        """Wait until this thread, or with asyncio this task, holds the lock.

            lock.acquire(timeout=5)                # returns True, or raises DeadlineExceeded
            if lock.acquire(blocking=False): ...   # returns True or False, like a threading.Lock
            if lock.acquire(True, timeout=5): ...  # returns False if the lock is not free within 5 s

        Args:
            blocking: if the lock is not free in time, `acquire` raises DeadlineExceeded (None) or returns False (True).
                With `blocking=False`, `acquire` does not wait, and returns whether it has got the lock.
            timeout: seconds to wait for the lock; None: the timeout that was given when the lock was created. With
                `timeout=0`, `acquire` only waits for a server's response, not for the current holder.

        Raises:
            DeadlineExceeded: the lock was not free in time, and this caller has left the queue. DeadlineExceeded is
                also a TimeoutError.
            RequestError: the lock was not free in time, and the client could not delete the caller's key, which is
                attached to a lease of the caller. It keeps trying in the background.
            LeaseLost: the lease was revoked, or the caller's own lease was lost. Otherwise, a waiter outlasts outages.
            RuntimeError: this thread or task holds the lock already, or its lease has the lock in the other mode.
        """
        return self._acquire(blocking, timeout, None)

    def _acquire(self, blocking: bool | None, timeout: Duration | None, block: Block | None) -> bool:
        caller = threading.current_thread()
        if self._inner.is_acquired_by(caller):
            raise RuntimeError(f"the lock {self.name!r} is held already: release it first")

        async def acquire() -> bool:
            is_held = await self._inner.acquire_for(caller, blocking, timeout)
            if block is not None:
                self._inner.enter_block(caller, is_owner=True, block=block)
            return is_held

        wait = self._inner.wait_s(blocking, timeout)
        return self._wait_in_queue(acquire, wait, lambda: self._inner.acquire_directly(caller, wait, block))

    @with_docstring_of(LockContender.release)
    def release(self, *, timeout: Duration | None = None) -> None:
        seconds = self._inner.seconds(timeout)
        if not self._inner.release_directly(seconds):
            self._runner.finish(lambda _: self._inner.release(timeout=seconds), seconds)

    def _end_block(self, caller: threading.Thread, *, is_quiet: bool) -> None:
        seconds = min(RELEASE_S, self._inner.seconds(None))
        if not self._inner.release_directly(seconds, ends_block=True, is_quiet=is_quiet):
            super()._end_block(caller, is_quiet=is_quiet)

    def __enter__(self) -> Self:
        self._acquire(None, None, self._guarded_block())
        return self
