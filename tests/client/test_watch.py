"""Watches of the client on etcd and on raftkv, through failures, forks and slow readers.

`node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import urllib.request
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.client.fakes import own_transport_only
from tests.client.watch_failovers import follow_through_kills
from tests.server.process import Servers, servers_in
from tests.support import wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("transport")]
WATCHES = "etcd_debugging_mvcc_watcher_total "
KILLS = 3
"""`python -m tests.client.watch_failovers --kills 100` runs more."""


def test_a_watch_returns_one_batch_per_revision_in_order(endpoint: str) -> None:
    with raftkv.connect(endpoint) as kv, kv.watch(prefix="order/", previous=True) as events:
        first = kv.put("order/a", "1").revision
        kv.txn().then(kv.op.put("order/a", "2"), kv.op.put("order/b", "3"), kv.op.put("elsewhere", "")).commit()
        kv.delete(prefix="order/")
        batches = [events.next(timeout=10) for _ in range(3)]

    seen = [(batch.revision - first, [(e.kind, e.key, e.value) for e in batch]) for batch in batches]
    assert seen == [
        (0, [("put", b"order/a", b"1")]),
        (1, [("put", b"order/a", b"2"), ("put", b"order/b", b"3")]),
        (2, [("delete", b"order/a", b""), ("delete", b"order/b", b"")]),
    ]
    before = [event.previous and event.previous.value for batch in batches for event in batch]
    assert before == [None, b"1", None, b"2", b"3"]


async def test_an_async_watch_can_start_at_an_old_revision(endpoint: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        first = (await kv.put("old/a", "1")).revision
        await kv.delete("old/a")
        await kv.put("old/a", "2")
        seen = []
        async with kv.watch("old/a", revision=first, only="put") as events:
            async for batch in events:
                seen += [event.value for event in batch]
                if len(seen) == 2:
                    break

    assert seen == [b"1", b"2"]


def test_a_watch_from_a_compacted_revision_names_the_first_available_one(endpoint: str) -> None:
    with raftkv.connect(endpoint) as kv:
        kv.put("compacted", "1")
        revision = kv.put("compacted", "2").revision
        kv.compact(revision)
        with kv.watch("compacted", revision=revision - 1) as events:
            with pytest.raises(raftkv.Compacted) as raised:
                events.next(timeout=10)
            assert raised.value.compact_revision == revision
            with pytest.raises(raftkv.Compacted):
                events.next(timeout=10)


def test_a_watch_reports_progress_on_request(endpoint: str) -> None:
    with raftkv.connect(endpoint) as kv, kv.watch("quiet", progress=True) as events:
        revision = kv.put("noise", "").revision
        events.request_progress()
        batch = events.next(timeout=10)

    assert (len(batch), batch.revision >= revision) == (0, True)


def test_a_timed_out_wait_on_a_watch_loses_no_event(endpoint: str) -> None:
    with raftkv.connect(endpoint) as kv, kv.watch("patience") as events:
        with pytest.raises(raftkv.DeadlineExceeded):
            events.next(timeout=0.05)
        kv.put("patience", "1")
        assert events.next(timeout=10).events[0].value == b"1"


def test_a_watch_starts_at_the_revision_of_its_creation(endpoint: str) -> None:
    with raftkv.connect(endpoint) as kv, raftkv.connect(endpoint) as other:
        kv.put("made", "before")
        events = kv.watch("made")
        other.put("made", "1")
        kv.put("made", "2")
        assert [events.next(timeout=10).events[0].value for _ in range(2)] == [b"1", b"2"]


async def test_a_watch_gets_writes_made_before_it_is_iterated(endpoint: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        await kv.put("made/async", "before")
        for number in range(20):
            events = kv.watch("made/async")
            await kv.put("made/async", str(number))
            assert (await events.next(timeout=10)).events[0].value == str(number).encode()


def test_leaving_the_loop_over_a_watch_ends_it(node: str) -> None:
    def watch_count() -> int:
        with urllib.request.urlopen(f"http://{node.removeprefix('http://')}/metrics", timeout=10) as metrics:
            (line,) = (one for one in metrics.read().decode().splitlines() if one.startswith(WATCHES))
        return int(float(line.split()[1]))

    with raftkv.connect(node) as kv:
        for _ in range(20):
            events = kv.watch("left")
            kv.put("left", "")
            for _batch in events:
                break
        del events
        wait_for(lambda: watch_count() == 0, "there are watches that nobody holds")


def test_closing_a_watch_from_another_thread_ends_its_iteration(endpoint: str) -> None:
    with raftkv.connect(endpoint) as kv, kv.watch("closing") as events:
        kv.put("closing", "1")
        closer = threading.Timer(0.2, events.close)
        heard = []
        for batch in events:
            heard.append(len(batch))
            closer.start()
        assert heard == [1]
        closer.join()
        with pytest.raises(raftkv.Cancelled):
            events.next()


async def test_closing_the_client_ends_its_watches(endpoint: str) -> None:
    kv = raftkv.aio.connect(endpoint)
    events = kv.watch("closing")
    await events.__aenter__()
    waiting = asyncio.create_task(events.next())
    await kv.close()
    with pytest.raises(raftkv.Cancelled):
        await waiting


def test_starting_a_watch_without_a_server_times_out() -> None:
    with (
        raftkv.connect("127.0.0.1:1", timeout=0.3) as kv,
        pytest.raises(raftkv.DeadlineExceeded, match="cannot connect"),
    ):
        kv.watch("a").next()


FORKING = """
import os, sys, raftkv
with raftkv.connect(sys.argv[1]) as kv, kv.watch("forked") as events:
    kv.put("forked", "before")
    child = os.fork()
    if child:
        kv.put("forked", "after")
    values = [events.next(timeout=20).events[0].value for _ in range(2)]
    assert values == [b"before", b"after"], values
    if not child:
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
"""


@own_transport_only
def test_a_watch_continues_in_parent_and_child_after_a_fork(node: str) -> None:
    """This runs in a process of its own because gRPC objects of other tests would not survive the fork."""
    done = subprocess.run(
        [sys.executable, "-c", FORKING, node], timeout=60, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr


async def test_a_slow_watch_gets_every_event_and_blocks_no_other(node: str) -> None:
    async with raftkv.aio.connect(node, timeout=60) as kv, kv.watch(prefix="slow/") as slow:
        await asyncio.gather(*(kv.put(f"slow/{number}", bytes(1000)) for number in range(15_000)))
        keys = set()
        while len(keys) < 15_000:
            keys |= {event.key for event in await slow.next(timeout=20)}


def test_a_watch_continues_after_its_server_restarted(tmp_path: Path) -> None:
    with servers_in(tmp_path) as servers:
        ports = servers.ports(1)
        flags = ("--listen-client-urls", f"http://127.0.0.1:{ports[0]}")
        server = servers.start(*flags).ready()
        with raftkv.connect(server.endpoint) as kv, kv.watch(prefix="r/") as events:
            kv.put("r/1", "")
            server.stop()
            server = Servers.start(servers, *flags).ready()
            kv.put("r/2", "", timeout=20)
            assert [events.next(timeout=20).events[0].key for _ in range(2)] == [b"r/1", b"r/2"]


def test_an_idle_watch_survives_a_compaction_and_a_restart(tmp_path: Path) -> None:
    with servers_in(tmp_path) as servers:
        flags = ("--listen-client-urls", f"http://127.0.0.1:{servers.ports(1)[0]}")
        server = servers.start(*flags).ready()
        with raftkv.connect(server.endpoint, timeout=20) as kv, kv.watch("quiet") as events:
            for number in range(10):
                revision = kv.put("noise", str(number)).revision
            kv.compact(revision)
            wait_for(lambda: events.revision >= revision, "it was not told how far it is")
            server.stop()
            Servers.start(servers, *flags).ready()
            kv.put("quiet", "1")
            assert events.next(timeout=20).events[0].value == b"1"


@pytest.fixture
def patient_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable pings, with which connections would detect a hung server after 8 s."""
    monkeypatch.setattr("raftkv.client.transport.channel.ASK_AFTER_S", 1000.0)


@pytest.mark.usefixtures("patient_connections")
def test_an_idle_watch_leaves_a_hung_server() -> None:
    """There are no other calls that could detect it."""
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        leader = cluster.up()
        hung, *others = (cluster.endpoints[name] for name in sorted(cluster.names, key=lambda name: name == leader))
        name = next(name for name, endpoint in cluster.endpoints.items() if endpoint == hung)
        with raftkv.connect([hung, *others]) as quiet, raftkv.connect(others) as kv, quiet.watch("k") as events:
            cluster.pause(name)
            kv.put("k", "1", timeout=20)
            assert events.next(timeout=20).events[0].value == b"1"
            cluster.resume(name)


@pytest.mark.usefixtures("patient_connections")
def test_a_watch_leaves_a_server_that_does_not_answer_other_calls() -> None:
    """The server hangs until the end of the test."""
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        hung = cluster.up()
        endpoints = [cluster.endpoints[name] for name in sorted(cluster.names, key=lambda name: name != hung)]
        with raftkv.connect(endpoints, timeout=20) as kv, kv.watch("k") as events:
            kv.put("k", "before")
            assert events.next(timeout=20).events[0].value == b"before"
            cluster.pause(hung)
            kv.put("k", "after")
            assert events.next(timeout=20).events[0].value == b"after"
            cluster.resume(hung)


def test_a_watch_loses_repeats_and_reorders_no_event_through_leader_kills(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.client.watches.watch_task.BUFFER_BYTES_MAX", 50_000)  # Unread watches pause.
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        cluster.start()
        told = follow_through_kills(cluster, kills=KILLS)
    assert told.kills == KILLS
    assert told.batches > 100
