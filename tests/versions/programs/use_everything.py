"""Holds a lock, leads an election and a schedule, and has jobs in each state, so that commands and metrics show them.

usage: use_everything.py ENDPOINTS. It prints "ready", and waits to be killed.
"""

import sys
import threading

import raftkv

with raftkv.connect(sys.argv[1], timeout=120) as kv:
    kv.put("expiring", "1", ttl=600)
    queue = kv.queue("mails", ttl=600)
    for name in ("failed", "also-failed"):
        queue.put(name, id=name)
        queue.get(timeout=120).fail(ValueError("no address"), retry=False)
    queue.put("running", id="running")
    running = queue.get(timeout=120)
    queue.put("delayed", id="delayed", delay=600)
    queue.put("waiting", id="waiting")

    second_run = threading.Barrier(2)
    runs = iter((False, True))
    kv.every(1, lambda _: next(runs, False) and second_run.wait(), name="report", ttl=600)
    second_run.wait(120)

    with kv.lock("lock", ttl=600), kv.semaphore("slots", 2, ttl=600), kv.leading("election", ttl=600):
        print("ready", flush=True)  # noqa: T201
        sys.stdin.readline()
