"""Calls a Django cache and a storage of rate limits.

usage: django_counters.py ENDPOINTS. Each input line is a JSON list of the object, its method and the arguments. The
program prints the `repr` of each result.
"""

import json
import sys

import raftkv
from raftkv.adapters.django.cache import RaftkvCache
from raftkv.adapters.rate_limits import RaftkvStorage

kv = raftkv.connect(sys.argv[1], timeout=120)
objects = {"cache": RaftkvCache("", {"OPTIONS": {"client": kv}}), "limits": RaftkvStorage(client=kv)}
for line in sys.stdin:
    name, method, *arguments = json.loads(line)
    print(repr(getattr(objects[name], method)(*arguments)), flush=True)  # noqa: T201
