"""Runs the schedule `ticks` for two periods, and hangs in the third. Each run stores its attempt under its period.

usage: leave_a_run.py ENDPOINTS. It prints "ready" in the third run, and waits to be killed.
"""

import sys
import threading

import raftkv

hangs = threading.Event()


def tick(run: raftkv.Run) -> None:
    if kv.count(prefix="runs/") == 2:
        hangs.set()
        threading.Event().wait()
    run.done(kv.op.put(f"runs/{run.at.timestamp():.0f}", str(run.attempt)))


kv = raftkv.connect(sys.argv[1], timeout=120)
kv.every(1, tick, name="ticks", missed="all")
assert hangs.wait(120), "the third run has not begun"
print("ready", flush=True)  # noqa: T201
sys.stdin.readline()
