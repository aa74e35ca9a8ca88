"""Holds a lock until it reads a line. It prints "ready" when it has the lock.

usage: hold_lock.py ENDPOINTS NAME shared|exclusive
"""

import sys

import raftkv

endpoints, name, mode = sys.argv[1:]
with raftkv.connect(endpoints, timeout=120) as kv, kv.lock(name, ttl=600, shared=mode == "shared"):
    print("ready", flush=True)  # noqa: T201
    sys.stdin.readline()
