"""Leaves a job in every state in the queue `mails`. The value of a job is the name of its state.

usage: leave_jobs.py ENDPOINTS. It prints "ready", and waits to be killed.
"""

import sys

import raftkv

with raftkv.connect(sys.argv[1], timeout=120) as kv:
    queue = kv.queue("mails")

    queue.put("done")
    queue.get(timeout=120).done(kv.op.put("sent/done", "1"))

    queue.put("failed")
    while (job := kv.queue("mails").get(timeout=120)).attempt < 5:
        kv.delete(prefix="mails/taken/")  # As if the worker had died. With `fail`, the pauses would take 15 seconds.
    job.fail()

    queue.put("claimed")
    claimed = queue.get(timeout=120)

    queue.put("postponed")
    queue.get(timeout=120).fail()

    queue.put("waiting")
    print("ready", flush=True)  # noqa: T201
    sys.stdin.readline()
