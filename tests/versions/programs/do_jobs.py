"""Does the jobs of the queue `mails`, and stores the number of each job's attempt under `sent/VALUE`.

usage: do_jobs.py ENDPOINTS. It prints "ready", and works until it is killed.
"""

import sys

import raftkv

with raftkv.connect(sys.argv[1], timeout=120) as kv:
    print("ready", flush=True)  # noqa: T201
    for job in kv.queue("mails", ttl=120):
        with job:
            job.done(kv.op.put(f"sent/{job.text}", job.attempt))
