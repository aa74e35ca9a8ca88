"""gRPC calls on the client port: deadlines, cancellation, sizes and errors.

The fixture `alone` is a cluster of one node, and `api` a client of it.
"""

from __future__ import annotations

import time
from typing import Any

import grpc
import pytest

from raftkv.pb import health_pb2, lock_pb2, rpc_pb2
from tests.server.calls_counted import calls_in_flight
from tests.server.grpc_api import Api, Failed
from tests.server.http2_client import speaking_http2
from tests.server.process import ServerProcess, Servers
from tests.server.streaming import Stream
from tests.server.watching import watching
from tests.support import wait_for

LOCK = "v3lockpb.Lock"
HEALTH = "/grpc.health.v1.Health/Watch"
MEGABYTE = 1 << 20


@pytest.fixture
def held(api: Api) -> bytes:
    """The name of a lock that another client holds."""
    name = b"held/%d" % time.monotonic_ns()
    assert not isinstance(api.call(LOCK, "Lock", lock_pb2.LockRequest(name=name)), Failed)
    return name


def queue_of(api: Api, lock: bytes) -> int:
    return int(api.kv(rpc_pb2.RangeRequest(key=lock + b"/", range_end=lock + b"0", count_only=True)).count)


@pytest.mark.long
def test_a_grpc_call_ends_at_its_deadline_and_releases_its_resources(
    alone: ServerProcess, api: Api, held: bytes
) -> None:
    began = time.monotonic()

    ended = api.call(LOCK, "Lock", lock_pb2.LockRequest(name=held), timeout_s=0.4)

    assert ended.code == "DEADLINE_EXCEEDED"
    assert 0.3 < time.monotonic() - began < 10.0
    wait_for(lambda: calls_in_flight(alone.endpoint, "Lock") == 0)
    wait_for(lambda: queue_of(api, held) == 1)


@pytest.mark.long
def test_a_cancelled_grpc_call_releases_its_resources(alone: ServerProcess, api: Api, held: bytes) -> None:
    lock = api.channel.unary_unary("/v3lockpb.Lock/Lock")
    waiting = lock.future(lock_pb2.LockRequest(name=held).SerializeToString())
    wait_for(lambda: queue_of(api, held) == 2)

    waiting.cancel()

    wait_for(lambda: calls_in_flight(alone.endpoint, "Lock") == 0)
    wait_for(lambda: queue_of(api, held) == 1)


@pytest.mark.long
def test_the_node_ends_a_grpc_stream_at_its_deadline(alone: ServerProcess) -> None:
    began = time.monotonic()
    with speaking_http2(alone.endpoint) as client:
        client.ask_often("/etcdserverpb.Watch/Watch", b"", 1, ("grpc-timeout", "300m"))
        client.read_until(lambda: client.statuses)

    assert client.statuses == {1: "4"}
    assert 0.2 < time.monotonic() - began < 10.0
    assert calls_in_flight(alone.endpoint, "Watch") == 0


@pytest.mark.long
@pytest.mark.parametrize("timeout", ["99999999H", "99999999M", "20S"])
def test_a_very_long_grpc_timeout_is_accepted(alone: ServerProcess, timeout: str) -> None:
    with speaking_http2(alone.endpoint) as client:
        client.ask_often(
            "/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"k").SerializeToString(), 1, ("grpc-timeout", timeout)
        )
        client.read_until(lambda: client.statuses)

    assert client.statuses == {1: "0"}


@pytest.mark.long
def test_an_oversized_message_ends_its_stream_for_client_and_server(alone: ServerProcess, api: Api) -> None:
    with watching(api) as stream:
        assert stream.created(b"k").created
        stream.send(bytes(20 * MEGABYTE))
        assert stream.next().code == "RESOURCE_EXHAUSTED"

        wait_for(lambda: calls_in_flight(alone.endpoint, "Watch") == 0)


@pytest.mark.parametrize("path", ["/etcdserverpb.KV/Nothing", "/etcdserverpb.KV/100%", "/nobody.Knows/This"])
def test_a_stream_to_an_unknown_method_is_refused_at_once(api: Api, etcd: Api, path: str) -> None:
    """Tools that use gRPC reflection wait for the response before they end their requests."""
    refusals = []
    for server in (api, etcd):
        stream = Stream(server, path, rpc_pb2.RangeResponse)
        refusals.append(stream.next())
        stream.close()

    assert refusals[0] == refusals[1]
    assert refusals[0].code == "UNIMPLEMENTED"


@pytest.mark.long
def test_a_compressed_grpc_request_is_accepted(api: Api) -> None:
    put = api.channel.unary_unary("/etcdserverpb.KV/Put")
    request = rpc_pb2.PutRequest(key=b"compressed", value=b"v" * 100_000)

    put(request.SerializeToString(), timeout=10.0, compression=grpc.Compression.Gzip)
    put(request.SerializeToString(), timeout=10.0, compression=grpc.Compression.Deflate)

    (kv,) = api.get(b"compressed").kvs
    assert (kv.value, kv.version) == (request.value, 2)


@pytest.mark.long
def test_a_request_that_is_too_large_after_decompression_is_refused(api: Api) -> None:
    put = api.channel.unary_unary("/etcdserverpb.KV/Put")
    request = rpc_pb2.PutRequest(key=b"compressed", value=bytes(100 * MEGABYTE)).SerializeToString()

    with pytest.raises(grpc.RpcError) as refused:
        put(request, timeout=10.0, compression=grpc.Compression.Gzip)

    assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


@pytest.mark.parametrize("size", [2 * MEGABYTE, 3 * MEGABYTE, 9 * MEGABYTE])
def test_an_oversized_grpc_request_is_refused_as_by_etcd(api: Api, etcd: Api, size: int) -> None:
    ours, theirs = (server.put(b"large", bytes(size)) for server in (api, etcd))

    assert ours == theirs


def health_watch(api: Api, service: str = "") -> Any:
    watch = api.channel.unary_stream(
        HEALTH,
        request_serializer=health_pb2.HealthCheckRequest.SerializeToString,
        response_deserializer=health_pb2.HealthCheckResponse.FromString,
    )
    return watch(health_pb2.HealthCheckRequest(service=service), timeout=20.0, wait_for_ready=True)


@pytest.mark.long
def test_a_grpc_health_watch_reports_that_the_node_stops(servers: Servers) -> None:
    serving = servers.start().ready()
    api = Api(serving.endpoint)
    states = (answer.status for answer in health_watch(api))
    while next(states) != health_pb2.HealthCheckResponse.SERVING:
        pass

    assert serving.stop() == 0

    assert next(states) == health_pb2.HealthCheckResponse.NOT_SERVING
    assert next(states, None) is None
    api.close()


@pytest.mark.long
def test_the_grpc_health_of_a_single_service_is_unknown(api: Api) -> None:
    watch = health_watch(api, "etcdserverpb.KV")
    assert next(watch).status == health_pb2.HealthCheckResponse.SERVICE_UNKNOWN
    watch.cancel()
