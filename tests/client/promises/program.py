"""The process of one seed. It runs the phases that `rounds.py` sends, and reports the promises that were broken."""

from __future__ import annotations

import asyncio
import faulthandler
import gc
import logging
import signal
import sys
import threading
import time
import traceback
import warnings
from contextlib import suppress
from pathlib import Path
from random import Random

import grpc

import raftkv
import raftkv.aio
import raftkv.client.transport.grpcio_channel
from raftkv.client.threads.forwarding import finished, settled
from raftkv.client.transport import leader_search
from tests.client.promises.networks import COPIED, BadNetwork
from tests.client.promises.steps import CALLS_MAX, AsyncSteps, BlockingSteps, Interrupt

CLIENTS = ("blocking", "asyncio", "blocking", "blocking on grpcio", "blocking", "asyncio on grpcio")
STEPS = 6
LONG_TTL_S = 600
SETUP_S = 30
LEAVE_S = 3
"""Time to leave a silent member. It gets no slack, which would hide a late client."""
LATE = f"it stayed at a silent member for {LEAVE_S} s"
DOUBTFUL = (LATE, COPIED)
"""Faults that a busy host can cause. They count only if the same seed has them again."""


class Program:
    """Its coroutines never suspend if the client is blocking."""

    def __init__(self, seed, endpoints, one_address, slack_s):
        self.random = random = Random(seed)
        self.client = CLIENTS[seed % len(CLIENTS)]
        self.is_async, self.has_channels = "asyncio" in self.client, "grpcio" in self.client
        self.name, self.slack_s = str(seed), slack_s
        self.timeout = random.choice([0.3, 1.0])
        is_balanced = not self.has_channels and random.random() < 0.4
        self.endpoints = [one_address] if is_balanced else random.sample(endpoints, len(endpoints))
        self.history = [f"{self.client}, {len(self.endpoints)} endpoints, timeout {self.timeout}"]
        self.faults = []
        self.network = BadNetwork(seed, Random(f"network {seed}"), endpoints, slack_s, is_async=self.is_async)

    async def connect(self):
        self.descriptors = self.open_files()
        connect = raftkv.aio.connect if self.is_async else raftkv.connect
        make = (grpc.aio if self.is_async else grpc).insecure_channel
        self.channels = [make(one, [("grpc.enable_http_proxy", 0)]) for one in self.endpoints if self.has_channels]
        where = {"channels": self.channels} if self.channels else {"endpoints": self.endpoints}
        self.kv = connect(**where, timeout=self.timeout)
        self.steps = (AsyncSteps if self.is_async else BlockingSteps)(self.kv, self.random, self.name)
        attacks = [one for one in self.steps.ATTACKS if one != "fork" or not self.has_channels]
        self.plan = [(self.random.choice(attacks), self.steps.kind()) for _ in range(STEPS)]
        self.history += map(" ".join, self.plan)
        self.steps.lent = await settled(self.kv.lease(LONG_TTL_S, timeout=SETUP_S))
        if self.random.random() < 0.7:  # The first call of a connection takes another way.
            await self.answer()

    async def attack(self):
        for attack, kind in self.plan:
            began = time.monotonic()
            with suppress(raftkv.RequestError):
                await settled(getattr(self.steps, attack)(kind))
            self.check_time(began, CALLS_MAX * self.timeout)

    async def answer(self):
        await settled(self.kv.put(self.name, "", timeout=SETUP_S))

    async def warm_up(self):
        """Let a blocking client open its direct line."""
        for _ in range(18 if self.client == "blocking" else 1):
            await settled(self.kv.get(self.name, serializable=True, timeout=SETUP_S))

    async def leave_silent_member(self):
        end = time.monotonic() + LEAVE_S
        timeout = self.timeout if self.timeout < 0.5 else LEAVE_S
        while time.monotonic() < end:
            with suppress(raftkv.RequestError):
                await settled(self.kv.get(self.name, serializable=True, timeout=timeout))
                return
        self.faults.append(LATE)

    async def give_up_lock(self):
        lease = self.random.choice([None, None, self.steps.lent])
        lock = self.kv.lock(f"{self.steps.held}late", ttl=LONG_TTL_S, lease=lease)
        began = time.monotonic()
        with suppress(raftkv.RequestError):
            await settled(lock.acquire())
            await settled(lock.release())
        self.check_time(began, self.timeout + 0.5)

    async def collect(self):
        gc.collect()

    async def close(self):
        await settled(self.kv.close())
        for channel in self.channels:
            await settled(channel.close())
        end = time.monotonic() + 1 + self.slack_s
        while left := [*self.own_threads(), *(self.open_files() - self.descriptors)]:
            assert time.monotonic() < end, f"left after close: {left}"
            await settled((asyncio if self.is_async else time).sleep(0.05))

    async def bad_network(self):
        self.history = [f"{self.client.split()[0]}, {self.network}"]
        self.faults += await self.network.run()

    def own_threads(self):
        threads = [thread.name for thread in threading.enumerate() if thread is not threading.main_thread()]
        return [name for name in threads if "raftkv" in name or not self.has_channels]

    def open_files(self):
        """With channels, the descriptors belong to grpcio, which keeps some for good."""
        files = set()
        for path in [] if self.has_channels else Path("/proc/self/fd").iterdir():
            with suppress(FileNotFoundError):
                files.add(f"{path.name}: {path.readlink()}")
        return files

    def check_time(self, began, limit_s):
        taken_s = time.monotonic() - began
        assert taken_s < limit_s + self.slack_s, f"it took {taken_s:.1f} s instead of {limit_s} s"

    def record(self, error):
        if not isinstance(error, Interrupt):  # Python ignores a signal's exception in a finalizer.
            self.faults.append("".join(traceback.format_exception(error, limit=-6)))

    async def serve(self, pipe):
        while phase := await self.receive(pipe):
            try:
                await getattr(self, phase)()
            except Exception as error:
                self.record(error)
            faults, self.faults = self.faults, []
            pipe.send((self.history, faults))

    async def receive(self, pipe):
        if self.is_async:
            loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
            loop.add_reader(pipe, is_readable.set)
            await is_readable.wait()
            loop.remove_reader(pipe)
        return pipe.recv()


def run(pipe, *arguments):
    gc.freeze()
    program = Program(*arguments)
    gc.set_threshold(program.random.choice([0, 50, 700]))
    search = leader_search
    search.WRITES_BEFORE, search.PAUSE_S, search.SAMPLES, search.NEAR_S, search.BUSY_S = 2, 0.2, 1, 1.0, 1.0
    faulthandler.register(signal.SIGUSR1)
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")
    sys.unraisablehook = threading.excepthook = lambda event: program.record(event.exc_value)
    logging.getLogger("raftkv").addHandler(logging.NullHandler())
    handler = logging.Handler(logging.ERROR)
    handler.emit = lambda record: program.faults.append(handler.format(record))
    logging.getLogger("asyncio").addHandler(handler)
    (asyncio.run if program.is_async else finished)(program.serve(pipe))
