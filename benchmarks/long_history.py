"""The start and the regular comparison of a node with a long history, for `benchmarks.growth --versions`.

One node of each system is filled by transactions of a hundred puts. The last release fills raftkv's directory and is
measured on it first. This checkout then starts there without a cache. The *worst moment* is a kill after a
sixteenth of the history and up to twelve more minutes of writes, and a compaction of a sixteenth, before raftkv has renewed
its start cache.
"""

from __future__ import annotations

import asyncio
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

import click
import grpc
import uvloop

from benchmarks.harness import measure
from benchmarks.harness.release import LAST_RELEASE, name_of, release_environment
from benchmarks.harness.systems import COMMANDS, QUOTA_BYTES, note
from benchmarks.loads.load import Load, load_cluster
from benchmarks.loads.stores import key_of
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths
from raftkv.pb import rpc_pb2 as rpc
from raftkv.server.background.start_cache import TURN_S
from raftkv.state.machine import StoreLimits
from raftkv.state.mvcc.cache_renewal import CHANGED_SHARE
from raftkv.state.mvcc.start_cache import CACHE_FILE
from tests.rigs.gauges import cpu_seconds

TXN_PUTS: Final = 100
TXNS_IN_FLIGHT: Final = 4
KEY_STRIDE: Final = 1_000_003
"""A prime, by which successive puts go through all keys in a scattered order."""
DEADLINE_S: Final = 900.0
COMMIT_S: Final = 1.5
CHECK_DATA: Final = "/raftkv.peer.Peer/CheckData"
PUTS_PER_S: Final = 300
LATE_PUTS: Final = int(PUTS_PER_S * (1 + 3) * TURN_S)
"""The puts while one of three members waits for its turn to renew the cache."""
RENEWED: Final = "start.cache is renewed"


@dataclass(frozen=True, kw_only=True)
class Shape:
    """The content of a store, and how it is measured. With `is_cold`, its files leave the page cache before a start."""

    keys: int
    versions: int
    value_bytes: int
    is_cold: bool
    seconds: float
    repeats: int


class Node:
    """The only node of a cluster."""

    def __init__(self, cluster: LocalCluster, shape: Shape) -> None:
        self._cluster = cluster
        self._shape = shape
        (self._name,) = cluster.names
        self._txn = lru_cache(maxsize=200)(self._encode_txn)

    def use(self, command: Sequence[str]) -> None:
        self._cluster.use_command(self._name, command)

    def stop(self) -> None:
        self._cluster.stop(self._name)

    def kill(self) -> None:
        self._cluster.kill(self._name)

    def delete_cache(self) -> None:
        (self._cluster.data_path(self._name) / "state" / CACHE_FILE).unlink(missing_ok=True)

    def cpu_s(self) -> float:
        return cpu_seconds(self._cluster.pid(self._name), with_ended_children=True)

    def start(self) -> dict[str, float]:
        if self._shape.is_cold:
            _evict(self._cluster.data_path(self._name))
        began = time.monotonic()
        self._cluster.start(deadline_s=DEADLINE_S)
        return {"cpu_s": self.cpu_s(), "wall_s": time.monotonic() - began}

    def start_after(self, end: Callable[[], None]) -> dict[str, float]:
        starts = []
        for _ in range(self._shape.repeats):
            end()
            starts.append(self.start())
        return {name: statistics.median(one[name] for one in starts) for name in starts[0]}

    def figures(self) -> dict[str, float]:
        (node,) = measure.figures(self._cluster)
        return {"private_mib": node.private_mib, "disk_mib": node.disk_mib}

    @contextmanager
    def _method(self, path: str) -> Iterator[Any]:
        url = self._cluster.peer_url(self._name) if path == CHECK_DATA else self._cluster.endpoint(self._name)
        with grpc.insecure_channel(url.removeprefix("http://")) as channel:
            yield channel.unary_unary(path)

    def call(self, path: str, request: bytes = b"") -> None:
        with self._method(path) as method:
            method(request, timeout=DEADLINE_S)

    @property
    def revision(self) -> int:
        return measure.leadership(self._cluster).revision

    def _encode_txn(self, first: int) -> bytes:
        request, value = rpc.TxnRequest(), os.urandom(self._shape.value_bytes)
        for number in range(first, first + TXN_PUTS):
            put = request.success.add().request_put
            put.key = key_of(number * KEY_STRIDE % self._shape.keys)
            put.value = value
        return request.SerializeToString()

    def write(self, txns: range) -> None:
        with self._method(paths.TXN) as method:
            waiting = []
            for number in txns:
                waiting.append(method.future(self._txn(number * TXN_PUTS % self._shape.keys), timeout=DEADLINE_S))
                if len(waiting) == TXNS_IN_FLIGHT:
                    waiting.pop(0).result()
                if number % 5_000 == 0:
                    note(f"{number * TXN_PUTS:>12,} versions")
            for one in waiting:
                one.result()
        time.sleep(COMMIT_S)

    def fill(self) -> None:
        """Write the versions that a kept store lacks."""
        self.write(range(self.revision - 1, self._shape.versions // TXN_PUTS))

    def age(self) -> None:
        """Write and compact as much as raftkv's cache can lack."""
        txns = self._shape.versions // TXN_PUTS
        oldest = max(1, int(CHANGED_SHARE * txns))
        self.write(range(txns, txns + oldest + min(oldest, LATE_PUTS // TXN_PUTS)))
        self.call(paths.COMPACT, rpc.CompactionRequest(revision=oldest, physical=True).SerializeToString())
        time.sleep(COMMIT_S)

    def wait_for_cache(self) -> dict[str, float]:
        before, began = self.cpu_s(), time.monotonic()
        while not any(RENEWED in line for line in self._cluster.log_tail(self._name, 5)):
            if time.monotonic() > began + DEADLINE_S:
                raise click.ClickException(f"the node has written no start cache within {DEADLINE_S:g} s")
            time.sleep(0.2)
        return {"cpu_s": self.cpu_s() - before, "wall_s": time.monotonic() - began}

    def hash(self, path: str) -> dict[str, float]:
        before, began = self.cpu_s(), time.monotonic()
        self.call(path)
        return {"cpu_s": self.cpu_s() - before, "wall_s": time.monotonic() - began}

    async def puts_beside(self, path: str) -> dict[str, float]:
        """Return the 99th percentile of puts alone, and during hashes that follow each other without a pause."""
        load = Load(callers=16, rate=PUTS_PER_S, seconds=self._shape.seconds, keys=self._shape.keys)
        endpoints = list(self._cluster.endpoints.values())
        alone = await load_cluster("grpc", endpoints, load)
        beside = asyncio.create_task(load_cluster("grpc", endpoints, load))
        while not beside.done():
            await asyncio.to_thread(self.call, path)
        return {"alone_ms": alone.p99_ms, "beside_ms": beside.result().p99_ms}


def _evict(directory: Path) -> None:
    for path in directory.rglob("*"):
        if path.is_file():
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@contextmanager
def _node_in(directory: Path, shape: Shape) -> Iterator[Node]:
    if directory.exists():
        cluster = LocalCluster.load(directory)
    else:
        flags = ["--quota-backend-bytes", str(QUOTA_BYTES)]
        cluster = LocalCluster.create(directory, nodes=1, proxy=False, flags=flags, with_reaper=True)
    try:
        yield Node(cluster, shape)
    finally:
        cluster.down(keep_data=True)


Rows = dict[str, dict[str, float]]


def _measure(node: Node, shape: Shape, hash_path: str) -> Iterator[tuple[str, dict[str, float]]]:
    yield "start after a stop", node.start_after(node.stop)
    yield "after a start", node.figures()
    yield "start after a kill", node.start_after(node.kill)
    yield "regular comparison", node.hash(hash_path)
    if shape.versions > shape.keys:
        yield "p99 of a put and comparisons", uvloop.run(node.puts_beside(hash_path))


def _worst_moment(node: Node, shape: Shape) -> Iterator[tuple[str, dict[str, float]]]:
    if shape.versions > shape.keys:
        node.age()
        node.kill()
        yield "start at the worst moment", node.start()


def _etcd(directory: Path, shape: Shape) -> Iterator[tuple[str, dict[str, float]]]:
    with _node_in(directory / "etcd", shape) as node:
        node.use(COMMANDS["etcd"])
        node.start()
        node.fill()
        yield from _measure(node, shape, paths.HASH_KV)
        yield from _worst_moment(node, shape)


def _release(directory: Path, shape: Shape) -> Iterator[tuple[str, dict[str, float]]]:
    with release_environment() as environment, _node_in(directory / "raftkv", shape) as node:
        node.use(["env", f"PYTHONPATH={environment['PYTHONPATH']}", sys.executable, "-P", "-m", "raftkv", "serve"])
        node.start()
        node.fill()
        yield from _measure(node, shape, paths.HASH_KV)


def _first_start(node: Node, shape: Shape) -> Iterator[tuple[str, dict[str, float]]]:
    yield "first start, without a cache", node.start()
    if shape.versions >= StoreLimits().cache_records_min:
        yield "first cache", node.wait_for_cache()


def _checkout(directory: Path, shape: Shape) -> Iterator[tuple[str, dict[str, float]]]:
    with _node_in(directory / "raftkv", shape) as node:
        node.use(COMMANDS["raftkv"])
        node.delete_cache()
        yield from _first_start(node, shape)
        yield from _measure(node, shape, CHECK_DATA)
        yield "HashKV", node.hash(paths.HASH_KV)
        yield from _worst_moment(node, shape)
        if shape.versions > shape.keys and CHANGED_SHARE * shape.versions >= StoreLimits().cache_records_min:
            yield "renewal of the cache", node.wait_for_cache()


def _sizing(directory: Path, shape: Shape) -> Iterator[tuple[str, dict[str, float]]]:
    with _node_in(directory / "raftkv", shape) as node:
        node.use(COMMANDS["raftkv"])
        node.start()
        node.fill()
        yield "after the writes", node.figures()
        node.stop()
        node.delete_cache()
        yield from _first_start(node, shape)
        yield "start after a kill", node.start_after(node.kill)
        yield "after a start", node.figures()


def measure_history(systems: Sequence[str], directory: Path, shape: Shape, *, is_sizing: bool) -> dict[str, Rows]:
    """Return the figures of each system. The clusters stay in `directory`."""
    parts = {"raftkv": _sizing} if is_sizing else {name_of(str(LAST_RELEASE)): _release, "raftkv": _checkout}
    if "etcd" in systems:
        parts["etcd"] = _etcd
    found: dict[str, Rows] = {}
    for system, part in parts.items():
        for title, figures in part(directory, shape):
            found.setdefault(system, {})[title] = figures
            note(line(system, title, figures))
    return found


def line(system: str, title: str, figures: dict[str, float]) -> str:
    return f"{system:<12}{title:<32}" + "  ".join(f"{name} {value:,.1f}" for name, value in figures.items())
