"""How a thread waits for the client's event loop, although a signal can interrupt it, and the loop can be blocked."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError
from typing import Any, Final, Generic, TypeVar

from raftkv.client.operation import SIGNAL_CHECK_INTERVAL_S, ThreadWaiter
from raftkv.client.threads.client_loop import ClientLoop
from raftkv.client.transport.engine import Engine
from raftkv.errors import Cancelled, DeadlineExceeded, Outcome

T = TypeVar("T")

BLOCKED_WAITS: Final = 2
"""Waits of `SIGNAL_CHECK_INTERVAL_S` after which a silent event loop counts as blocked. A pause of the whole process ends only one."""


class LoopBlocked(DeadlineExceeded):
    """The event loop did not end a call at its deadline, because code of the program blocks its thread."""


def result_of(waiter: ThreadWaiter, loop: asyncio.AbstractEventLoop | None, deadline: float) -> Any:
    """Sleep until the event loop has set a result. After the deadline, wait only while the loop responds."""
    unanswered: list[None] = []
    while not waiter.sleep(SIGNAL_CHECK_INTERVAL_S):
        if loop is not None and loop.is_closed() and not waiter.done():
            raise Cancelled("the call began before a fork, and belongs to the parent process", outcome=Outcome.UNKNOWN)
        if len(unanswered) >= BLOCKED_WAITS:
            message = "the deadline passed: the client's thread is blocked, for example by a finalizer or a codec"
            raise LoopBlocked(message, outcome=Outcome.UNKNOWN)
        if time.monotonic() >= deadline:
            unanswered.append(None)
            with contextlib.suppress(RuntimeError):  # The event loop has ended, and has set the result.
                if loop is not None:
                    loop.call_soon_threadsafe(unanswered.clear)
    return waiter.result()


def countdown(timeout: float | None) -> Callable[[], float | None]:
    """Return a function that gives the time limit of each step of a call, from its first step on."""
    began: list[float] = []

    def left_s() -> float | None:
        if began and timeout:
            return max(0.001, began[0] + timeout - time.monotonic())
        began.append(time.monotonic())
        return timeout

    return left_s


class LoopCall(Generic[T]):
    """Runs a coroutine on the event loop (`begin`) for a thread that waits for it (`waiter`, `give_up`).

    A signal handler can raise an exception at any step of the main thread. This can leave a `threading.Condition`
    locked, and the event loop would then hang when it reports the result. Both `concurrent.futures.Future` and
    `threading.Event` contain such a condition. This class therefore uses only a plain lock, which is acquired in a
    single step of C code, and changes shared data only by single assignments.
    """

    def __init__(self, work: Callable[[Engine], Coroutine[Any, Any, T]]) -> None:
        """`work` is called on the event loop to create the coroutine. If the waiting thread created it and was then
        interrupted, the coroutine would never be awaited.
        """
        self._work = work
        self.waiter = ThreadWaiter()
        self._task: asyncio.Task[T] | None = None
        self._is_given_up = False

    def begin(self, engine: Engine) -> None:
        """Start the coroutine, and cancel it at once if the thread has given up. Call this on the event loop."""
        self._task = asyncio.get_running_loop().create_task(self._run(engine))
        self._task.add_done_callback(self._tell)
        if self._is_given_up:  # The waiting thread gave up before this task was created.
            self._task.cancel()

    async def _run(self, engine: Engine) -> T:
        return await self._work(engine)

    def give_up(self) -> None:
        """Cancel the coroutine, because the thread no longer waits for it."""
        self._is_given_up = True
        task = self._task
        if task is not None:
            with contextlib.suppress(RuntimeError):  # If the event loop is closed, the task has already ended.
                task.get_loop().call_soon_threadsafe(task.cancel)

    def _tell(self, task: asyncio.Task[T]) -> None:
        # Delete the reference to the task here, on the event loop's thread. On the main thread, a signal handler could
        # raise an exception while Python frees the task, and Python would ignore this exception.
        self._task = None
        del self._work  # It must not keep the objects of the program alive after the call has returned.
        if task.cancelled():
            self.waiter.set_exception(CancelledError())
        elif (error := task.exception()) is not None:
            self.waiter.set_exception(error)
        else:
            self.waiter.set_result(task.result())


class LoopStart:
    """An event loop that is starting on a thread. If the thread that waits for this start is interrupted, it calls
    `give_up`. The event loop then ends immediately after its start.

    Attributes:
        is_there: a plain lock that is held until the event loop runs; see `LoopCall`.
        loop, engine, stop: the event loop, its engine, and the `asyncio.Event` that ends the event loop.
        error: why the event loop could not start.
        is_given_up: whether the waiting thread was interrupted, so that the event loop is not needed any more.
    """

    def __init__(self) -> None:
        self.is_there = threading.Lock()
        self.is_there.acquire()
        self.loop: ClientLoop | None = None
        self.engine: Engine | None = None
        self.stop: asyncio.Event | None = None
        self.error: Exception | None = None
        self.is_given_up = False

    def tell(self, loop: ClientLoop, engine: Engine, stop: asyncio.Event) -> None:
        """Tell the waiting thread that the event loop has started. Call this method on the event loop."""
        self.engine, self.stop = engine, stop
        self.loop = loop
        if self.is_given_up:  # The waiting thread gave up before the event loop had started.
            stop.set()
        self.is_there.release()

    def fail(self, error: Exception) -> None:
        """Tell the waiting thread that the event loop cannot start."""
        self.error = error
        self.is_there.release()

    def give_up(self) -> None:
        """End the event loop as soon as it has started."""
        self.is_given_up = True
        if self.loop is not None and self.stop is not None:
            with contextlib.suppress(RuntimeError):  # The event loop might already have ended.
                self.loop.call_soon_threadsafe(self.stop.set)
