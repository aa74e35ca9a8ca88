"""The steps of a generated program: public calls, mixed with garbage, signals, cancellations and forks.

Any call may fail with a `RequestError`, because members hang meanwhile. It must end in time, and leave nothing.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import logging
import os
import signal
import sys
import threading
import time
from contextlib import contextmanager, suppress

import raftkv

TTL_S = 2
WAIT_S = 0.3
KINDS = ("lock", "shared lock", "lent lock", "semaphore", "leading", "lease", "register", "watch", "mirror", "job")
CALLS_MAX = 5
"""The most calls with a timeout that one step makes."""


class Interrupt(BaseException):
    """Raised by a signal handler."""


def interrupt(*_):
    raise Interrupt


@contextmanager
def at_step(number, action):
    """Call `action` at a point where Python runs signal handlers. Unlike with a timer, the seed determines the point."""
    steps = itertools.count()

    def profile(frame, event, _):
        is_ours = frame.f_globals.get("__name__", "").startswith("raftkv.")
        if is_ours and event in ("call", "c_return") and next(steps) == number:
            action()

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


class Steps:
    """The objects that a program keeps until its end, and its choice of blocks."""

    def __init__(self, kv, random, name):
        self.kv, self.random, self.name = kv, random, name
        self.held = f"held/{name}/"
        self.shared = kv.lock(f"{self.held}lock", ttl=TTL_S, timeout=WAIT_S)
        self.slots = kv.semaphore(f"{self.held}slots", 2, ttl=TTL_S, timeout=WAIT_S)
        self.lent = None

    def kind(self):
        return self.random.choice([kind for kind in KINDS if kind != "register" or hasattr(self.kv, kind)])

    def block(self, kind):
        kv, held = self.kv, self.held
        return {
            "lock": lambda: kv.lock(f"{held}lock", ttl=TTL_S, timeout=WAIT_S),
            "shared lock": lambda: self.shared,
            "lent lock": lambda: kv.lock(f"{held}lock", lease=self.lent, timeout=WAIT_S),
            "semaphore": lambda: self.slots,
            "leading": lambda: kv.leading(f"{held}leader", ttl=TTL_S, timeout=WAIT_S),
            "lease": lambda: kv.lease(TTL_S),
            "register": lambda: kv.register(f"{held}registered", "", ttl=TTL_S),
            "watch": lambda: kv.watch(prefix=held),
            "mirror": lambda: kv.mirror(held),
        }[kind]()

    def queue(self):
        return self.kv.queue(f"jobs/{self.name}", ttl=TTL_S)

    def call(self, kind, entered):
        if kind == "lease":
            return self.kv.put(f"{self.held}leased", "", lease=entered)
        return self.kv.get(self.name)


class BlockingSteps(Steps):
    ATTACKS = ("abandon", "interrupt", "interrupt_end", "alarm", "reenter", "contend", "fork", "log")

    def stream(self, kind):
        if kind == "job":
            queue = self.queue()
            queue.put("")
            with queue.get(timeout=WAIT_S):
                yield
        else:
            with self.block(kind) as entered:
                self.call(kind, entered)
                yield

    def use(self, kind):
        with suppress(raftkv.RequestError):
            list(self.stream(kind))

    def abandon(self, kind):
        def visit():  # On its own thread, as in a web server.
            cycle = [self.stream(kind)]
            cycle.append(cycle)
            with suppress(raftkv.RequestError):
                next(cycle[0])

        beside(visit).join()
        if self.random.random() < 0.7:
            self.kv.mirror("one-key", codec=lambda _: gc.collect()).close()  # On the client's thread.
        else:
            gc.collect()

    def interrupt(self, kind):
        with suppress(Interrupt), at_step(self.random.randrange(200), interrupt):
            self.use(kind)

    def interrupt_end(self, kind):
        stream = self.stream(kind)
        next(stream, None)
        with suppress(Interrupt), at_step(int(self.random.expovariate(0.1)), interrupt):
            next(stream, None)

    def alarm(self, kind):
        signal.signal(signal.SIGALRM, interrupt)
        with suppress(Interrupt):
            signal.setitimer(signal.ITIMER_REAL, 10 ** self.random.uniform(-4, -1))
            self.use(kind)
            signal.setitimer(signal.ITIMER_REAL, 0)

    def reenter(self, kind):
        with at_step(self.random.randrange(200), lambda: self.use("lease")):
            self.use(kind)

    def contend(self, kind):
        for _ in self.stream(kind):
            beside(self.use, kind).join()

    def fork(self, kind):
        other = beside(self.use, kind)
        time.sleep(self.random.uniform(0, 0.02))
        if not (child := os.fork()):
            try:
                gc.collect()
                with suppress(raftkv.RequestError):
                    self.kv.get(self.name)
            finally:
                os._exit(sys.exc_info()[0] is not None)
        other.join()
        assert os.waitpid(child, 0)[1] == 0, "the forked child has failed"

    def log(self, kind):
        def store(_):
            with suppress(raftkv.RequestError):
                self.kv.put(self.name, "")

        logger, handler = logging.getLogger("raftkv.client"), logging.Handler()
        handler.emit = store
        logger.addHandler(handler)
        try:
            with self.kv.mirror("one-key", codec="json"):  # It logs that the value is invalid.
                self.use(kind)
        finally:
            logger.removeHandler(handler)


class AsyncSteps(Steps):
    ATTACKS = ("abandon", "cancel", "cancel", "time_out", "contend")

    async def stream(self, kind):
        if kind == "job":
            queue = self.queue()
            await queue.put("")
            block = await queue.get(timeout=WAIT_S)
        else:
            block = await self.block(kind) if kind == "mirror" else self.block(kind)
        async with block as entered:
            await self.call(kind, entered)
            yield

    async def use(self, kind):
        with suppress(raftkv.RequestError):
            async for _ in self.stream(kind):
                pass

    async def abandon(self, kind):
        async def visit():
            cycle = [self.stream(kind)]
            cycle.append(cycle)
            await anext(cycle[0], None)

        await asyncio.create_task(visit())
        beside(gc.collect).join()

    async def cancel(self, kind):
        task = asyncio.create_task(self.use(kind))
        for _ in range(self.random.randrange(3)):
            with suppress(raftkv.RequestError):
                await self.kv.get(self.name)  # It keeps pace with the task, however busy the host is.
        for _ in range(self.random.randrange(1, 4)):
            for _ in range(self.random.randrange(8)):
                await asyncio.sleep(0)
            task.cancel()
        with suppress(asyncio.CancelledError):
            await task

    async def time_out(self, kind):
        with suppress(TimeoutError):
            await asyncio.wait_for(self.use(kind), 10 ** self.random.uniform(-3, -0.5))

    async def contend(self, kind):
        async for _ in self.stream(kind):
            await asyncio.create_task(self.use(kind))


def beside(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread
