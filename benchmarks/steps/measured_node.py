"""Run `raftkv serve`, and measure the longest step of its event loop and of its apply thread.

    python -m benchmarks.steps.measured_node serve …

On SIGUSR2, the node logs both longest steps as one line of JSON, and starts to measure again. On SIGUSR1, all client
sessions expire when the replicated clock next advances. The node measures processor time, so other processes on a busy
host do not change the result. The benchmark counts a commit of the database as a separate step, because the node still
acknowledges puts during a commit.
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from types import FrameType
from typing import Any, Final

import uvloop

from raftkv.cli import main
from raftkv.node.applier import ApplyQueue
from raftkv.state.machine import StateMachine, sessions

SAMPLE_S: Final = 0.005
TICK_S: Final = 0.001
MARK: Final = "longest steps: "


class Meter:
    """The longest step of one thread, and the functions that ran most often during this step."""

    def __init__(self) -> None:
        self._thread = 0
        self._began = 0.0
        self._places: list[str] = []
        self.reset()

    def reset(self) -> None:
        self.longest_s = 0.0
        self.places = ""

    def begin(self) -> None:
        self._thread = threading.get_ident()
        self._places = []
        self._began = time.thread_time()

    def end(self) -> None:
        took_s = time.thread_time() - self._began
        if took_s > self.longest_s:
            self.longest_s = took_s
            self.places = ", ".join(place for place, _ in Counter(self._places).most_common(2))

    def sample(self, frames: dict[int, FrameType]) -> None:
        """Record which function the thread is running. A separate thread calls this method regularly."""
        frame = frames.get(self._thread)
        while frame is not None and "/raftkv/" not in frame.f_code.co_filename:
            frame = frame.f_back
        if frame is not None:
            self._places.append(f"{frame.f_code.co_filename.rpartition('/raftkv/')[2]}:{frame.f_code.co_name}")


LOOP, THREAD = Meter(), Meter()


def sample_threads() -> None:
    while True:
        time.sleep(SAMPLE_S)
        frames = sys._current_frames()
        LOOP.sample(frames)
        THREAD.sample(frames)


def report() -> None:
    steps = {name: {"ms": round(1e3 * meter.longest_s, 1), "in": meter.places} for name, meter in METERS.items()}
    for meter in METERS.values():
        meter.reset()
    print(f"{MARK}{json.dumps(steps)}", file=sys.stderr, flush=True)


METERS: Final = {"event loop": LOOP, "apply thread": THREAD}


def expire_sessions() -> None:
    sessions.SESSION_TTL_MS = 0


async def measured(program: Coroutine[Any, Any, Any]) -> Any:
    """Run an asyncio program, and measure how long each iteration of its event loop takes."""
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGUSR2, report)
    loop.add_signal_handler(signal.SIGUSR1, expire_sessions)

    def tick() -> None:
        LOOP.end()
        LOOP.begin()
        loop.call_later(TICK_S, tick)

    LOOP.begin()
    tick()
    return await program


def install() -> None:
    run_on_loop, work = uvloop.run, ApplyQueue.work

    def measured_work(self: ApplyQueue, **options: Any) -> bool:
        THREAD.begin()
        is_open = work(self, **options)
        THREAD.end()
        return is_open

    def as_own_step(method: Callable[..., None]) -> Callable[..., None]:
        def step(self: StateMachine, **options: Any) -> None:
            THREAD.end()
            THREAD.begin()
            method(self, **options)
            THREAD.end()
            THREAD.begin()

        return step

    ApplyQueue.work = measured_work  # type: ignore[method-assign]
    for name in ("commit", "begin_commit"):
        setattr(StateMachine, name, as_own_step(getattr(StateMachine, name)))
    uvloop.run = lambda program: run_on_loop(measured(program))  # type: ignore[assignment]
    threading.Thread(target=sample_threads, daemon=True).start()


if __name__ == "__main__":
    install()
    main()
