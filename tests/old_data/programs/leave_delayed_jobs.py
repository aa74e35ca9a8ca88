"""Leaves jobs in the queue `later` that are not due yet. The value of a job says when it is due.

usage: leave_delayed_jobs.py ENDPOINTS. It prints "ready", and waits to be killed.
"""

import sys
from datetime import UTC, datetime

import raftkv

with raftkv.connect(sys.argv[1], timeout=120) as kv:
    queue = kv.queue("later", ttl=120, pauses=2_000_000_000)

    queue.put("after a pause", id="paused")
    queue.get(timeout=120).fail("no such customer")

    queue.put("in 2100", id="distant", at=datetime(2100, 1, 1, tzinfo=UTC))
    queue.put("soon", delay=2)
    queue.put("soon, with an ID", id="near", delay=2)
    kv.txn().then(queue.adding("soon, from a transaction", delay=2)).commit()
    print("ready", flush=True)  # noqa: T201
    sys.stdin.readline()
