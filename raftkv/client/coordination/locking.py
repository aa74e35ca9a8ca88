"""Locks for asyncio and for threads. Callers wait in a queue of keys, and the first caller in it holds the lock."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from typing import Any, Final, Self

from raftkv.client.calls import Key
from raftkv.client.coordination.direct_hold import DirectHold
from raftkv.client.coordination.key_queue import KeyQueue, QueueEntry
from raftkv.client.coordination.leasing import RELEASE_S, AsyncLease, checked_wait
from raftkv.client.coordination.leasing_sync import Lease, in_a_thread
from raftkv.client.coordination.local_turn import Caller, this_task
from raftkv.client.coordination.loop_tasks import CLEANUP_S, EngineProvider, attempt_s
from raftkv.client.coordination.ownership import Ownership
from raftkv.client.coordination.queue_member import AsyncQueueMember
from raftkv.client.coordination.queue_member_sync import QueueMember
from raftkv.client.threads.forwarding import described_by, finished, forwarded
from raftkv.client.threads.runner import Runner
from raftkv.errors import ConfigError, DeadlineExceeded, Outcome

NO_ANSWER: Final = "no server answered the request for the lock"


class AsyncLock(AsyncQueueMember):
    """A lock. Create it with `AsyncClient.lock`."""

    NEVER_OURS = "the lock is not held: enter it, or acquire it"

    def __init__(
        self,
        home: EngineProvider,
        name: Key,
        ttl: int,
        *,
        timeout: float,
        wait: float | None,
        lease: AsyncLease | None = None,
        on_lost: Callable[[AsyncLock], object] | None = None,
        queue: KeyQueue | None = None,
    ) -> None:
        """Arguments are those of `AsyncQueueMember`, and `wait`: seconds to wait for the lock; None: no limit."""
        super().__init__(home, name, ttl, timeout=timeout, lease=lease, on_lost=on_lost, queue=queue)
        self._wait = _checked(wait)

    @property
    def is_held(self) -> bool:
        """Whether the lock is held, as far as this client knows. Sends no request."""
        return self.is_ours

    async def acquire(self, blocking: bool | None = None, timeout: float | None = None) -> bool:
        """Wait for the lock; see `Lock.acquire`."""
        return await self.acquire_for(this_task(), blocking, timeout)

    async def acquire_for(
        self, caller: Caller, blocking: bool | None, timeout: float | None, spent_s: float = 0.0
    ) -> bool:
        """Wait for the lock on behalf of the thread or task `caller`. See `Lock.acquire`."""
        if self.is_in_hands_of(caller):
            raise RuntimeError(f"the lock {self.name!r} is held already: release it first")
        wait = self._wait_s(blocking, timeout)
        what = f"the lock {self.name!r} was not free"
        if wait == 0:
            is_ours = await self._stand(b"", self._timeout, NO_ANSWER, caller=caller, is_patient=False)
            if not is_ours and blocking is None:
                raise DeadlineExceeded(what, outcome=Outcome.NOT_APPLIED)
            return is_ours
        try:
            return await self._stand(b"", wait, what, caller=caller, spent_s=spent_s)
        except DeadlineExceeded as error:
            # The error text begins with `what` only if the time ran out while another client held the lock.
            if blocking is None or not error.message.startswith(what):
                raise
            return False

    def _wait_s(self, blocking: bool | None, timeout: float | None) -> float | None:
        if blocking is False:
            if timeout is not None:
                raise ConfigError("timeout cannot be combined with blocking=False")
            return 0
        return self._wait if timeout is None else _checked(None if blocking and timeout == -1 else timeout)

    async def release(self) -> None:
        """Release the lock. Does nothing if the lock is not held.

        Raises:
            RequestError: no server has answered in time. If the lock has a lease of its own, the lock becomes free as
                soon as a server answers, or when the lease expires. If the caller has created the lease, the key
                remains, so call `release` again.
        """
        await self._release(self._timeout)

    async def __aenter__(self) -> Self:
        await self.acquire()
        self.enter_block(this_task(), has_turn=True)
        return self

    def __repr__(self) -> str:
        return f"<raftkv lock {self.name!r}{' (held)' if self.is_held else ''}>"


def _checked(wait: float | None) -> float | None:
    """Like `checked_wait`, but allow 0, which means not to wait at all."""
    return wait if wait == 0 else checked_wait(wait)


class _ThreadsLock(AsyncLock):
    """The state of a blocking lock. Its threads use a `DirectHold`, until anything needs the event loop. The object then
    moves there for good.
    """

    _home: Runner

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._is_on_loop = self._lends is not None
        self._direct: dict[None, DirectHold] = {}
        """Holds the current use. A thread fills it and then reads `_is_on_loop`. The event loop does the opposite."""
        self._unfinished: DirectHold | None = None
        """A use that has got the turn on the event loop before it was the owner."""
        if not self._is_on_loop:
            self._turn_number = self._turn.number + 1  # A `with` block keeps its number when it moves.

    @property
    def is_ours(self) -> bool:
        direct = self._direct.get(None)
        return ((direct is not None and direct.is_held) or self._is_ours) and not self.hold.is_over

    def is_in_hands_of(self, caller: Caller) -> bool:
        direct = self._direct.get(None)
        return (direct is not None and direct.caller is caller and direct.is_held) or super().is_in_hands_of(caller)

    # On the calling thread. False means that the call must continue on the event loop. --------------------------------

    def acquire_directly(self, caller: Caller, blocking: bool | None, timeout: float | None) -> bool:
        wait, runner = self._wait_s(blocking, timeout), self._home
        if self._is_on_loop or wait == 0 or not runner.has_compound_commands:
            return False
        direct = DirectHold(runner, self._queue, self._make_lease(), caller, self._move_to_loop)
        if self._direct.setdefault(None, direct) is not direct or self._is_on_loop:
            return False
        place = direct.enter(attempt_s(min(wait or self._timeout, self._timeout)))
        if place is None or runner.is_closed or direct.lease.validity.is_over:
            return False
        self._hold = Ownership(runner, self._queue, place, direct.lease.validity, on_lost=self._was_lost)
        return direct.claim("take", by_thread=True)

    def release_directly(self, *, is_quiet: bool | None = None) -> bool:
        """Like `release`, or with `is_quiet` like `end_turn`."""
        self._home.notice_fork()
        direct, hold = self._direct.get(None), self._hold
        if direct is None or hold is None or direct.caller is not threading.current_thread() or self._blocks:
            return False
        if not direct.is_held or hold.is_over or not self._home.has_compound_commands:
            return False
        try:
            if not direct.claim("release", by_thread=True):
                return False
            if is_quiet is None:
                finished(direct.leave(hold, self._timeout))
            else:
                finished(self._finish_turn(direct.leave(hold, RELEASE_S), None, is_quiet=is_quiet))
        finally:
            direct.clean_up(hold)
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
                self._turn.begin(direct.caller, self._is_turn_over)
                self._unfinished = direct
        elif direct.claim("release", by_thread=False):
            self._turn.begin(direct.caller, self._is_turn_over)
            self._is_ours = True  # First, so that no thread sees the lock as released.
            self._lease = direct.start_lease()
            if not direct.is_inherited:
                self.hold.begin()

    def _continue(self, caller: Caller) -> DirectHold | None:
        """Move to the event loop. If `caller` has left a use unfinished, adopt its lease, and return it."""
        self._move_to_loop()
        direct = self._unfinished
        if direct is None or direct.caller is not caller:
            return None
        self._lease = direct.start_lease()
        return direct

    async def acquire_for(
        self, caller: Caller, blocking: bool | None, timeout: float | None, spent_s: float = 0.0
    ) -> bool:
        direct = self._continue(caller)
        return await super().acquire_for(caller, blocking, timeout, spent_s if direct is None else direct.spent_s)

    def _enter(self, lease: AsyncLease, value: bytes) -> Awaitable[tuple[QueueEntry, bytes]]:
        direct, self._unfinished = self._unfinished, None
        if direct is not None and direct.lease is lease:
            return direct.entered(self._timeout)
        return super()._enter(lease, value)

    async def settled(self, standing: asyncio.Task[Any] | None, caller: Caller) -> None:
        self._move_to_loop()
        await super().settled(standing, caller)
        if self._continue(caller) is not None:
            self._entering = asyncio.ensure_future(self._enter(self._lease, b""))
            await self._vacate(RELEASE_S, patience_s=CLEANUP_S)

    async def release(self) -> None:
        self._move_to_loop()
        await super().release()

    async def end_turn(self, *, is_quiet: bool) -> None:
        self._move_to_loop()
        await super().end_turn(is_quiet=is_quiet)


class Lock(QueueMember[_ThreadsLock]):
    """A lock. Create it with `Client.lock`."""

    def __init__(
        self,
        runner: Runner,
        name: Key,
        ttl: int,
        *,
        timeout: float,
        wait: float | None,
        lease: Lease | None = None,
        on_lost: Callable[[Lock], object] | None = None,
        queue: KeyQueue | None = None,
    ) -> None:
        lends = None if lease is None else lease.inner
        told = in_a_thread(on_lost, self)
        inner = _ThreadsLock(runner, name, ttl, timeout=timeout, wait=wait, lease=lends, on_lost=told, queue=queue)
        super().__init__(runner, inner)

    is_held: Final[bool] = forwarded(AsyncLock.is_held)

    def acquire(self, blocking: bool | None = None, timeout: float | None = None) -> bool:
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
                attached to a lease of the caller. Call `release` to delete the key that remains in the queue.
            LeaseLost: the lease was lost, so the caller does not hold the lock.
            RuntimeError: this thread or task holds the lock already.
        """
        caller = threading.current_thread()
        if self._inner.is_in_hands_of(caller):
            raise RuntimeError(f"the lock {self.name!r} is held already: release it first")
        return self._stand(
            lambda: self._inner.acquire_for(caller, blocking, timeout),
            lambda: self._inner.acquire_directly(caller, blocking, timeout),
        )

    @described_by(AsyncLock.release)
    def release(self) -> None:
        if not self._inner.release_directly():
            self._runner.run_anew(lambda _: self._inner.release())

    def _end_turn(self, *, is_quiet: bool) -> None:
        if not self._inner.release_directly(is_quiet=is_quiet):
            super()._end_turn(is_quiet=is_quiet)

    def __enter__(self) -> Self:
        self.acquire()
        self._inner.enter_block(threading.current_thread(), has_turn=True)
        return self
