"""Clients that send many requests at once, read slowly, stay idle, or vanish: the node and all other clients
continue.

The fixture `alone` is a cluster of one node, and `api` a client of it.
"""

from __future__ import annotations

import os
import subprocess

import grpc
import pytest

from raftkv.pb import rpc_pb2
from tests.needs import needs
from tests.rigs.gauges import MIB, heap_bytes
from tests.server.calls_counted import calls_ended, calls_in_flight
from tests.server.grpc_api import Api, Failed
from tests.server.http2_client import speaking_http2
from tests.server.leasing import granted
from tests.server.process import WAIT_S, ServerProcess, Servers
from tests.support import wait_for

pytestmark = pytest.mark.long

MEGABYTE = 1 << 20
WATCH = "/etcdserverpb.Watch/Watch"


def test_five_thousand_puts_at_once_on_one_channel_all_succeed(api: Api) -> None:
    puts = [
        api.begin("etcdserverpb.KV", "Put", rpc_pb2.PutRequest(key=b"many/%04d" % number), timeout_s=30.0)
        for number in range(5_000)
    ]

    assert [answer for put in puts if isinstance(answer := put(), Failed)] == []
    assert api.kv(rpc_pb2.RangeRequest(key=b"many/", range_end=b"many0", count_only=True)).count == 5_000


def test_puts_are_applied_exactly_once_while_a_node_restarts(servers: Servers) -> None:
    """Requests that reach the node are answered. The others are refused in a way that lets every gRPC client repeat
    them.
    """
    url = f"http://127.0.0.1:{servers.ports(1)[0]}"
    serving = servers.start("--listen-client-urls", url).ready()
    api = Api(serving.endpoint)
    api.put(b"connected", b"")
    puts = []
    for number in range(4_000):
        if number == 1_000:
            serving.process.terminate()
        request = rpc_pb2.PutRequest(key=b"restart/%04d" % number)
        puts.append(api.begin("etcdserverpb.KV", "Put", request, timeout_s=2 * WAIT_S))
    assert serving.exit_code() == 0
    servers.start("--listen-client-urls", url).ready()

    assert [answer for put in puts if isinstance(answer := put(), Failed)] == []
    found = api.kv(rpc_pb2.RangeRequest(key=b"restart/", range_end=b"restart0")).kvs
    assert [kv.version for kv in found] == [1] * 4_000
    api.close()


async def test_a_thousand_watch_streams_share_one_connection(alone: ServerProcess, api: Api) -> None:
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"shared"))
    async with grpc.aio.insecure_channel(alone.endpoint) as channel:
        method = channel.stream_stream(WATCH, response_deserializer=rpc_pb2.WatchResponse.FromString)
        streams = [method() for _ in range(1_000)]
        for stream in streams:
            await stream.write(create.SerializeToString())
        assert all([(await stream.read()).created for stream in streams])

        revision = api.put(b"shared", b"v").header.revision

        assert {(await stream.read()).events[0].kv.mod_revision for stream in streams} == {revision}


def test_unread_grpc_responses_are_limited_and_block_no_other_client(alone: ServerProcess, api: Api) -> None:
    """With this much unread, further calls of the connection wait."""
    api.put(b"large", bytes(MEGABYTE))
    request = rpc_pb2.RangeRequest(key=b"large").SerializeToString()
    with speaking_http2(alone.endpoint) as client:
        ended = calls_ended(alone.endpoint, "Range")
        client.ask_often("/etcdserverpb.KV/Range", request, 20)  # More than the sockets' buffers hold.
        wait_for(lambda: calls_ended(alone.endpoint, "Range") == ended + 20)
        before = heap_bytes(alone.process.pid) / MIB
        client.ask_often("/etcdserverpb.KV/Range", request, 400)
        for _ in range(20):
            assert api.get(b"large").count == 1
        assert heap_bytes(alone.process.pid) / MIB - before < 50

        client.read_until(lambda: len(client.statuses) == 420)

    assert set(client.statuses.values()) == {"0"}
    assert {len(body) // MEGABYTE for body in client.bodies.values()} == {1}


def test_frequent_pings_do_not_end_a_connection(alone: ServerProcess) -> None:
    """Go's clients send a ping every 10 s, and more often after responses. Old servers closed such connections."""
    with speaking_http2(alone.endpoint) as client:
        for count in range(1, 5_001):
            client.h2.ping(count.to_bytes(8, "big"))
            if not count % 500:
                client.flush()
        client.read_until(lambda: client.pongs == 5_000)
        client.ask_often("/etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"k").SerializeToString(), 1)
        client.read_until(lambda: client.statuses)

    assert client.statuses == {1: "0"}


@needs("etcdctl")
def test_the_node_ends_the_streams_of_a_killed_client(alone: ServerProcess, api: Api) -> None:
    lease_id = granted(api, 3600)
    commands = [["watch", "killed"], ["lease", "keep-alive", f"{lease_id:x}"]]
    clients = [
        subprocess.Popen(
            ["etcdctl", "--endpoints", alone.endpoint, *command],
            env={"ETCDCTL_API": "3", "PATH": os.environ["PATH"]},
            stdout=subprocess.DEVNULL,
        )
        for command in commands
    ]
    for method in ("Watch", "LeaseKeepAlive"):
        wait_for(lambda method=method: calls_in_flight(alone.endpoint, method) == 1)

    for client in clients:
        client.kill()
        client.wait()

    for method in ("Watch", "LeaseKeepAlive"):
        wait_for(lambda method=method: calls_in_flight(alone.endpoint, method) == 0)
