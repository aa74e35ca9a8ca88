"""Runs an event loop on a thread for a blocking client, from its first use until it is closed.

Threads do not survive a fork, and two processes cannot share a connection. Before a fork, every blocking client
therefore finishes its requests (for at most a second), closes its connections, and ends its thread. Parent and child
both start a new thread when the client is next used.

uWSGI forks without calling Python's hooks. The child then notices its new process ID at its first use of the client.

Finalizers and signal handlers can call the client on any thread, and in the middle of another call. Where waiting for
the event loop would never end, `finish` does not wait, and all other calls raise an error.
"""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures.thread  # noqa: F401 - see `park_during_forks` below
import contextlib
import logging
import math
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import CancelledError
from functools import partial, wraps
from typing import Any, Concatenate, Final, ParamSpec, TypeVar

from raftkv.client.coordination.loop_tasks import LoopTask
from raftkv.client.limits import Limits
from raftkv.client.operation import Operation, ThreadWaiter
from raftkv.client.threads.check_monkeypatching import check_threads
from raftkv.client.threads.direct_line import DirectLine
from raftkv.client.threads.forks import UWSGI_ADVICE, forks_without_hooks, park_during_forks
from raftkv.client.threads.loop_calls import LoopBlocked, LoopCall, LoopStart, result_of
from raftkv.client.threads.own_thread import ClientThread, is_client_thread
from raftkv.client.transport.access import Access
from raftkv.client.transport.batch_stream import Answer
from raftkv.client.transport.engine import Engine, closed_error, unanswered_error
from raftkv.client.transport.operation_queue import InFlightCall
from raftkv.errors import Cancelled, FailedPrecondition, Outcome

P = ParamSpec("P")
T = TypeVar("T")

PARK_S: Final = 1.0
"""Maximum time for which a fork waits for calls in flight. The outcome of slower calls is unknown."""
DEFER_S: Final = 0.25
"""Delay of a deferred task. The shortest lease needs its first renewal after a third of a second."""
_CANNOT_WAIT: Final = (
    "the client cannot be called on its own thread or while it stops, for example by a finalizer; use another thread"
)
_FORKED: Final = "grpcio channels do not survive a fork; create new channels and a new client in the child process"


def _locked(method: Callable[Concatenate[Runner, P], T]) -> Callable[Concatenate[Runner, P], T]:
    """Hold the runner's lock during a method. In Python 3.14, a signal handler's exception can leave `with lock` held."""

    def call(self: Runner, /, *args: P.args, **kwargs: P.kwargs) -> T:
        lock = self._lock
        taken: list[bool] = []
        try:
            taken.extend(map(lock.acquire, [True]))  # One step of C code takes the lock, and records this.
            return method(self, *args, **kwargs)
        finally:
            if taken:
                lock.release()

    return wraps(method)(call)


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
        self._endings: deque[LoopCall[object]] = deque()
        """Calls of `finish` for which no thread waits. After a fork, the next event loop begins them."""
        self._newest: threading.Thread | None = None
        """The client's thread, also while it starts or ends."""
        self._parked_by: int | None = None
        self._is_telling = False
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

    @property
    def can_wait(self) -> bool:
        """False on the thread of any client, and on one that is forking."""
        return not (is_client_thread() or self._would_deadlock())

    def _would_deadlock(self) -> bool:
        self.notice_fork()
        caller, thread = threading.get_ident(), self._newest
        return caller == self._parked_by or (thread is not None and caller == thread.ident)

    def _check_thread(self) -> None:
        if self._would_deadlock():
            raise FailedPrecondition(_CANNOT_WAIT)

    def perform(self, operation: Operation[T], timeout: float) -> T:
        """Send an operation, and sleep until its result arrives; see `Engine.perform`."""
        operation.deadline = time.monotonic() + timeout
        self._check_thread()
        engine = self._engine
        connection = None if engine is None or self._inbox or self._loop is None else engine.idle_connection
        response = None if connection is None else self._line.perform(operation, connection, self._hand_over)
        if response is None:
            response = self._answer(operation, *self._submit(operation))
        return operation.convert(response)

    @_locked
    def _hand_over(self, call: InFlightCall, answer: Answer | None) -> Callable[[], Any]:
        (operation,) = call.operations
        assert isinstance(operation.waiter, ThreadWaiter), "a thread has made the call"
        try:
            loop, engine = self._running(), self.usable()
        except Cancelled:
            raise unanswered_error(operation) from None
        loop.call_soon_threadsafe(engine.take_over, call, answer)
        return partial(self._answer, operation, operation.waiter, engine)

    def begin(self, operation: Operation[T], timeout: float) -> Callable[[], T]:
        """Send an operation. Returns a function that blocks the calling thread until the operation's result arrives."""
        operation.deadline = time.monotonic() + timeout
        self._check_thread()
        waiter, engine = self._submit(operation)
        return lambda: operation.convert(self._answer(operation, waiter, engine))

    def _answer(self, operation: Operation[Any], waiter: ThreadWaiter, engine: Engine | None) -> Any:
        """Sleep until the result arrives. If a fork stopped the operation before it had an effect, send it again."""
        while True:
            try:
                return result_of(waiter, self._loop, operation.deadline)
            except Cancelled as error:
                if error.outcome is not Outcome.NOT_APPLIED or not self.goes_on_after([engine]):
                    raise
            operation.session = None  # The operation gets a new sequence number in the next session.
            waiter, engine = self._submit(operation)

    @_locked
    def _submit(self, operation: Operation[Any]) -> tuple[ThreadWaiter, Engine | None]:
        """Pass an operation to the event loop. Returns its waiter, and the engine that sends it."""
        waiter = operation.waiter = ThreadWaiter()
        loop = self._running()
        try:
            self._inbox.append(operation)
            if not self._told or self._is_telling:  # A signal handler can make a call between these lines.
                self._is_telling = self._told = True
                loop.call_soon_threadsafe(self._submit_all)
                self._is_telling = False
        except BaseException:  # Signal handlers can raise any exception.
            self._told = False  # The event loop might not have been notified.
            with contextlib.suppress(ValueError):  # The event loop might already have removed the operation.
                self._inbox.remove(operation)
            raise
        return waiter, self._engine

    def run(self, work: Callable[[Engine], Coroutine[Any, Any, T]], timeout: float | None = None) -> T:
        """Run a coroutine on the event loop, and sleep until it has ended.

        The coroutine must keep its own time limit. `timeout` repeats this limit, in case the event loop is blocked.
        """
        self._check_thread()
        call = LoopCall(work)
        try:
            return self._call(call, timeout)
        except BaseException:
            call.give_up()  # If the waiting thread was interrupted, no thread needs the result.
            raise

    def _call(self, call: LoopCall[T], timeout: float | None) -> T:
        deadline = time.monotonic() + (timeout if isinstance(timeout, int | float) else math.inf)
        loop = self._start(call)
        try:
            result: T = result_of(call.waiter, loop, deadline)
        except CancelledError:  # The client was closed while the coroutine was not waiting for a response.
            raise Cancelled("the client was closed before this was done", outcome=Outcome.NOT_APPLIED) from None
        return result

    @_locked
    def _start(self, call: LoopCall[Any]) -> asyncio.AbstractEventLoop:
        loop = self._running()
        loop.call_soon_threadsafe(call.begin, self.usable())
        return loop

    def finish(self, work: Callable[[Engine], Coroutine[Any, Any, object]], timeout: float = 0.0) -> bool:
        """Like `run`, for a coroutine that closes or releases something. Every `with` block ends through this method.

        An interrupt does not cancel the coroutine, and the caller waits only if it `can_wait`. The coroutine begins
        once. Before it first waits, it must leave to a `LoopTask` whatever has to continue after a fork.

        Returns False if a fork has cut the coroutine short.
        """
        call = LoopCall(work)
        if not self.can_wait:
            self._endings.append(call)
            if (loop := self._loop) is not None:
                with contextlib.suppress(RuntimeError):  # The event loop has just ended.
                    loop.call_soon_threadsafe(self._begin_endings)
            return True
        try:
            self._call(call, timeout)
        except Cancelled:
            if not self.goes_on_after([call.engine]):
                raise
            return False
        return True

    def finish_quietly(self, work: Callable[[Engine], Coroutine[Any, Any, object]], timeout: float = 0.0) -> None:
        """Like `finish`, without an error if the client is closed or its event loop is blocked."""
        if not self._closed:
            with contextlib.suppress(Cancelled, LoopBlocked):
                self.finish(work, timeout)

    def run_if_open(self, work: Callable[[Engine], Coroutine[Any, Any, None]]) -> None:
        """Like `finish_quietly`, but do nothing if the client has neither an event loop nor tasks."""
        self.notice_fork()
        if self._newest is not None or self._users:
            self.finish_quietly(work)

    def _begin_endings(self) -> None:
        engine = self._engine
        while self._endings and engine is not None and not engine.is_closed:
            self._endings.popleft().begin(engine)

    def run_anew(
        self,
        work: Callable[[Engine], Coroutine[Any, Any, T]],
        timeout: float | None = None,
        *,
        is_repeatable: bool = True,
    ) -> T:
        """Like `run`, but run the coroutine again on the new event loop if a fork has interrupted it.

        With `is_repeatable=False`, this happens only if it had no effect.
        """
        while True:
            began_on: list[Engine] = []

            async def begin(engine: Engine, began_on: list[Engine] = began_on) -> T:
                began_on.append(engine)
                return await work(engine)

            try:
                return self.run(begin, timeout)
            except Cancelled as error:
                may_repeat = is_repeatable or error.outcome is Outcome.NOT_APPLIED
                if not (may_repeat and self.goes_on_after(began_on)):
                    raise

    @_locked
    def goes_on_after(self, began_on: Sequence[Engine | None]) -> bool:
        """Whether a new engine can repeat a call that a fork has interrupted. Waits for the end of the fork, because
        callers wake up before the new engine exists.
        """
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

    @_locked
    def defer(self, user: LoopTask) -> None:
        """Like `add`, but on any thread, and the task starts after `DEFER_S`. Successive calls share one timer."""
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
        if self.can_wait:
            self._close()
        else:
            self.forget()

    @_locked
    def _end_for_good(self) -> None:
        self._closed = True
        self._end()

    def _close(self) -> None:
        self._end_for_good()
        self._end_users()  # If the client had a thread, the tasks ended with this thread.

    def forget(self) -> None:
        """Close a garbage-collected client. This must not block on the lock, whose holder might be waiting for the
        current thread.
        """
        self._closed = True
        if self._lock.acquire(blocking=False):
            try:
                self._close()
            finally:
                self._lock.release()
        else:
            threading.Thread(target=self.close, name="raftkv-forgotten", daemon=True).start()

    def park(self) -> None:
        """Prepare for a fork. Finish the calls, end the thread, and block further calls until `resume` is called."""
        self._lock.acquire()
        self._drain_s, self._parked_by = PARK_S, threading.get_ident()
        self._end()

    def resume(self) -> None:
        """In the parent process after a fork, allow calls again, and restart the tasks of this client."""
        self._drain_s, self._parked_by = 0.0, None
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
            self._endings, self._newest, self._parked_by = deque(), None, None
            self._deferred = {}
            self._users = {user for user in list(self._users) if user.leave_to_parent()}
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
            thread = self._newest = ClientThread(
                target=self._main, args=(beginning,), name="raftkv-client", daemon=True
            )
            try:
                thread.start()
                beginning.is_there.acquire()
                if beginning.error is not None:
                    raise beginning.error
                if self._newest is not thread:  # A signal handler or finalizer has started the client meanwhile.
                    beginning.give_up()
                    return self._running()
                self._loop, self._engine, self._stop = beginning.loop, beginning.engine, beginning.stop
                if self._loop is not None:
                    self._loop.call_soon_threadsafe(self._restart_users)
                self._thread = thread
            except BaseException as error:  # Signal handlers can raise any exception.
                if self._newest is thread:
                    self._thread = self._newest = None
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
        if self._newest is threading.current_thread():  # A later thread can get the same identifier.
            self._newest = None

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
        self._begin_endings()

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
