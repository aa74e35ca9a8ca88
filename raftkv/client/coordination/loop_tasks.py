"""How leases, locks and elections send requests and run tasks on the client's event loop.

The tasks restart when the client changes to another event loop, and cleanup continues if its caller is cancelled. The
`Engine` sends the requests of one event loop (`transport/engine.py`). Its provider is `AsyncEngineProvider` for the
asyncio client, and `threads.runner.Runner` for the blocking one.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, Protocol, TypeVar
from weakref import WeakValueDictionary

from raftkv.client.coordination.local_mutex import running_task
from raftkv.client.operation import Operation
from raftkv.client.transport.engine import Engine, closed_error
from raftkv.errors import Cancelled, DeadlineExceeded, Outcome, RequestError, Unavailable

log = logging.getLogger("raftkv.client")

T = TypeVar("T")

ATTEMPT_MIN_S: Final = 1.0
ATTEMPT_MAX_S: Final = 5.0
"""One attempt of a repeatable call gets half of the remaining time, within these bounds. The next attempt goes to
another endpoint if possible.
"""
PAUSE_S: Final = 0.05
"""Pause before a failed call is sent again."""
CLEANUP_S: Final = 0.5
"""Maximum time for which a cancelled caller waits for cleanup, such as a release. The cleanup then continues in the
background.
"""


class LoopTask(Protocol):
    """A background task of a client. `start_on` starts it on each new event loop of an asyncio client.

    `on_client_close` can return a last request to send. A forked child calls `after_fork_in_child`, and runs the task
    too if that returns True.
    """

    def start_on(self, engine: Engine) -> None: ...
    def on_client_close(self) -> Operation[None] | None: ...
    def after_fork_in_child(self) -> bool | None: ...


class EngineProvider(Protocol):
    """Provides the client's current `Engine`, which is replaced in a forked child or on another event loop.

    `add` and `discard` register the background tasks that use it, its *users*.
    """

    namespace: bytes
    """The prefix of the client's keys; empty without a namespace."""

    def current_engine(self) -> Engine: ...
    def add(self, user: LoopTask) -> None: ...
    def discard(self, user: LoopTask) -> None: ...


class Dispatchers(WeakValueDictionary[bytes, Any]):
    """The objects that take jobs for one client, by the name of their queue."""

    is_closed = False

    async def close(self) -> None:
        """Take no more jobs, and return those that the program has not received. The leases must still exist, or other
        workers would count the attempts of these jobs as failed.
        """
        self.is_closed = True
        with suppress(Cancelled):  # The engine is already closed.
            await asyncio.gather(*(one.close() for one in list(self.values())))


class AsyncEngineProvider:
    """The engine and the background tasks of an `AsyncClient`."""

    def __init__(self, current_engine: Callable[[], Engine], namespace: bytes = b"") -> None:
        self.current_engine = current_engine
        self.namespace = namespace
        self.dispatchers: Final = Dispatchers()
        self.loop: asyncio.AbstractEventLoop | None = None
        self._users: set[LoopTask] = set()

    def add(self, user: LoopTask) -> None:
        """Run a task on the client's event loop, and again on each later one."""
        self._users.add(user)
        user.start_on(self.current_engine())

    def discard(self, user: LoopTask) -> None:
        """Remove a task, so that the client does not restart the task on another event loop."""
        self._users.discard(user)

    def go_on(self, engine: Engine) -> None:
        """Restart all tasks on the event loop that the client uses now."""
        self.loop = asyncio.get_running_loop()
        for user in list(self._users):
            user.start_on(engine)

    def close(self) -> list[Operation[None]]:
        """End all tasks. Returns their last requests for `Engine.close`, for example to revoke leases."""
        return [last for user in list(self._users) if (last := user.on_client_close()) is not None]


class Cleanup:
    """A `LoopTask` that runs a coroutine until it has ended once, if necessary on several event loops."""

    def __init__(self, engine_provider: EngineProvider, work: Callable[[], Coroutine[Any, Any, object]]) -> None:
        self._engine_provider = engine_provider
        self._work = work

    def start_on(self, engine: Engine) -> None:
        engine.spawn(self._run(engine))

    async def _run(self, engine: Engine) -> None:
        with suppress(RequestError):  # The caller has received the error of the first attempt.
            await self._work()
        if not engine.is_closed:
            self._engine_provider.discard(self)

    def on_client_close(self) -> None: ...
    def after_fork_in_child(self) -> None: ...


async def end_block(engine_provider: EngineProvider, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run the end of an `async with` block; compare `Runner.finish`.

    The garbage collector closes an abandoned coroutine on any thread, and outside any task. `work` then runs in the
    background.
    """

    def begin() -> None:
        with suppress(Cancelled):  # The client is closed.
            engine_provider.current_engine().spawn(work())

    task, loop = running_task(), engine_provider.loop if isinstance(engine_provider, AsyncEngineProvider) else None
    if task is not None and (loop is None or loop.is_closed() or loop is task.get_loop()):
        await work()
    elif loop is not None:
        with suppress(RuntimeError):  # The event loop is closed.
            loop.call_soon_threadsafe(begin)


async def perform_with_retries(
    engine_provider: EngineProvider, make: Callable[[], Operation[T]], timeout: float, *, logger: logging.Logger = log
) -> T:
    """Send a repeatable operation, if necessary several times, for up to `timeout` seconds. If that is infinite, the
    first failure is a warning of `logger`.

    Raises:
        RequestError: the request was rejected, or no server answered in time.
    """
    end = time.monotonic() + timeout
    is_told = False
    doubt = ""  # The error text of the last attempt that might have been applied.
    while True:
        left = end - time.monotonic()
        try:
            return await engine_provider.current_engine().perform(make(), attempt_s(left))
        except (Unavailable, DeadlineExceeded) as error:
            if error.outcome is Outcome.UNKNOWN:
                doubt = error.message
            if end - time.monotonic() <= PAUSE_S:
                if doubt:
                    error.outcome = Outcome.UNKNOWN
                if isinstance(error, DeadlineExceeded):
                    why = (doubt or error.message).removeprefix("the deadline passed: ")
                    raise type(error)(f"the deadline passed: {why}", outcome=error.outcome) from None
                raise
            if math.isinf(timeout) and not is_told:
                logger.warning("a call waits for a server: %s", error)
                is_told = True
            await asyncio.sleep(PAUSE_S)


def attempt_s(left_s: float) -> float:
    """Return the time limit of the next attempt, given the seconds that remain for all attempts."""
    return max(0.001, min(left_s, max(ATTEMPT_MIN_S, left_s / 2), ATTEMPT_MAX_S))


async def run_to_completion(
    engine_provider: EngineProvider, work: Callable[[], Coroutine[Any, Any, T]], *, wait_max_s: float = math.inf
) -> T | None:
    """Run a cleanup coroutine to its end, even if the caller is cancelled, and return its result.

    Args:
        engine_provider: runs the coroutine on the client's event loop.
        work: function that creates the coroutine.
        wait_max_s: maximum seconds to wait, before the function returns None and the cleanup continues in the
            background.

    Raises:
        RequestError: the coroutine has raised this error.
        Cancelled: the client was closed during the call.
    """
    result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    # Mark the exception as retrieved, so that asyncio does not log it.
    result.add_done_callback(lambda _: result.cancelled() or result.exception())

    async def run() -> None:
        try:
            result.set_result(await work())
        except RequestError as error:
            result.set_exception(error)
        finally:
            result.cancel()

    engine_provider.current_engine().spawn(run())
    await wait_despite_cancellation(result, wait_max_s)
    if result.cancelled():
        raise closed_error()
    return result.result() if result.done() else None


async def wait_despite_cancellation(task: asyncio.Future[Any], wait_max_s: float = math.inf) -> None:
    """Wait for a task without cancelling it, at most `wait_max_s` seconds.

    A cancelled caller still waits up to `CLEANUP_S`, so that its locks are released before the program exits. Further
    cancellations do not end the wait, because anyio repeats them at every `await` in a cancelled scope.
    """
    loop = asyncio.get_running_loop()
    end = loop.time() + wait_max_s
    cancelled: asyncio.CancelledError | None = None
    while not task.done() and (left_s := end - loop.time()) > 0:
        try:
            await asyncio.wait((task,), timeout=None if left_s == math.inf else left_s)
        except asyncio.CancelledError as error:
            if cancelled is None:
                cancelled, end = error, min(end, loop.time() + CLEANUP_S)
    if cancelled is not None:
        try:
            raise cancelled
        finally:
            cancelled = None  # Break the reference cycle between the exception and this stack frame.
