"""Holds the lock `shop/deploy` until it has answered one job of `shop/mails` in `shop/replies`.

usage: share_with_shop.py ENDPOINTS. It prints "ready" when it has the lock.
"""

import sys

import raftkv

with raftkv.connect(sys.argv[1], timeout=120) as kv, kv.lock("shop/deploy", ttl=120):
    print("ready", flush=True)  # noqa: T201
    with kv.queue("shop/mails", ttl=120).get() as job:
        kv.queue("shop/replies").put(f"re: {job.text}")
