"""The calls of a blocking worker process, and the loop that repeats them."""

from __future__ import annotations

import functools
import gc
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, NamedTuple

import raftkv

VALUE: Final = bytes(200)
TTL_S: Final = 300
THREADS: Final = {"get": 1, "put": 1, "increment": 1, "lock": 1, "cache-incr-shared": 8, "cache-incr-own": 8}
"""The calls, each with the number of threads that make it in one process."""
REDIS_CALLS: Final = ("get", "put", "increment", "lock")


class Work(NamedTuple):
    system: str
    endpoints: tuple[str, ...]
    call: str


def prepared_call(work: Work, key: str) -> Callable[[], object]:
    """Return a function that makes the call once. No other caller may use `key`."""
    if work.call.startswith("cache-incr"):
        cache, counter = _cache(work.endpoints), key if work.call == "cache-incr-own" else "shared"
        cache.add(counter, 0, timeout=86_400)
        return lambda: cache.incr(counter)
    client, is_redis = _client(work.system, work.endpoints), work.system == "redis"

    def put() -> object:
        return client.set(key, VALUE, ex=TTL_S) if is_redis else client.put(key, VALUE, ttl=TTL_S)

    def increment() -> object:
        return client.incr("shared") if is_redis else client.increment("shared")

    def lock() -> None:
        with client.lock(f"lock/{key}"):
            pass

    put()
    return {"get": lambda: client.get(key), "put": put, "increment": increment, "lock": lock}[work.call]


@functools.cache
def _client(system: str, endpoints: tuple[str, ...]) -> Any:
    if system == "raftkv":
        return raftkv.connect(list(endpoints))
    import redis

    return redis.Redis.from_url(f"redis://{endpoints[0]}")


@functools.cache
def _cache(endpoints: tuple[str, ...]) -> Any:
    from raftkv.adapters.django.cache import RaftkvCache

    return RaftkvCache(list(endpoints), {})


_calls: list[Callable[[], object]] = []
"""The prepared call of each thread of this process."""


def prepare(work: Work) -> None:
    """Connect, write the keys, and make the call once."""
    _calls[:] = [prepared_call(work, f"{os.getpid()}/{thread}") for thread in range(THREADS[work.call])]
    _calls[0]()
    gc.freeze()  # The first full collection after the fork would copy the heap, during a measurement.


def repeat(until: float) -> tuple[list[float], float]:
    """Repeat the prepared call until this `time.monotonic`. Returns the latencies and processor time, in seconds."""

    def run(call: Callable[[], object]) -> list[float]:
        taken_s: list[float] = []
        while (began := time.monotonic()) < until or not taken_s:
            call()
            taken_s.append(time.monotonic() - began)
        return taken_s

    cpu_before_s = time.process_time()
    with ThreadPoolExecutor(len(_calls)) as threads:
        others = threads.map(run, _calls[1:])
        latencies_s = run(_calls[0]) + [taken_s for thread in others for taken_s in thread]
    return latencies_s, time.process_time() - cpu_before_s
