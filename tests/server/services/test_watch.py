"""The Watch service on real nodes, compared with etcd, and clients that do not read.

The fixture `node` runs a test on each node of a cluster of three. `api` is a client of a one-node cluster.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
import uuid
from collections.abc import Callable
from itertools import permutations
from typing import Any

import grpc
import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths, rpc_pb2
from tests.needs import needs
from tests.rigs.gauges import MIB, heap_bytes
from tests.server.beside_etcd import NodeAndEtcd
from tests.server.grpc_api import Api, Failed
from tests.server.process import Servers
from tests.server.watching import WatchStream, watching
from tests.support import WAIT_S, wait_for

Script = Callable[[NodeAndEtcd, Api, WatchStream], list[Any]]
FILTERS = rpc_pb2.WatchCreateRequest


def beside(script: Script, both: NodeAndEtcd) -> None:
    """Run a script on etcd and on raftkv. Both must return the same."""
    collected = {}
    for api in (both.theirs, both.ours):
        with watching(api) as stream:
            answers = script(both, api, stream)
        for answer in answers if api is both.theirs else ():
            if answer.events:  # For old events, etcd's header has the current revision.
                answer.header.revision = answer.events[-1].kv.mod_revision
        collected[api] = [both.plain(api, answer) for answer in answers]
    assert collected[both.ours] == collected[both.theirs]


def put(both: NodeAndEtcd, api: Api, name: bytes, value: bytes = b"") -> int:
    revision: int = api.kv(both.put(name, value)).header.revision
    return revision


def lives_of_a_watch(both: NodeAndEtcd, api: Api, stream: WatchStream) -> list[Any]:
    answers = [stream.created(both.key(b"a"), prev_kv=True)]
    answers.append(stream.created(both.key(b"idle")))  # etcd 3.5 reports progress only on a stream with a watch.
    for value in (b"1", b"2"):
        put(both, api, b"a", value)
        answers.append(stream.next())
    put(both, api, b"b")
    api.kv(both.delete(b"a"))
    answers.append(stream.next())
    stream.cancel(0)
    answers.append(stream.next())
    stream.cancel(0)
    stream.cancel(77)
    stream.request_progress()
    return [*answers, stream.next()]


def ids(both: NodeAndEtcd, api: Api, stream: WatchStream) -> list[Any]:
    asked = [{}, {}, {"watch_id": 7}, {"watch_id": 7}, {"watch_id": 2}, {}, {"watch_id": -3}, {"watch_id": 0}]
    return [stream.created(both.key(b"a"), **options) for options in asked]


def ranges(both: NodeAndEtcd, api: Api, stream: WatchStream) -> list[Any]:
    answers = [stream.created(both.key(b"b"), both.key(b"a")), stream.created(both.key(b"b"), both.key(b"b"))]
    answers += [stream.created(both.key(b"m"), both.key(b"p")), stream.created(b""), stream.created(b"z", b"\0")]
    for name in (b"l", b"m", b"o", b"p"):
        put(both, api, name)
    return [*answers, stream.next(), stream.next()]


def history(both: NodeAndEtcd, api: Api, stream: WatchStream) -> list[Any]:
    first = put(both, api, b"h1")
    for name in (b"h2", b"x", b"h1"):
        put(both, api, name)
    api.kv(both.delete(b"h2"))
    answers = [stream.created(both.key(b"h"), both.key(b"i"), start_revision=first), stream.next()]
    answers += [stream.created(both.key(b"h1"), start_revision=first + 2, prev_kv=True), stream.next()]
    for kind in (FILTERS.NOPUT, FILTERS.NODELETE):
        answers += [stream.created(both.key(b"h"), both.key(b"i"), start_revision=first, filters=[kind]), stream.next()]
    return answers


def future(both: NodeAndEtcd, api: Api, stream: WatchStream) -> list[Any]:
    now = put(both, api, b"f")
    answers = [stream.created(both.key(b"f"), start_revision=now + 3)]
    for _ in range(4):
        put(both, api, b"f")
    return [*answers, stream.next(), stream.next()]


def transactions(both: NodeAndEtcd, api: Api, stream: WatchStream) -> list[Any]:
    answers = [stream.created(both.prefix, both.end, prev_kv=True)]
    put(both, api, b"t0")
    puts = [rpc_pb2.RequestOp(request_put=both.put(b"t%d" % number, b"v")) for number in range(3)]
    delete = rpc_pb2.RequestOp(request_delete_range=both.delete(b"gone"))
    api.kv(rpc_pb2.TxnRequest(success=[*puts, delete]))
    api.kv(rpc_pb2.DeleteRangeRequest(key=both.key(b"t"), range_end=both.key(b"u")))
    return [*answers, stream.next(), stream.next(), stream.next()]


def half_closed(both: NodeAndEtcd, api: Api, stream: WatchStream) -> list[Any]:
    answers = [stream.created(both.key(b"a"))]
    stream.send(rpc_pb2.WatchRequest())
    stream.stop_sending()
    put(both, api, b"a")
    return [*answers, stream.next()]


@pytest.mark.parametrize(
    "script", [lives_of_a_watch, ids, ranges, history, future, transactions, half_closed], ids=lambda f: f.__name__
)
def test_watch_streams_get_etcds_answers(script: Script, node: Api, etcd: Api) -> None:
    beside(script, NodeAndEtcd(node, etcd))


@pytest.mark.long
def test_a_stream_without_watches_answers_a_request_for_progress(api: Api) -> None:
    """etcd 3.7 does not answer."""
    revision = api.put(b"progress", b"").header.revision
    with watching(api) as stream:
        stream.request_progress()
        answer = stream.next()

    assert (answer.watch_id, answer.header.revision) == (-1, revision)


def test_watches_from_compacted_revisions_get_etcds_answers(servers: Servers, etcd: Api) -> None:
    def script(both: NodeAndEtcd, api: Api, stream: WatchStream) -> list[Any]:
        revisions = [put(both, api, b"c%d" % (number % 2)) for number in range(6)]
        api.kv(rpc_pb2.CompactionRequest(revision=revisions[3], physical=True))
        answers: list[Any] = []
        for start in (revisions[0], revisions[2], 1):
            answers += [stream.created(both.key(b"c1"), start_revision=start), stream.next()]
        for start in (revisions[3], revisions[4]):
            answers += [stream.created(both.key(b"c1"), start_revision=start, prev_kv=True), stream.next()]
        for answer in answers:
            if answer.compact_revision:
                answer.compact_revision -= revisions[3]
        return answers

    api = Api(servers.start().ready().endpoint)
    beside(script, NodeAndEtcd(api, etcd))
    api.close()


@pytest.mark.long
def test_a_watch_on_any_node_gets_the_writes_through_every_other(nodes: dict[str, Api]) -> None:
    prefix = uuid.uuid4().hex.encode()
    streams = {name: WatchStream(api) for name, api in nodes.items()}
    for stream in streams.values():
        assert stream.created(prefix, prefix + b"\xff").created
    expected = [
        (api.put(prefix + name.encode(), b"").header.revision, prefix + name.encode(), True)
        for name, api in nodes.items()
    ]
    for stream in streams.values():
        assert stream.events(3) == expected
        stream.close()


@pytest.mark.long
def test_a_new_watch_gets_no_event_of_an_earlier_acknowledged_write(node: Api) -> None:
    key = uuid.uuid4().hex.encode()
    with watching(node) as stream:
        for number in range(20):
            revision = node.put(key, b"%d" % number).header.revision
            created = stream.created(key, watch_id=number + 1)
            assert created.header.revision >= revision
            stream.cancel(number + 1)
            assert stream.next().canceled


@pytest.mark.long
def test_a_watch_of_raftkvs_client_starts_after_writes_acknowledged_by_other_nodes(nodes: dict[str, Api]) -> None:
    key = uuid.uuid4().hex.encode()
    for writer, watcher in permutations(nodes.values(), 2):
        with raftkv.connect(watcher.endpoint, timeout=WAIT_S) as kv:
            for _ in range(10):
                writer.put(key, b"before")
                with kv.watch(key) as batches:
                    after = writer.put(key, b"after").header.revision
                    assert batches.next(timeout=WAIT_S).revision == after


@pytest.mark.long
async def test_a_watch_gets_a_put_that_is_sent_before_its_creation_is_confirmed(node: Api) -> None:
    key = uuid.uuid4().hex.encode()
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=key)).SerializeToString()
    async with grpc.aio.insecure_channel(node.endpoint) as channel:
        for _ in range(20):
            stream = channel.stream_stream(paths.WATCH, None, rpc_pb2.WatchResponse.FromString)(timeout=WAIT_S)
            await stream.write(create)
            for value in (b"first", b"second"):
                await channel.unary_unary(paths.PUT)(rpc_pb2.PutRequest(key=key, value=value).SerializeToString())

            assert (await stream.read()).created
            assert (await stream.read()).events[0].kv.value == b"first"
            stream.cancel()


@pytest.mark.long
def test_a_malformed_watch_request_ends_only_its_own_stream(node: Api) -> None:
    with watching(node) as stream, watching(node) as other:
        stream.send(b"\xff\xff\xff")
        failed = stream.next()
        assert (type(failed), failed.code) == (Failed, "INTERNAL")
        assert other.created(b"a").created


@pytest.mark.long
def test_a_watch_that_requires_a_leader_fails_without_one(servers: Servers) -> None:
    """Not at once: otherwise a failover would end the watches of clients that connect during it."""
    # It waits three election timeouts before it refuses: long enough for a busy host to notice.
    api = Api(servers.alone_of_three("--election-timeout", "2000").ready().endpoint)
    refused = Failed("UNAVAILABLE", "etcdserver: no leader")
    with watching(api, (("hasleader", "true"),)) as stream:
        began = time.monotonic()
        stream.create(b"a")
        assert stream.next(20.0) == refused
        assert time.monotonic() - began > 0.5
    with watching(api, (("hasleader", "true"),)) as stream:
        stream.create(b"a")
        assert stream.next() == refused
    with watching(api) as patient:
        assert patient.created(b"a").created
    api.close()


@pytest.mark.long
def test_a_watch_that_requires_a_leader_ends_when_the_leader_is_lost() -> None:
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        cluster.up()
        api = Api(cluster.endpoints["n1"])
        with watching(api, (("hasleader", "true"),)) as stream, watching(api) as patient:
            assert stream.created(b"a").created
            assert patient.created(b"a").created
            cluster.kill("n2")
            cluster.kill("n3")
            assert stream.next(20.0) == Failed("UNAVAILABLE", "etcdserver: no leader")
            assert patient.created(b"b").created
        api.close()


@pytest.mark.long
def test_a_member_that_is_cut_off_ends_all_watches_and_takes_new_ones_after_its_return():
    """A waiter for a lock would otherwise stay first in the queue, with a lease that it renews elsewhere."""
    with LocalCluster.temporary(nodes=3) as cluster:
        cluster.up()
        api = Api(cluster.endpoints["n1"])
        with watching(api) as stream:
            assert stream.created(b"a").created
            cluster.partition("n1|n2,n3")
            assert "use another member" in stream.next(20.0).text
        cluster.heal()
        wait_for(lambda: not isinstance(api.put(b"a", b"v"), Failed))
        with watching(api) as stream:
            assert stream.created(b"a").created
        api.close()


@pytest.mark.long
def test_watches_do_not_delay_the_stop_of_a_node(servers: Servers) -> None:
    server = servers.start().ready()
    api = Api(server.endpoint)
    with watching(api) as stream:
        assert stream.created(b"a").created
        assert server.stop(signal.SIGTERM) == 0
        ended = stream.next()
        assert (type(ended), ended.code) == (Failed, "UNAVAILABLE")
    api.close()
    assert server.strange_lines == []


@pytest.mark.long
def test_too_many_watches_of_one_connection_are_refused_with_the_limit(servers: Servers) -> None:
    api = Api(servers.start("--max-watches-per-connection", "50").ready().endpoint)
    with watching(api) as stream:
        for number in range(60):
            stream.create(b"k%d" % number)
        answers = [stream.next() for _ in range(60)]
        assert [answer.canceled for answer in answers] == [False] * 50 + [True] * 10
        assert answers[-1].cancel_reason == (
            "etcdserver: too many watches: this connection has 50, the limit (--max-watches-per-connection)"
        )
        api.put(b"k49", b"still served")
        assert stream.events(1)[0][1] == b"k49"
    api.close()


@pytest.mark.long
@pytest.mark.real_starts
def test_events_for_a_watch_client_that_never_reads_are_limited_in_memory(servers: Servers) -> None:
    server = servers.start().ready()
    api, idle = Api(server.endpoint), Api(server.endpoint)
    method = idle.channel.stream_stream(
        "/etcdserverpb.Watch/Watch", rpc_pb2.WatchRequest.SerializeToString, rpc_pb2.WatchResponse.FromString
    )
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a", range_end=b"z"))
    silent = [method(iter([create])) for _ in range(20)]  # Nothing reads them, beyond what gRPC reads by itself.
    with watching(api) as stream:
        stream.created(b"a", b"z")
        api.put(b"k", bytes(1000))
        stream.events(1)
        before = heap_bytes(server.process.pid) / MIB
        for _ in range(80):  # 20 streams of 80 MB, if all unread events were kept.
            api.put(b"k", bytes(1_000_000))
            assert stream.events(1)[0][1] == b"k"
        grown = heap_bytes(server.process.pid) / MIB - before
    assert grown < 300, f"{grown:.0f} MiB more after 80 MB were put"
    for call in silent:
        call.cancel()
    api.close()
    idle.close()


@pytest.mark.long
def test_one_node_serves_ten_thousand_watches(servers: Servers) -> None:
    api = Api(servers.start().ready().endpoint)
    with watching(api) as stream:
        for number in range(5_000):
            stream.create(b"key/%05d" % number)
            stream.create(b"dir/%05d/" % number, b"dir/%05d0" % number)
        ids_made = {stream.next(60.0).watch_id for _ in range(10_000)}
        assert len(ids_made) == 10_000
        for number in range(0, 5_000, 100):
            api.put(b"key/%05d" % number, b"")
            api.put(b"dir/%05d/x" % number, b"")
        expected = [name for n in range(0, 5_000, 100) for name in (b"key/%05d" % n, b"dir/%05d/x" % n)]
        assert [key for _, key, _ in stream.events(100, 60.0)] == expected
    wait_for(lambda: api.put(b"key/00000", b"").header.revision > 0)
    api.close()


@needs("etcdctl")
def test_etcdctl_watch_works_with_raftkv(node: Api, etcd: Api) -> None:
    both = NodeAndEtcd(node, etcd)
    outputs = []
    for api in (both.theirs, both.ours):
        first = put(both, api, b"a", b"1")
        put(both, api, b"b", b"2")
        api.kv(both.delete(b"a"))
        command = ["etcdctl", "--endpoints", api.endpoint, "watch", both.prefix.decode(), "--prefix", "--prev-kv"]
        environment = {"ETCDCTL_API": "3", "PATH": os.environ["PATH"]}
        with subprocess.Popen(
            [*command, "--rev", str(first)], stdout=subprocess.PIPE, env=environment, text=True
        ) as process:
            assert process.stdout is not None
            lines = [process.stdout.readline() for _ in range(11)]
            process.kill()
        outputs.append(lines)
    assert outputs[0] == outputs[1]
