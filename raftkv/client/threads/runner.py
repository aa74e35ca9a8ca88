"""Runs an event loop on a thread for a blocking client, from its first use until it is closed.

Threads do not survive a fork, and two processes cannot share a connection. Before a fork, every blocking client
therefore finishes its requests (for at most a second), closes its connections, and ends its thread. Parent and child
both start a new thread when the client is next used.

uWSGI forks without calling Python's hooks. The child then notices its new process ID at its first use of the client.
"""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures.thread  # noqa: F401 - see `park_during_forks` below
import contextlib
import logging
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import CancelledError
from typing import Any, Final, Generic, TypeVar

from raftkv.client.coordination.loop_tasks import LoopTask
from raftkv.client.limits import Limits
from raftkv.client.operation import Operation, ThreadWaiter
from raftkv.client.threads.check_monkeypatching import check_threads
from raftkv.client.threads.direct_line import DirectLine
from raftkv.client.threads.forks import UWSGI_ADVICE, forks_without_hooks, park_during_forks
from raftkv.client.transport.access import Access
from raftkv.client.transport.batch_stream import Answer
from raftkv.client.transport.engine import Engine, closed_error, unanswered_error
from raftkv.client.transport.operation_queue import InFlightCall
from raftkv.errors import Cancelled, Outcome

T = TypeVar("T")

PARK_S: Final = 1.0
"""Maximum time for which a fork waits for calls in flight. The outcome of slower calls is unknown."""
DEFER_S: Final = 0.25
"""Delay of a deferred task. The shortest lease needs its first renewal after a third of a second."""
_FORKED: Final = "grpcio channels do not survive a fork; create new channels and a new client in the child process"


class LoopCall(Generic[T]):
    """Runs a coroutine on the event loop (`begin`) for a thread that waits for it (`wait`, `give_up`).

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
        self._waiter = ThreadWaiter()
        self._task: asyncio.Task[T] | None = None
        self._is_given_up = False

    def begin(self, engine: Engine) -> None:
        """Start the coroutine, and cancel it at once if the thread has given up. Call this on the event loop."""
        self._task = asyncio.get_running_loop().create_task(self._work(engine))
        self._task.add_done_callback(self._tell)
        if self._is_given_up:  # The waiting thread gave up before this task was created.
            self._task.cancel()

    def wait(self) -> T:
        """Sleep until the coroutine has ended. Return the coroutine's result, or raise its exception.

        Raises:
            CancelledError: the event loop has ended, which has cancelled the coroutine.
        """
        result: T = self._waiter.wait()
        return result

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
        if task.cancelled():
            self._waiter.set_exception(CancelledError())
        elif (error := task.exception()) is not None:
            self._waiter.set_exception(error)
        else:
            self._waiter.set_result(task.result())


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
        self.loop: asyncio.AbstractEventLoop | None = None
        self.engine: Engine | None = None
        self.stop: asyncio.Event | None = None
        self.error: OSError | None = None
        self.is_given_up = False

    def tell(self, engine: Engine, stop: asyncio.Event) -> None:
        """Tell the waiting thread that the event loop has started. Call this method on the event loop."""
        self.engine, self.stop = engine, stop
        self.loop = asyncio.get_running_loop()
        if self.is_given_up:  # The waiting thread gave up before the event loop had started.
            stop.set()
        self.is_there.release()

    def fail(self, error: OSError) -> None:
        """Tell the waiting thread that the event loop cannot start."""
        self.error = error
        self.is_there.release()

    def give_up(self) -> None:
        """End the event loop as soon as it has started."""
        self.is_given_up = True
        if self.loop is not None and self.stop is not None:
            with contextlib.suppress(RuntimeError):  # The event loop might already have ended.
                self.loop.call_soon_threadsafe(self.stop.set)


class Runner:
    """Runs an `Engine` on one thread, through which any number of other threads can send requests.

    A calling thread appends its operation to a queue, and wakes the event loop unless it was already notified. The
    length of the queue is limited, because each thread has only a limited number of operations in flight.
    """

    def __init__(self, access: Access, limits: Limits) -> None:
        self._access = access
        self._created_in = os.getpid()
        self._limits = limits
        self._line = DirectLine(access)
        self._process = self._created_in
        self._locks = {self._process: threading.RLock()}
        """Each process has its own lock, because a fork can copy one that another thread holds."""
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._engine: Engine | None = None
        self._stop: asyncio.Event | None = None
        self._drain_s = 0.0
        self._inbox: deque[Operation[Any]] = deque()
        self._told = False
        self._closed = False
        self._cannot_begin = False  # Whether the last attempt to start an event loop has failed.
        self._users: set[LoopTask] = set()
        """Tasks that restart on the new event loop after a fork, such as the renewals of leases."""
        self._deferred: dict[LoopTask, float] = {}
        """The tasks among them that have not started yet, with the times at which they are due."""
        self._looks_on: Engine | None = None
        """The engine on whose event loop a call of `_start_due` is scheduled."""
        _runners.add(self)

    @property
    def _lock(self) -> threading.RLock:
        """Protects the attributes, and is held during a fork. Reentrant, because garbage collection on the same thread
        can close another client.
        """
        self.notice_fork()
        return self._locks[self._process]

    def notice_fork(self) -> None:
        """Start again if this process was forked without Python's hooks."""
        if os.getpid() != self._process:
            self.resume_in_child()

    def perform(self, operation: Operation[T], timeout: float) -> T:
        """Send an operation, and sleep until its result arrives; see `Engine.perform`."""
        operation.deadline = time.monotonic() + timeout
        self.notice_fork()
        engine = self._engine
        connection = None if engine is None or self._inbox or self._loop is None else engine.idle_connection
        response = None if connection is None else self._line.perform(operation, connection, self._hand_over)
        if response is None:
            response = self._answer(operation, *self._submit(operation))
        return operation.convert(response)

    def _hand_over(self, call: InFlightCall, answer: Answer | None) -> Any:
        (operation,) = call.operations
        assert isinstance(operation.waiter, ThreadWaiter), "a thread has made the call"
        with self._lock:
            try:
                loop, engine = self._running(), self.usable()
            except Cancelled:
                raise unanswered_error(operation) from None
            loop.call_soon_threadsafe(engine.take_over, call, answer)
        return self._answer(operation, operation.waiter, engine)

    def begin(self, operation: Operation[T], timeout: float) -> Callable[[], T]:
        """Send an operation. Returns a function that blocks the calling thread until the operation's result arrives."""
        operation.deadline = time.monotonic() + timeout
        waiter, engine = self._submit(operation)
        return lambda: operation.convert(self._answer(operation, waiter, engine))

    def _answer(self, operation: Operation[Any], waiter: ThreadWaiter, engine: Engine | None) -> Any:
        """Sleep until the result arrives. If a fork stopped the operation before it had an effect, send it again."""
        while True:
            try:
                return waiter.wait()
            except Cancelled as error:
                if error.outcome is not Outcome.NOT_APPLIED or not self.goes_on_after([engine]):
                    raise
            operation.session = None  # The operation gets a new sequence number in the next session.
            waiter, engine = self._submit(operation)

    def _submit(self, operation: Operation[Any]) -> tuple[ThreadWaiter, Engine | None]:
        """Pass an operation to the event loop. Returns its waiter, and the engine that sends it."""
        waiter = operation.waiter = ThreadWaiter()
        with self._lock:
            loop = self._running()
            try:
                self._inbox.append(operation)
                if not self._told:
                    self._told = True
                    loop.call_soon_threadsafe(self._submit_all)
            except BaseException:  # Signal handlers can raise any exception.
                self._told = False  # The event loop might not have been notified.
                with contextlib.suppress(ValueError):  # The event loop might already have removed the operation.
                    self._inbox.remove(operation)
                raise
            return waiter, self._engine

    def run(self, work: Callable[[Engine], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine on the event loop, and sleep until it has ended."""
        call = LoopCall(work)
        try:
            with self._lock:
                self._running().call_soon_threadsafe(call.begin, self.usable())
            return call.wait()
        except CancelledError:  # The client was closed while the coroutine was not waiting for a response.
            raise Cancelled("the client was closed before this was done", outcome=Outcome.NOT_APPLIED) from None
        except BaseException:
            call.give_up()  # The waiting thread was interrupted, so no thread needs the result.
            raise

    def run_if_open(self, work: Callable[[Engine], Coroutine[Any, Any, None]]) -> None:
        """Do the same as `run` if the client has an event loop; otherwise do nothing."""
        with self._lock:
            if self._thread is None or self._loop is None or self._engine is None:
                return
            call = LoopCall(work)
            self._loop.call_soon_threadsafe(call.begin, self._engine)
        with contextlib.suppress(CancelledError):  # The event loop might end before the coroutine does.
            call.wait()

    def run_anew(self, work: Callable[[Engine], Coroutine[Any, Any, T]], *, is_repeatable: bool = True) -> T:
        """Like `run`, but run the coroutine again on the new event loop if a fork has interrupted it.

        With `is_repeatable=False`, this happens only if it had no effect.
        """
        while True:
            began_on: list[Engine] = []

            async def begin(engine: Engine, began_on: list[Engine] = began_on) -> T:
                began_on.append(engine)
                return await work(engine)

            try:
                return self.run(begin)
            except Cancelled as error:
                may_repeat = is_repeatable or error.outcome is Outcome.NOT_APPLIED
                if not (may_repeat and self.goes_on_after(began_on)):
                    raise

    def goes_on_after(self, began_on: Sequence[Engine | None]) -> bool:
        """Whether a new engine can repeat a call that a fork has interrupted. Waits for the end of the fork."""
        with self._lock:  # During a fork, callers wake up before the new engine exists.
            return not (self._closed or self._cannot_begin) and self._engine not in began_on

    def usable(self) -> Engine:
        """Return the current engine. Call this method on the event loop."""
        if self._engine is None:
            raise closed_error()
        return self._engine

    def add(self, user: LoopTask) -> None:
        """Run a task now, and again after every fork of this process. Call this method on the event loop."""
        if not self._users and forks_without_hooks():
            logging.getLogger("raftkv.client").warning("a lease, lock, mirror or job %s", UWSGI_ADVICE)
        self._users.add(user)
        is_parked = self.usable().is_closed and not self._closed
        if not is_parked:  # Otherwise, the engine after the fork starts the task.
            user.use(self.usable())

    def defer(self, user: LoopTask) -> None:
        """Like `add`, but on any thread, and the task starts after `DEFER_S`. Successive calls share one timer."""
        with self._lock:
            loop, engine = self._running(), self.usable()
            self._users.add(user)
            self._deferred[user] = time.monotonic() + DEFER_S
            if self._looks_on is not engine:
                loop.call_soon_threadsafe(self._look_soon, engine)

    def _look_soon(self, engine: Engine, delay_s: float = 0.0) -> None:
        if self._looks_on is not engine:
            self._looks_on = engine
            asyncio.get_running_loop().call_later(delay_s, self._start_due, engine)

    def _start_due(self, engine: Engine) -> None:
        self._looks_on = None  # First, so that a task that is deferred meanwhile wakes the loop again.
        if engine.is_closed:
            return
        for user, due_at in self._deferred.copy().items():
            if (left_s := due_at - time.monotonic()) > 0:
                self._look_soon(engine, left_s)
                return
            if self._deferred.pop(user, None) is not None:
                user.use(engine)

    def discard(self, user: LoopTask) -> None:
        """Remove a task, so that it does not restart after a fork."""
        self._users.discard(user)
        self._deferred.pop(user, None)

    @property
    def has_compound_commands(self) -> bool:
        engine = self._engine
        return engine is not None and engine.has_compound_commands

    @property
    def is_closed(self) -> bool:
        return self._closed

    def close(self) -> None:
        """Stop the thread. This method can be called several times."""
        with self._lock:
            self._closed = True
            self._end()
        self._end_users()  # If the client had a thread, the tasks ended with this thread.

    def forget(self) -> None:
        """Close a garbage-collected client. This must not block on the lock, whose holder might be waiting for the
        current thread.
        """
        self._closed = True
        if self._lock.acquire(blocking=False):
            try:
                self.close()
            finally:
                self._lock.release()
        else:
            threading.Thread(target=self.close, name="raftkv-forgotten", daemon=True).start()

    def park(self) -> None:
        """Prepare for a fork. Finish the calls, end the thread, and block further calls until `resume` is called."""
        self._lock.acquire()
        self._drain_s = PARK_S
        self._end()

    def resume(self) -> None:
        """In the parent process after a fork, allow calls again, and restart the tasks of this client."""
        self._drain_s = 0.0
        try:
            if self._users and not self._closed:
                with contextlib.suppress(Cancelled):  # Garbage collection might have closed the client.
                    self._running()
        finally:
            self._lock.release()

    def resume_in_child(self) -> None:
        """Resume in the child process, without the parent's thread, connections, session and leases."""
        process = os.getpid()
        with self._locks.setdefault(process, threading.RLock()):
            if self._process == process:  # Another thread has noticed the fork first.
                return
            if self._engine is not None:
                _of_parent.append((self._loop, self._engine))
            self._thread = self._loop = self._engine = self._stop = None
            self._line.abort()
            self._line = DirectLine(self._access)
            self._inbox, self._told, self._drain_s = deque(), False, 0.0
            self._deferred = {}
            self._users = {user for user in self._users if user.leave_to_parent()}
            self._process, self._locks = process, {process: self._locks[process]}
            if self._users and not self._closed:
                with contextlib.suppress(Cancelled):  # Garbage collection might have closed the client.
                    self._running()

    def _running(self) -> asyncio.AbstractEventLoop:
        if self._closed:
            raise closed_error()
        if self._thread is None:
            if self._access.channels is not None and os.getpid() != self._created_in:
                self._cannot_begin = True
                raise Cancelled(_FORKED, outcome=Outcome.NOT_APPLIED)
            check_threads()  # gevent or eventlet might have replaced Python's threads by now.
            beginning = LoopStart()
            self._cannot_begin = False
            thread = threading.Thread(target=self._main, args=(beginning,), name="raftkv-client", daemon=True)
            try:
                thread.start()
                beginning.is_there.acquire()
                if beginning.error is not None:
                    raise beginning.error
                self._loop, self._engine, self._stop = beginning.loop, beginning.engine, beginning.stop
                if self._loop is not None:
                    self._loop.call_soon_threadsafe(self._restart_users)
                self._thread = thread
            except BaseException as error:  # Signal handlers can raise any exception.
                self._thread = None
                beginning.give_up()
                if isinstance(error, RuntimeError) or error is beginning.error:
                    # The error text is usually "can't create new thread at interpreter shutdown" or "Too many open
                    # files".
                    self._cannot_begin = True
                    raise Cancelled(f"the client cannot start: {error}", outcome=Outcome.NOT_APPLIED) from error
                raise
            if self.is_closed:  # Python's garbage collection has closed the client meanwhile.
                self._end()
                raise closed_error()
        assert self._loop is not None, "the thread has started without a loop"
        return self._loop

    def _end(self) -> None:
        thread, loop, stop = self._thread, self._loop, self._stop
        if thread is None or loop is None or stop is None:
            return
        # Clear these attributes before waiting for the thread, because this method might be called again during the
        # wait.
        self._thread = self._loop = self._stop = None
        loop.call_soon_threadsafe(stop.set)
        if thread is not threading.current_thread():  # Garbage collection can close a client on its own thread.
            thread.join()
            self._engine = None

    def _main(self, beginning: LoopStart) -> None:
        runner = asyncio.Runner()
        try:
            runner.get_loop()
        except OSError as error:
            beginning.fail(error)
            return
        with runner:
            runner.run(self._serve(beginning))

    async def _serve(self, beginning: LoopStart) -> None:
        stop = asyncio.Event()
        engine = Engine(self._access, self._limits)
        beginning.tell(engine, stop)
        await stop.wait()
        if not beginning.is_given_up:
            self._submit_all()
        if self._drain_s:
            await engine.drain(self._drain_s, lambda: self._line.is_busy)
        await engine.close(self._end_users() if self._closed else ())
        self._line.hang_up()

    def _restart_users(self) -> None:
        """Restart the tasks on a new event loop. They need `usable`, so `_engine` must be set."""
        for user in list(self._users):
            user.use(self.usable())

    def _end_users(self) -> list[Operation[None]]:
        """End the tasks of the closed client. Returns their last requests, for example to revoke leases."""
        return [last for user in list(self._users) if (last := user.end_with_client()) is not None]

    def _submit_all(self) -> None:
        """Submit the queued operations, on the event loop. `_told` is cleared first, so that an operation that arrives
        meanwhile wakes the loop again.
        """
        self._told = False
        engine, inbox = self._engine, self._inbox
        assert engine is not None, "operations came in without an engine"
        while inbox:
            engine.submit(inbox.popleft())


_of_parent: list[object] = []
"""Event loops that were running during a fork. Finalizing them would remove the parent's sockets from its epoll set."""
_runners: weakref.WeakSet[Runner] = weakref.WeakSet()
# Parking can still need a thread pool to look up host names, and `concurrent.futures.thread` locks all pools before a
# fork. That module is imported above, so that its hook runs after this one.
park_during_forks(lambda: list(_runners))


@atexit.register
def _close_all() -> None:
    for runner in list(_runners):
        runner.close()
