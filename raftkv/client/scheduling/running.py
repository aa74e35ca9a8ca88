"""Checks the function of a periodic job: before the first run, during each call, and after it."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

from raftkv.client import calls
from raftkv.client.coordination.loop_tasks import CLEANUP_S
from raftkv.client.operation import Operation
from raftkv.client.scheduling.attempts import log
from raftkv.client.sending import Sender
from raftkv.client.transport.engine import Engine
from raftkv.errors import Cancelled, ConfigError, RequestError
from raftkv.pb import rpc_pb2
from raftkv.system.daemon_call import DaemonCall

HUNG_THREADS_MAX: Final = 10
"""While this many calls of a job hang beyond their time limit, the process leaves the schedule to others."""


class TimeLimitExceeded(Exception):
    """A call of a periodic job has not ended within its time limit."""


class JobThreads:
    """Calls a job with a time limit. Python cannot stop a thread, so each call gets one that can be left behind."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._threads: list[threading.Thread] = []

    def running(self) -> list[threading.Thread]:
        """Return the threads of the calls that have not ended."""
        return [thread for thread in self._threads if thread.is_alive()]

    def has_room(self) -> bool:
        return len(self.running()) < HUNG_THREADS_MAX

    def call(self, job: Callable[[], None], limit_s: float) -> None:
        """Call `job`, and raise what it raises, or TimeLimitExceeded."""
        call = DaemonCall[None](partial(contextvars.copy_context().run, job), name=self._name)
        self._threads = [*self.running(), call.thread]
        outcome = call.start()
        call.thread.join(limit_s)
        if outcome.done():
            return outcome.result()
        if not self.has_room():
            log.error("%d threads %r hang; this process starts no more until one ends", HUNG_THREADS_MAX, self._name)
        raise TimeLimitExceeded


class RunInProgress:
    """Monitors one call of a periodic job, as a task of the client (`LoopTask`). It warns when the call takes longer
    than its period. If the client is closed during the call, it sends `refund`.

    Args:
        sender: sends the requests of the client.
        run_id: names the run in warnings.
        period_s: length of the period.
        refund: a transaction that undoes the count of this attempt; None: the attempt always counts.
    """

    def __init__(self, sender: Sender, run_id: str, period_s: int, refund: rpc_pb2.TxnRequest | None) -> None:
        self._sender = sender
        self._run_id = run_id
        self._period_s = period_s
        self._refund = refund
        self._began = time.monotonic()
        self._warn_after_s = period_s
        self._warning: asyncio.Task[None] | None = None

    async def begin(self) -> None:
        """Call this method before the job."""

        async def add(_: Engine) -> None:
            self._sender.engine_provider.add(self)

        await self._sender.run(add)

    async def end(self, *, is_interrupted: bool) -> None:
        """Call this method after the job. `is_interrupted` is True after an orderly stop, such as Ctrl-C."""

        async def discard(_: Engine) -> None:
            self._sender.engine_provider.discard(self)
            if self._warning is not None:
                self._warning.cancel()

        with suppress(Cancelled):  # The client is closed, and calls `on_client_close`.
            await self._sender.run(discard)
        if is_interrupted and self._refund is not None:
            with suppress(RequestError):  # The attempt then counts, as after a crash.
                await self._sender.send(calls.txn(self._refund), CLEANUP_S)

    def start_on(self, engine: Engine) -> None:
        if self._warning is not None and self._warning.get_loop() is asyncio.get_running_loop():
            self._warning.cancel()
        self._warning = engine.spawn(self._warn())

    def on_client_close(self) -> Operation[Any] | None:
        log.warning(
            "run %s is interrupted after %.1f s, because its client is closed or its process ends; unless it is done, %s",
            self._run_id,
            time.monotonic() - self._began,
            "it is skipped" if self._refund is None else "the next leader repeats it",
        )
        self._sender.engine_provider.discard(self)
        return None if self._refund is None else calls.txn(self._refund)

    def after_fork_in_child(self) -> None:
        self._refund = None

    async def _warn(self) -> None:
        while True:
            await asyncio.sleep(self._began + self._warn_after_s - time.monotonic())
            log.warning(
                "run %s has not ended after %d s, although its period is %d s; no process begins the next run until then",
                self._run_id,
                self._warn_after_s,
                self._period_s,
            )
            self._warn_after_s *= 2


def check_function(job: Callable[[Any], Any], *, name: str = "job", takes: str = "the run") -> None:
    """Check that a call of `job` with one argument can run its code. `name` and `takes` are for the error.

    Raises:
        ConfigError: it is not a function, is a generator function, or takes other arguments.
    """
    if not callable(job):
        raise ConfigError(f"{name} is {job!r}; allowed: a function that takes {takes} as its argument")
    if inspect.isgeneratorfunction(job) or inspect.isasyncgenfunction(job):
        raise ConfigError(f"{job!r} is a generator function, so calling it runs no code; remove the yield")
    try:
        signature = inspect.signature(job, follow_wrapped=False)  # A decorator might add or remove arguments.
    except ValueError:  # Some built-in functions have no signature.
        return
    try:
        signature.bind(None)
    except TypeError as error:
        raise ConfigError(f"{job!r} must take {takes} as its only argument: {error}") from None


def check_result(result: object, *, may_be_awaitable: bool) -> None:
    """Check that a job has done its work, and has not only returned an object that would do it.

    Args:
        result: what the job has returned.
        may_be_awaitable: whether objects such as tasks are accepted, which run without being awaited.

    Raises:
        TypeError: the result is a coroutine, a generator or another awaitable object.
    """
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError(f"the job has returned {result!r}, whose code has not run; iterate over it in the job")
    if inspect.iscoroutine(result):
        result.close()
    elif may_be_awaitable or not inspect.isawaitable(result):
        return
    raise TypeError(
        f"the job has returned {result!r}, which was not awaited; await it, with a client from raftkv.aio.connect"
    )


@contextmanager
def ending_forked_children() -> Iterator[None]:
    """End a child process that was forked within the block, as soon as it leaves the block. A child forked from a
    schedule's thread has only that thread, so no main thread would end it.
    """
    parent, status = os.getpid(), 0
    try:
        yield
    except BaseException as error:
        if os.getpid() == parent:
            raise
        code = error.code if isinstance(error, SystemExit) else error
        if code is None or isinstance(code, int):
            status = code or 0
        else:
            status = 1
            traceback.print_exc()
    if os.getpid() != parent:
        for stream in filter(None, (sys.stdout, sys.stderr)):
            with suppress(OSError, ValueError):  # The stream might be closed.
                stream.flush()
        os._exit(status)
