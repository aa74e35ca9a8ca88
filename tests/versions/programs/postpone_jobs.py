"""Postpones each job of the queue `mails` once, fails it once, and then stores its ID under `sent/VALUE`.

usage: postpone_jobs.py ENDPOINTS. It prints "ready", and works until it is killed.
"""

import sys

import raftkv

with raftkv.connect(sys.argv[1], timeout=120) as kv:
    print("ready", flush=True)  # noqa: T201
    for job in kv.queue("mails", ttl=120, attempts=100):
        with job:
            if kv.create(f"postponed/{job.text}", ""):
                job.postpone(0.01)
            elif kv.create(f"failed/{job.text}", ""):
                job.fail(pause=0)
            else:
                job.done(kv.op.put(f"sent/{job.text}", job.id))
