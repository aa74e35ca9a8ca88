"""The operations of the benchmarks, for the generator of `raftkv bench` in this process."""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import numpy as np

from benchmarks.loads.stores import OwnStore, Store, key_of, stores
from raftkv.lab.bench.generator import Call, Caller, Generator, WrongAnswer
from raftkv.net.client_tls import ClientTls

OPERATIONS = ("put", "get", "get-serializable", "mixed", "txn")
KEYS = 100_000
VALUE_BYTES = 256
PUTS_IN_MIXED = 0.1
_VALUES = 256
_FILL_KEYS = 100
"""Number of keys per transaction. etcd accepts at most 128 operations."""
_FILL_CALLERS = 8


@dataclass(frozen=True, kw_only=True)
class Load:
    """The kind, size and duration of a load.

    Attributes:
        operation: one of OPERATIONS. `mixed` makes nine linearizable gets for each put. `txn` puts a key if it has not
            changed since the caller's last write.
        callers: number of asyncio tasks, each of which makes one call after the other.
        warmup_s: duration of the warm-up, which is not measured.
        keys: number of different keys of 16 bytes, which are chosen at random. All keys should exist.
        rate: operations per second of all callers together. With 0, the rate has no limit.
    """

    callers: int
    operation: str = "put"
    seconds: float = 5.0
    warmup_s: float = 1.0
    keys: int = KEYS
    value_bytes: int = VALUE_BYTES
    rate: float = 0.0


@dataclass(kw_only=True)
class Seen:
    """The results of all callers for one period, with latencies in milliseconds.

    Fields whose names end with `in_all` count from the start of the load to its end, and not only for this period.
    """

    seconds: float = 0.0
    done: int = 0
    errors: dict[str, int] = field(default_factory=dict)
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    max_ms: float = 0.0
    longest_gap_ms: float = 0.0
    load_cpu_s: float = 0.0
    writes_in_all: int = 0
    failed_in_all: int = 0

    @property
    def per_s(self) -> float:
        return self.done / self.seconds if self.seconds else 0.0


def latencies_ms(seconds: Sequence[float]) -> dict[str, float]:
    """Return the median, the 99th percentile and the maximum of these latencies, in milliseconds.

    This function uses numpy, so that it hardly delays a load that is still running. For 100,000 latencies, numpy needs
    2 ms, and sorting them in Python takes 30 ms.
    """
    if not len(seconds):
        return {"p50_ms": 0.0, "p99_ms": 0.0, "max_ms": 0.0}
    p50, p99, most = np.percentile(np.asarray(seconds), [50, 99, 100], method="higher") * 1000
    return {"p50_ms": float(p50), "p99_ms": float(p99), "max_ms": float(most)}


def generator_of(targets: Sequence[Store], load: Load) -> Generator:
    """Return a generator whose callers are distributed among these clients. It counts `read` and `write`."""
    values = [os.urandom(load.value_bytes) for _ in range(_VALUES)]
    callers = [_caller(targets[number % len(targets)], number, load, values) for number in range(load.callers)]
    return Generator(callers, rate=load.rate, counts_from_due=False, lanes=len(targets))


def _caller(store: Store, number: int, load: Load, values: Sequence[bytes]) -> Caller:
    keys, draw = load.keys, random.random
    swapper = _Swapper(store, key_of(number % keys), values)

    def put() -> Call:
        return "write", store.put(key_of(int(draw() * keys)), values[int(draw() * _VALUES)])

    def get() -> Call:
        return "read", store.get(key_of(int(draw() * keys)))

    callers: dict[str, Caller] = {
        "put": put,
        "get": get,
        "get-serializable": lambda: ("read", store.get_serializable(key_of(int(draw() * keys)))),
        "mixed": lambda: put() if draw() < PUTS_IN_MIXED else get(),
        "txn": lambda: ("write", swapper.swap()),
    }
    return callers[load.operation]


class _Swapper:
    """Repeats a compare-and-swap of a key that no other caller writes.

    Every compare-and-swap must succeed, unless the outcome of the caller's previous one is unknown.
    """

    def __init__(self, store: Store, key: bytes, values: Sequence[bytes]) -> None:
        self._store = store
        self._key = key
        self._values = values
        self._revision: int | None = None

    async def swap(self) -> None:
        revision, self._revision = self._revision, None
        if revision is None:
            revision = await self._store.revision_of(self._key)
        value = self._values[int(random.random() * _VALUES)]
        found = await self._store.swap(self._key, revision, value)
        if found is None:
            raise WrongAnswer(f"{self._key.decode()} is not at the revision that this caller gave it")
        self._revision = found


async def run_load(targets: Sequence[Store], load: Load) -> Seen:
    """Run a load, and return its results without the results of the warm-up."""
    generator = generator_of(targets, load)
    async with asyncio.TaskGroup() as group:
        group.create_task(generator.run())
        await asyncio.sleep(load.warmup_s)
        whole = generator.take_lap()
        began, cpu_before_s = time.perf_counter(), time.process_time()
        await asyncio.sleep(load.seconds)
        measured = generator.take_lap()
        seconds, cpu_s = time.perf_counter() - began, time.process_time() - cpu_before_s
        generator.stop()
    whole.merge(measured)
    whole.merge(generator.take_lap())
    calls = measured.total()
    return Seen(
        seconds=seconds,
        done=calls.succeeded,
        errors={f"{trouble}: {text}": count for (trouble, text), count in calls.errors.items()},
        p50_ms=1000 * calls.percentile_s(50),
        p99_ms=1000 * calls.percentile_s(99),
        max_ms=1000 * calls.longest_s,
        longest_gap_ms=1000 * measured.longest_gap_s,
        load_cpu_s=cpu_s,
        writes_in_all=whole.tallies["write"].succeeded,
        failed_in_all=whole.total().errors.total(),
    )


async def load_cluster(generator: str, endpoints: list[str], load: Load, *, spread: bool = False) -> Seen:
    """Run a load on the first endpoint, or with `spread` on all endpoints."""
    targets = stores(generator, endpoints, spread=spread)
    try:
        return await run_load(targets, load)
    finally:
        for target in targets:
            await target.close()


async def fill_cluster(
    endpoints: list[str],
    keys: int,
    *,
    first: int = 0,
    note: Callable[[int], None] | None = None,
    tls: ClientTls | None = None,
) -> None:
    """Put the keys from number `first` to number `keys` in transactions of a hundred keys, then compact the history."""
    store = OwnStore(endpoints, tls)
    value = os.urandom(VALUE_BYTES)
    starts = iter(range(first, keys, _FILL_KEYS))

    async def work() -> None:
        for start in starts:
            await store.fill(start, min(start + _FILL_KEYS, keys), value)
            if note is not None and start % 100_000 == 0:
                note(start)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(_FILL_CALLERS):
                group.create_task(work())
        await store.compact()
    finally:
        await store.close()


async def compact_cluster(endpoints: list[str], tls: ClientTls | None = None) -> None:
    """Compact the whole history, because the history of a benchmark would fill the database's quota."""
    store = OwnStore(endpoints, tls)
    try:
        await store.compact()
    finally:
        await store.close()
