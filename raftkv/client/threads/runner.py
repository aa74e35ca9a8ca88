"""Runs an event loop on a thread for a blocking client, from its first use until it is closed.

A fork pauses the event loop between two callbacks (`client_loop`). The parent then continues with its calls, connections
and session (`transport/session.py`). Only the child starts anew. A client with nothing in progress ends its loop
instead, until its next use.

uWSGI forks without calling Python's hooks. The child then notices its new process ID at its first use of the client.

Finalizers and signal handlers can call the client on any thread, and in the middle of another call. Where waiting for
the event loop would never end, `finish` does not wait, and all other calls raise an error.

The `Engine` sends the requests (`transport/engine.py`). The *direct line* lets a calling thread send a lone request
itself (`direct_line.py`). The runner's *users* are its background tasks (`LoopTask`).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError
from functools import partial, wraps
from typing import Any, Concatenate, Final, ParamSpec, TypeVar, cast

from raftkv.client.coordination.loop_tasks import Dispatchers, LoopTask
from raftkv.client.limits import Limits
from raftkv.client.operation import Operation, ThreadWaiter
from raftkv.client.threads.check_monkeypatching import check_threads
from raftkv.client.threads.client_loop import ClientLoop
from raftkv.client.threads.direct_line import DirectLine
from raftkv.client.threads.forks import UWSGI_ADVICE, forks_without_hooks, park_during_forks
from raftkv.client.threads.loop_calls import LoopBlocked, LoopCall, LoopStart, result_of
from raftkv.client.threads.own_thread import ClientThread, is_client_thread, is_thread_of
from raftkv.client.transport.access import Access
from raftkv.client.transport.batch_stream import Answer
from raftkv.client.transport.engine import Engine, closed_error, unanswered_error
from raftkv.client.transport.operation_queue import InFlightCall
from raftkv.durations import Duration, in_seconds
from raftkv.errors import Cancelled, FailedPrecondition, Outcome

P = ParamSpec("P")
T = TypeVar("T")

LINE_S: Final = 0.1
"""Time for which a fork waits for a call on the direct line, which might be inside OpenSSL. A slower call is asleep."""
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
        self.namespace = access.stored_key(b"")
        self._access = access
        self._created_in = os.getpid()
        self._limits = limits
        self._line = DirectLine(access)
        self._process = self._created_in
        self._locks = {self._process: threading.RLock()}
        """Each process has its own lock, because a fork can copy one that another thread holds."""
        self._owner = object()
        """Identifies the threads of this client in this process."""
        self._loop: ClientLoop | None = None
        self._engine: Engine | None = None
        self._stop: asyncio.Event | None = None
        self._inbox: deque[Operation[Any]] = deque()
        self._told = False
        """Whether the event loop was notified of the operations in `_inbox`."""
        self._closed = False
        self.dispatchers: Final = Dispatchers()
        self._users: set[LoopTask] = set()
        """The background tasks, such as the renewals of leases."""
        self._deferred: dict[LoopTask, float] = {}
        """The tasks among them that have not started yet, with the times at which they are due."""
        self._polled_engine: Engine | None = None
        """The engine on whose event loop a call of `_start_due` is scheduled."""
        self._newest: LoopStart | None = None
        self._parked_by: int | None = None
        """The thread that is forking; see `park`."""
        self._is_telling = False
        """Whether a thread is in the middle of notifying the event loop."""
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
            self._start_anew()

    @property
    def can_wait(self) -> bool:
        """False on the thread of any client, and on one that is forking."""
        return not (is_client_thread() or self._would_deadlock())

    def _would_deadlock(self) -> bool:
        self.notice_fork()
        return threading.get_ident() == self._parked_by or is_thread_of(self._owner)

    def _check_thread(self) -> None:
        if self._would_deadlock():
            raise FailedPrecondition(_CANNOT_WAIT)

    def perform(self, operation: Operation[T], timeout: float) -> T:
        """Send an operation, and sleep until its result arrives; see `Engine.perform`."""
        operation.deadline = time.monotonic() + timeout
        self._check_thread()
        engine = self._engine
        is_open = self._loop is not None and self._parked_by is None
        connection = engine.idle_connection if is_open and engine is not None and not self._inbox else None
        response = None if connection is None else self._line.perform(operation, connection, self._hand_over)
        if response is None:
            response = result_of(*self._submit(operation), operation.deadline)
        return operation.convert(response)

    @_locked
    def _hand_over(self, call: InFlightCall, answer: Answer | None) -> Callable[[], Any]:
        (operation,) = call.operations
        assert isinstance(operation.waiter, ThreadWaiter), "a thread has made the call"
        try:
            loop, engine = self._running(), self.current_engine()
        except Cancelled:
            raise unanswered_error(operation) from None
        loop.call_soon_threadsafe(engine.take_over, call, answer)
        return partial(result_of, operation.waiter, loop, operation.deadline)

    def begin(self, operation: Operation[T], timeout: float) -> Callable[[], T]:
        """Send an operation. Returns a function that blocks the calling thread until the operation's result arrives."""
        operation.deadline = time.monotonic() + timeout
        self._check_thread()
        waiter, loop = self._submit(operation)
        return lambda: operation.convert(result_of(waiter, loop, operation.deadline))

    @_locked
    def _submit(self, operation: Operation[Any]) -> tuple[ThreadWaiter, ClientLoop]:
        """Pass an operation to the event loop. Returns its waiter, and this loop."""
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
        return waiter, loop

    def run(self, work: Callable[[Engine], Coroutine[Any, Any, T]], timeout: Duration | None = None) -> T:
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

    def _call(self, call: LoopCall[T], timeout: Duration | None) -> T:
        seconds = math.inf if timeout is None else in_seconds(timeout)
        deadline = math.inf if math.isnan(seconds) else time.monotonic() + seconds  # The coroutine refuses a bad one.
        loop = self._start(call)
        try:
            result: T = result_of(call.waiter, loop, deadline)
        except CancelledError:  # The client was closed while the coroutine was not waiting for a response.
            raise Cancelled("the client was closed before this was done", outcome=Outcome.NOT_APPLIED) from None
        return result

    @_locked
    def _start(self, call: LoopCall[Any]) -> asyncio.AbstractEventLoop:
        loop = self._running()
        loop.call_soon_threadsafe(call.begin, self.current_engine())
        return loop

    def finish(self, work: Callable[[Engine], Coroutine[Any, Any, object]], timeout: float = 0.0) -> None:
        """Like `run`, for a coroutine that closes or releases something. Every `with` block ends through this method.

        An interrupt does not cancel the coroutine, and the caller waits only if it `can_wait`.
        """
        call = LoopCall(work)
        if self.can_wait:
            self._call(call, timeout)
        elif (loop := self._loop) is not None and (engine := self._engine) is not None:
            with contextlib.suppress(RuntimeError):  # The event loop has just ended.
                loop.call_soon_threadsafe(call.begin, engine)

    def finish_quietly(self, work: Callable[[Engine], Coroutine[Any, Any, object]], timeout: float = 0.0) -> None:
        """Like `finish`, without an error if the client is closed or its event loop is blocked."""
        if not self._closed:
            with contextlib.suppress(Cancelled, LoopBlocked):
                self.finish(work, timeout)

    def run_if_open(self, work: Callable[[Engine], Coroutine[Any, Any, None]]) -> None:
        """Like `finish_quietly`, but do nothing if the client has neither an event loop nor tasks."""
        self.notice_fork()
        if self._loop is not None or self._users:
            self.finish_quietly(work)

    def current_engine(self) -> Engine:
        """Return the current engine. Call this method on the event loop."""
        if self._engine is None:
            raise closed_error()
        return self._engine

    def add(self, user: LoopTask) -> None:
        """Run a task until it is discarded. Call this method on the event loop."""
        if not self._users and forks_without_hooks():
            logging.getLogger("raftkv.client").warning("a lease, lock, mirror or job %s", UWSGI_ADVICE)
        self._users.add(user)
        user.start_on(self.current_engine())

    @_locked
    def defer(self, user: LoopTask) -> None:
        """Like `add`, but on any thread, and the task starts after `DEFER_S`. Successive calls share one timer."""
        loop, engine = self._running(), self.current_engine()
        self._users.add(user)
        self._deferred[user] = time.monotonic() + DEFER_S
        if self._polled_engine is not engine:
            loop.call_soon_threadsafe(self._poll_soon, engine)

    def _poll_soon(self, engine: Engine, delay_s: float = 0.0) -> None:
        if self._polled_engine is not engine:
            self._polled_engine = engine
            asyncio.get_running_loop().call_later(delay_s, self._start_due, engine)

    def _start_due(self, engine: Engine) -> None:
        self._polled_engine = None  # First, so that a task that is deferred meanwhile wakes the loop again.
        if engine.is_closed:
            return
        for user, due_at in self._deferred.copy().items():
            if (left_s := due_at - time.monotonic()) > 0:
                self._poll_soon(engine, left_s)
                return
            if self._deferred.pop(user, None) is not None:
                user.start_on(engine)

    def discard(self, user: LoopTask) -> None:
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
        if not self.can_wait:
            self.forget()
            return
        try:
            if self.dispatchers:
                self.run_if_open(lambda _: self.dispatchers.close())
        finally:
            self._close()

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

    def park(self) -> list[threading.Thread]:
        """Prepare for a fork. Pause the event loop, and block further calls until `resume` is called."""
        self._lock.acquire()
        self._parked_by = threading.get_ident()
        loop, engine = self._loop, self._engine
        if loop is None or engine is None or is_thread_of(self._owner):
            return []
        end = time.monotonic() + LINE_S
        while self._line.is_busy and time.monotonic() < end:
            time.sleep(0.001)
        threads: list[threading.Thread | None] = [loop.thread]
        loop.pause()
        if not (self._users or self._inbox or self._line.is_busy or engine.has_operations or loop.has_tasks):
            threads.append(self._end())
        return [thread for thread in threads if thread is not None]

    def resume(self) -> None:
        """In the parent process after a fork, continue the event loop, and allow calls again."""
        try:
            self._parked_by = None
            if self._loop is not None:
                with contextlib.suppress(RuntimeError):  # The next call tries again, and reports the error.
                    self._loop.go_on()
        finally:
            self._lock.release()

    def resume_in_child(self) -> None:
        """Resume in the child process, without the parent's connections, session, calls and leases."""
        if self._loop is not None and self._process != os.getpid():
            self._loop.drop_sockets()  # Only now: later, the program might have reused their descriptors.
        self._start_anew()

    def _start_anew(self) -> None:
        process = os.getpid()
        with self._locks.setdefault(process, threading.RLock()):
            if self._process == process:  # Another thread has noticed the fork first.
                return
            if self._loop is not None:
                self._loop.after_fork_in_child()
            self._loop = self._engine = self._stop = self._newest = self._parked_by = None
            self._line.abort()
            self._line, self._owner = DirectLine(self._access), object()
            self._inbox, self._told, self._deferred = deque(), False, {}
            self.dispatchers.clear()
            self._users = {user for user in list(self._users) if user.after_fork_in_child()}
            self._process, self._locks = process, {process: self._locks[process]}
            if self._users and not self._closed:
                with contextlib.suppress(Cancelled):  # Garbage collection might have closed the client.
                    self._running()

    def _running(self) -> ClientLoop:
        if self._closed:
            raise closed_error()
        try:
            if (loop := self._loop) is None:
                return self._begin_loop()
            if loop.thread is None and self._parked_by is None:
                loop.go_on()
        except (RuntimeError, OSError) as error:
            if isinstance(error, OSError) and (self._newest is None or error is not self._newest.error):
                raise  # It comes from a signal handler.
            # The error text is usually "can't create new thread at interpreter shutdown" or "Too many open files".
            raise Cancelled(f"the client cannot start: {error}", outcome=Outcome.NOT_APPLIED) from error
        return loop

    def _begin_loop(self) -> ClientLoop:
        if self._access.channels is not None and os.getpid() != self._created_in:
            raise Cancelled(_FORKED, outcome=Outcome.NOT_APPLIED)
        check_threads()  # gevent or eventlet might have replaced Python's threads by now.
        beginning = self._newest = LoopStart()
        try:
            ClientThread(partial(self._main, beginning), self._owner).start()
            beginning.is_there.acquire()
            if beginning.error is not None:
                raise beginning.error
            if self._newest is not beginning:  # A signal handler or finalizer has started the client meanwhile.
                beginning.give_up()
                return self._running()
            loop, engine = beginning.loop, beginning.engine
            assert loop is not None, "the thread has started without a loop"
            self._engine, self._stop = engine, beginning.stop
            loop.call_soon_threadsafe(self._restart_users, list(self._users))
            self._loop = loop
        except BaseException:  # Signal handlers can raise any exception.
            if self._loop is beginning.loop:
                self._loop = None
            beginning.give_up()
            raise
        self._newest = None
        if self.is_closed:  # Python's garbage collection has closed the client meanwhile.
            self._end()
            raise closed_error()
        return loop

    def _end(self) -> threading.Thread | None:
        """End the event loop, and return its last thread."""
        loop, stop = self._loop, self._stop
        if loop is None or stop is None:
            return None
        # Clear these attributes before waiting for the thread, because this method might be called again during the
        # wait.
        self._loop = self._stop = None
        loop.call_soon_threadsafe(stop.set)
        thread = loop.go_on()
        if thread is not threading.current_thread():  # Garbage collection can close a client on its own thread.
            thread.join()
            self._engine = None
        return thread

    def _main(self, beginning: LoopStart) -> None:
        try:
            loop = ClientLoop(cast("ClientThread", threading.current_thread()))
        except OSError as error:
            beginning.fail(error)
        else:
            loop.serve(self._serve(loop, beginning))

    async def _serve(self, loop: ClientLoop, beginning: LoopStart) -> None:
        stop = asyncio.Event()
        line = self._line
        try:
            engine = Engine(self._access, self._limits, lambda: line.is_busy)
        except Exception as error:  # The caller raises it, instead of waiting for ever.
            beginning.fail(error)
            return
        beginning.tell(loop, engine, stop)
        await stop.wait()
        if not beginning.is_given_up:
            self._submit_all()
        await engine.close(self._end_users() if self._closed else ())
        self._line.hang_up()

    def _restart_users(self, users: list[LoopTask]) -> None:
        """Start the tasks that a forked child keeps. They need `current_engine`, so `_engine` must be set."""
        for user in users:
            user.start_on(self.current_engine())

    def _end_users(self) -> list[Operation[None]]:
        """End the tasks of the closed client. Returns their last requests, for example to revoke leases."""
        return [last for user in list(self._users) if (last := user.on_client_close()) is not None]

    def _submit_all(self) -> None:
        """Submit the queued operations, on the event loop. `_told` is cleared first, so that an operation that arrives
        meanwhile wakes the loop again.
        """
        self._told = False
        engine, inbox = self._engine, self._inbox
        assert engine is not None, "operations came in without an engine"
        while inbox:
            engine.submit(inbox.popleft())


_runners: weakref.WeakSet[Runner] = weakref.WeakSet()
park_during_forks(lambda: list(_runners))


def close_all() -> None:
    """Close the blocking clients at the end of the program."""
    for runner in list(_runners):
        runner.close()
