"""A member of 176 MiB stays below that, keeps a bystander, and afterwards serves what it served before.

The *bystander* is an ordinary client beside those that demand too much. A `Target` is the member under test, with the
token for its calls.
"""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest

import raftkv.aio
from raftkv.lab.cluster import LocalCluster
from raftkv.net.grpc_messages import framed
from raftkv.net.http2 import frames
from raftkv.pb import paths, rpc_pb2
from tests.rigs.gauges import heap_bytes
from tests.rigs.memory_loads import (
    OPTIONS,
    WAIT_S,
    Target,
    enable_users,
    keep_reading,
    logged_in,
    serve_with_limit,
    under,
)
from tests.support import wait_for

pytestmark = [pytest.mark.long, pytest.mark.real_starts]

LIMIT_BYTES = 176 << 20
VALUE = bytes(1_000_000)
CLOSED = "raftkv_client_memory_closed_connections_total"
LEAK = """
from raftkv.server.services.lease import LeaseService
keep_alive = LeaseService.keep_alive
async def leaking(self, requests, call, context):
    kept = []
    async def each():
        async for request in requests:
            kept.append([bytes(100) for _ in range(100)])
            yield request
    await keep_alive(self, each(), call, context)
LeaseService.keep_alive = leaking
"""
"""Each renewal stays as 15 KB of small objects, until its stream ends."""


@dataclass
class Member:
    root: Target
    bystander: Target
    pid: int
    log: Path


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    command, parent = serve_with_limit(LIMIT_BYTES, LEAK), tmp_path_factory.mktemp("pressure")
    with LocalCluster.temporary(nodes=1, proxy=False, command=command, parent=parent) as cluster:
        cluster.up()
        with Target(cluster.endpoint("n1")).caller() as caller:
            for number in range(32):
                caller.call(paths.PUT, key=b"big/%03d" % number, value=VALUE)
            caller.call(paths.PUT, key=b"small", value=bytes(30_000))
        root = enable_users(Target(cluster.endpoint("n1")), "bystander")
        yield Member(root, logged_in(root, "bystander"), cluster.pid("n1") or 0, cluster.log_path("n1"))
        assert "Traceback" not in cluster.log_path("n1").read_text()


@contextmanager
def unharmed(member: Member) -> Iterator[None]:
    """Check the peak memory, a bystander's watch, and a read of 32 MB afterwards."""
    peak_bytes, is_over = 0, threading.Event()

    def sample() -> None:
        nonlocal peak_bytes
        while not is_over.wait(0.01):
            peak_bytes = max(peak_bytes, heap_bytes(member.pid))

    sampler, bystander = threading.Thread(target=sample), member.bystander
    with grpc.insecure_channel(bystander.endpoint, options=OPTIONS) as channel:
        events = channel.stream_stream(paths.WATCH)(iter([_watch(b"quiet")]), metadata=bystander.metadata)
        next(events)
        sampler.start()
        try:
            yield
        finally:
            is_over.set()
            sampler.join()
        with bystander.caller() as caller:
            caller.call(paths.PUT, key=b"quiet")
        assert rpc_pb2.WatchResponse.FromString(next(events)).events
    assert peak_bytes < LIMIT_BYTES
    everything = [rpc_pb2.RangeRequest(**under(b"big/"))]
    wait_for(lambda: bystander.at_once(paths.RANGE, everything, calls=1) == {"OK": 1}, "the read of all values")


def _watch(key: bytes) -> bytes:
    return rpc_pb2.WatchRequest(create_request={"key": key}).SerializeToString()


SMALL_GET = framed(rpc_pb2.RangeRequest(key=b"small").SerializeToString())
LOADS = {
    "many watches": (paths.WATCH, lambda: b"".join(framed(_watch(b"%d" % at)) for at in range(20_000)), 1, 8),
    "long keys": (paths.WATCH, lambda: framed(_watch(VALUE)), 6, 40),
    "idle streams": (paths.WATCH, bytes, 500, 18),
    "unread responses": (paths.RANGE, lambda: SMALL_GET, 60, 150),
    "a leak": (paths.LEASE_KEEP_ALIVE, lambda: 1600 * framed(b""), 1, 8),
}
"""The method, the body of each call, the calls of each connection, and the most connections that are needed."""


@pytest.mark.parametrize("load", LOADS)
def test_what_stays_open_costs_only_its_user_connections(member: Member, load: str) -> None:
    path, body, calls, connections = LOADS[load]
    closed = member.bystander.metric(CLOSED)
    with unharmed(member), ExitStack() as stack:
        for _ in range(connections):
            sent = member.root.call_without_reading(stack, path, body(), calls=calls, is_whole=path == paths.RANGE)
            if calls == 1:  # Otherwise, the stream would stop taking requests.
                keep_reading(stack, sent)
            with member.bystander.caller() as caller:  # Its objects lie between those of the load.
                caller.call(paths.PUT, key=b"between")

        wait_for(lambda: member.bystander.metric(CLOSED) > closed, "a closed connection")

    assert set(re.findall("closed a connection of user '(.*)'", member.log.read_text())) == {"root"}


def _queued_bytes(member: Member) -> list[int]:
    """Return the unsent data of each of the member's sockets, also of those that it has closed."""
    port = int(member.root.endpoint.rpartition(":")[2])
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return [int(row[4].partition(":")[0], 16) for row in rows if row[1].endswith(f":{port:04X}")]


def test_paused_watchers_cannot_fill_the_limit_with_socket_buffers(member: Member) -> None:
    closed = member.bystander.metric(CLOSED)
    with unharmed(member), ExitStack() as stack, member.bystander.caller() as caller:
        for _ in range(800):
            watcher = member.root.watch_without_reading(stack, b"paused")
            watcher.sendall(frames.window_update(0, 1 << 30) + frames.window_update(1, 1 << 30))
        wait_for(lambda: member.bystander.metric("etcd_debugging_mvcc_watcher_total") > 800, "the watches")

        for _ in range(20):
            caller.call(paths.PUT, key=b"paused", value=bytes(20_000))

        wait_for(lambda: member.bystander.metric(CLOSED) > closed, "a closed connection")
        wait_for(lambda: sum(_queued_bytes(member)) + heap_bytes(member.pid) < LIMIT_BYTES, "room", timeout_s=10)
        assert max(_queued_bytes(member)) < 256 << 10


def test_swaps_whose_responses_do_not_fit_together_wait_for_room(member: Member) -> None:
    failing = [{"key": b"big/000", "target": "MOD", "mod_revision": 1}]
    swap = rpc_pb2.TxnRequest(
        compare=failing, success=[{"request_put": {"key": b"k"}}], failure=[{"request_range": {"key": b"big/000"}}]
    )
    with unharmed(member):
        assert member.root.at_once(paths.TXN, [swap], calls=300) == {"OK": 300}


def test_writes_that_read_much_are_answered_a_few_at_a_time(member: Member) -> None:
    read = {"request_range": {"key": b"big/", "range_end": b"big/015"}}
    write = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"k"}}, read])
    with unharmed(member):
        assert member.root.at_once(paths.TXN, [write], calls=30) == {"OK": 30}


def test_a_batch_whose_previous_values_do_not_fit_is_applied_once_and_answered(member: Member) -> None:
    async def swap_all() -> list[tuple[int, int]]:
        async with raftkv.aio.connect(member.root.endpoint, user="root", password="secret", timeout=WAIT_S) as kv:
            for number in range(32):
                await kv.put(f"swapped/{number}", VALUE)
            done = await asyncio.gather(*(kv.put(f"swapped/{at}", "s", previous=True) for at in range(32)))
            items = [item async for item in kv.range(prefix="swapped/")]
            return [(len(one.previous.value), item.version) for one, item in zip(done, items, strict=True)]

    with unharmed(member):
        assert asyncio.run(swap_all()) == [(len(VALUE), 2)] * 32
