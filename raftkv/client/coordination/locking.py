"""Locks for asyncio and for threads. Callers wait in a queue of keys, and the first caller in it holds the lock."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, Self

from raftkv.client.calls import Key
from raftkv.client.coordination.key_queue import KeyQueue
from raftkv.client.coordination.leasing import AsyncLease, checked_wait
from raftkv.client.coordination.leasing_sync import Lease, in_a_thread
from raftkv.client.coordination.local_turn import Caller, this_task
from raftkv.client.coordination.loop_tasks import EngineProvider
from raftkv.client.coordination.queue_member import AsyncQueueMember, Block, StillTaken
from raftkv.client.coordination.queue_member_sync import QueueMember
from raftkv.client.threads.forwarding import described_by, forwarded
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

    async def acquire_for(self, caller: Caller, blocking: bool | None, timeout: float | None) -> bool:
        """Wait for the lock on behalf of the thread or task `caller`. See `Lock.acquire`."""
        if self.is_in_hands_of(caller):
            raise RuntimeError(f"the lock {self.name!r} is held already: release it first")
        wait = self.wait_s(blocking, timeout)
        what = f"the lock {self.name!r} was not free"
        if wait == 0:
            is_ours = await self._stand(b"", self._timeout, NO_ANSWER, caller=caller, is_patient=False)
            if not is_ours and blocking is None:
                raise DeadlineExceeded(what, outcome=Outcome.NOT_APPLIED)
            return is_ours
        try:
            return await self._stand(b"", wait, what, caller=caller)
        except StillTaken:
            if blocking is None:
                raise
            return False

    def wait_s(self, blocking: bool | None, timeout: float | None) -> float | None:
        """Return how long `acquire` waits for the holder with these arguments."""
        if blocking is False:
            if timeout is not None:
                raise ConfigError("timeout cannot be combined with blocking=False")
            return 0
        return self._wait if timeout is None else _checked(None if blocking and timeout == -1 else timeout)

    async def release(self, *, timeout: float | None = None) -> None:
        """Release the lock. Does nothing if the lock is not held.

        Raises:
            RequestError: no server has answered in time. The lock becomes free as soon as a server answers, or when its
                lease expires.
        """
        await self._release(self.seconds(timeout))

    async def __aenter__(self) -> Self:
        await self.acquire()
        self.enter_block(this_task(), has_turn=True)
        return self

    def __repr__(self) -> str:
        return f"<raftkv lock {self.name!r}{' (held)' if self.is_held else ''}>"


def _checked(wait: float | None) -> float | None:
    """Like `checked_wait`, but allow 0, which means not to wait at all."""
    return wait if wait == 0 else checked_wait(wait)


class Lock(QueueMember[AsyncLock]):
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
        inner = AsyncLock(runner, name, ttl, timeout=timeout, wait=wait, lease=lends, on_lost=told, queue=queue)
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
                attached to a lease of the caller. It keeps trying in the background.
            LeaseLost: the lease was lost, so the caller does not hold the lock.
            RuntimeError: this thread or task holds the lock already.
        """
        return self._acquire(blocking, timeout, None)

    def _acquire(self, blocking: bool | None, timeout: float | None, block: Block | None) -> bool:
        caller = threading.current_thread()
        if self._inner.is_in_hands_of(caller):
            raise RuntimeError(f"the lock {self.name!r} is held already: release it first")

        async def acquire(left_s: float | None) -> bool:
            is_held = await self._inner.acquire_for(caller, blocking, left_s or timeout)
            if block is not None:
                self._inner.enter_block(caller, has_turn=True, block=block)
            return is_held

        return self._stand(acquire, self._inner.wait_s(blocking, timeout))

    @described_by(AsyncLock.release)
    def release(self, *, timeout: float | None = None) -> None:
        self._runner.finish(lambda _: self._inner.release(timeout=timeout), self._inner.seconds(timeout))

    def __enter__(self) -> Self:
        self._acquire(None, None, self._guarded_block())
        return self
