"""A follower whose disk hangs refuses requests, as clients, balancers and monitors see it.

A drill (`raftkv drill`) injects faults into a running cluster.
"""

from contextlib import closing
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import grpc
import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.net.grpc_messages import GO_CLIENT_HEADER
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.drill_pb2 import BreakRequest, Fault
from raftkv.pb.health_pb2 import HealthCheckResponse
from raftkv.server.services.health import CHECK_PATH
from tests.server.grpc_api import Api
from tests.support import wait_for

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def endpoint():
    with LocalCluster.temporary(nodes=3, proxy=False, flags=("--enable-drills",)) as cluster:
        leader = cluster.up()
        sick = next(name for name in cluster.names if name != leader)
        with closing(Api(cluster.endpoint(sick))) as api:
            api.call("raftkv.drill.Drill", "Break", BreakRequest(fault=Fault.DISK_STALL, duration_ms=60_000))
            wait_for(lambda: "use another member" in str(api.put(b"k", b"v")), "a refusal", timeout_s=40)
        yield cluster.endpoint(sick)
        cluster.kill(sick)


def test_all_health_checks_report_a_member_that_refuses(endpoint):
    get = build_opener(ProxyHandler({})).open

    with grpc.insecure_channel(endpoint) as channel:
        health = HealthCheckResponse.FromString(channel.unary_unary(CHECK_PATH)(b"", timeout=10))
    assert health.status == HealthCheckResponse.NOT_SERVING
    with get(f"http://{endpoint}/metrics") as metrics:
        assert b"\nraftkv_serving 0" in metrics.read()
    with pytest.raises(HTTPError) as raised:
        get(f"http://{endpoint}/readyz")
    with raised.value as response:
        assert b"use another member" in response.read()


@pytest.mark.parametrize(("agent", "has_header"), [("other", False), ("other", True), ("grpc-go/1.71.1", False)])
def test_only_later_writes_of_the_go_client_are_refused_so_that_grpc_repeats_them(endpoint, agent, has_header):
    request, texts = rpc_pb2.PutRequest(key=b"k").SerializeToString(), []
    is_go = has_header or agent != "other"
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.primary_user_agent", agent)]

    with grpc.insecure_channel(endpoint, options) as channel:
        for _ in range(3):
            with pytest.raises(grpc.RpcError) as raised:
                channel.unary_unary(paths.PUT)(request, metadata=[(GO_CLIENT_HEADER, "3.5")] * has_header, timeout=10)
            assert raised.value.code() is grpc.StatusCode.UNAVAILABLE
            texts.append(raised.value.details())

    assert ["use another member" in text for text in texts] == [True, True, not is_go]
