"""Lets the threads or tasks of this process use a shared lock or election one at a time, in order of arrival.

In the store, a lock is a key that belongs to a lease, not to a thread. Locks with the same name and lease share this
key, so their callers wait for each other first, and only one at a time requests the lock from the store.
"""

from __future__ import annotations

import asyncio
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

POLL_INTERVAL_S: Final = 0.5
"""Interval at which waiting callers check whether the holder's thread has ended. There is no notification for that."""

CONTENDED_S: Final = 1.0
"""Time after a conflict during which transactions that use the same key run one after the other."""
CONTENDED_MAX: Final = 1000
"""Maximum number of keys for which the client stores the time of the last conflict between transactions."""

Caller = threading.Thread | asyncio.Task[Any]
"""The caller of a client's method: a thread with the blocking client, or a task with asyncio."""


def this_task() -> Caller:
    """Return the running task."""
    task = asyncio.current_task()
    assert task is not None, "only a task can hold a mutex"
    return task


def running_task() -> asyncio.Task[Any] | None:
    """Like `this_task`, for code that the garbage collector can run outside any task."""
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None


class MutexUser(Protocol):
    """A lock or an election, which can tell whether `caller` has acquired it and not released it yet."""

    def is_acquired_by(self, caller: Caller) -> bool: ...


class LocalMutex:
    """Lets one thread or task at a time use a shared object, such as a lock. Use it only on the client's event loop.

    Attributes:
        number: counts the acquisitions. The first one has the number 1.
        left_behind: the `KeyQueue.enter` call of an earlier holder, if the key that it created was not deleted yet. That
            key stays while its lease is renewed, and could be mistaken for the key of the next holder.
        is_shared: whether the last caller that has asked for the mutex wants a shared lock.
        contender: returns the lock or election of the last holder; None if it does not exist any more.
    """

    def __init__(self) -> None:
        self.number = 0
        self.is_shared = False
        self.left_behind: asyncio.Future[Any] | None = None
        self.contender: Callable[[], MutexUser | None] = lambda: None
        # The reference to the task is weak, because a finished task would otherwise stay in memory together with its
        # result.
        self._holder: weakref.ref[Caller] | None = None
        self._is_over: Callable[[], bool] = lambda: False
        self._waiting: deque[tuple[Caller, asyncio.Future[None]]] = deque()

    @property
    def holder(self) -> Caller | None:
        """The thread or task that holds the mutex; None if there is none, or it does not exist any more."""
        return None if self._holder is None else self._holder()

    @property
    def is_free(self) -> bool:
        """A holder that ends without a release keeps the mutex until its lock is lost."""
        return self._holder is None or (self._is_over() and not _is_alive(self.holder))

    async def take(self, caller: Caller, is_over: Callable[[], bool]) -> int:
        """Acquire the mutex for `caller`, after waiting for other callers if necessary. Returns the number for
        `give_back`.

        `is_over` returns whether the lock or election of this holder is lost.
        """
        while self._waiting and self._waiting[0][1].get_loop().is_closed():  # It waits in the parent process.
            self._waiting.popleft()
        if self.holder is not caller and not (self.is_free and not self._waiting):
            await self._wait(caller)
        return self.begin(caller, is_over)

    def begin(self, caller: Caller, is_over: Callable[[], bool]) -> int:
        """Like `take`, if no other caller can hold the mutex."""
        self._holder, self._is_over = weakref.ref(caller), is_over
        self.number += 1
        return self.number

    def give_back(self, number: int) -> None:
        """Release the mutex to the next caller. Does nothing for an earlier `number`."""
        if number == self.number and self._holder is not None:
            self._pass_on()

    async def _wait(self, caller: Caller) -> None:
        given: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiting = (caller, given)
        self._waiting.append(waiting)
        try:
            while not given.done():
                await asyncio.wait((given,), timeout=POLL_INTERVAL_S)
                if not given.done() and self.is_free:
                    self._pass_on()
        except BaseException:
            if given.done():
                self._pass_on()
            raise
        finally:
            if waiting in self._waiting:
                self._waiting.remove(waiting)

    def _pass_on(self) -> None:
        self._holder = None
        while self._waiting:
            caller, given = self._waiting.popleft()
            if not given.done():
                self._holder = weakref.ref(caller)
                self._is_over = given.get_loop().is_closed
                given.set_result(None)
                return


def _is_alive(caller: Caller | None) -> bool:
    if caller is None:
        return False
    return caller.is_alive() if isinstance(caller, threading.Thread) else not caller.done()


class _TransactionMutex(LocalMutex):
    """Ends with its transaction, even if a signal has kept the caller from giving it back."""

    @property
    def is_free(self) -> bool:
        return self._is_over() or not _is_alive(self.holder)


class Contention:
    """Keys on which this client's transactions have recently conflicted. Transactions on these keys take turns."""

    def __init__(self) -> None:
        self.mutex = _TransactionMutex()
        self._conflicts: dict[bytes, float] = {}

    def note(self, keys: list[bytes]) -> None:
        """Record a conflict."""
        if len(self._conflicts) > CONTENDED_MAX:
            self._conflicts.clear()
        self._conflicts.update(dict.fromkeys(keys, time.monotonic()))

    def is_expected(self, key: bytes) -> bool:
        """Return whether there was a conflict on this key recently."""
        return time.monotonic() - self._conflicts.get(key, -CONTENDED_S) < CONTENDED_S
