"""The client on a server with the changes of etcd 3.6 and 3.7, which a proxy in front of a raftkv node imitates.

`node` is the address of a one-node cluster.
"""

from __future__ import annotations

import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc
import pytest

import raftkv
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths, rpc_pb2
from tests.client.fakes import GRPC_OPTIONS
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


class Proxy(grpc.GenericRpcHandler):
    """Serves only etcd's methods, leaves leases out of responses to `keys_only`, and counts the calls."""

    def __init__(self, channel, *, is_learner):
        self.address = ""
        self.calls = Counter()
        self._channel = channel
        self._is_learner = is_learner

    def service(self, details):
        if not details.method.startswith("/etcdserverpb."):
            return None
        return grpc.stream_stream_rpc_method_handler(lambda *call: self._forward(details.method, *call))

    def _forward(self, path, requests, context):
        self.calls[path] += 1
        if self._is_learner and path != paths.STATUS:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")
        if path in (paths.RANGE, paths.TXN):
            request = next(requests)
            yield without_leases(path, request, self._channel.unary_unary(path)(request, timeout=WAIT_S))
            return
        responses = self._channel.stream_stream(path)(requests)
        context.add_callback(responses.cancel)
        try:
            yield from responses
        except grpc.RpcError as error:
            context.abort(error.code(), error.details())


def without_leases(path, raw_request, raw_response):
    """`FastKeysOnly` in server/etcdserver/txn/range.go of etcd 3.7."""
    if path == paths.RANGE:
        response = rpc_pb2.RangeResponse.FromString(raw_response)
        ranges = [(rpc_pb2.RangeRequest.FromString(raw_request), response)]
    else:
        txn, response = rpc_pb2.TxnRequest.FromString(raw_request), rpc_pb2.TxnResponse.FromString(raw_response)
        steps = zip(txn.success if response.succeeded else txn.failure, response.responses, strict=True)
        ranges = [(asked.request_range, found.response_range) for asked, found in steps]
    for asked, found in ranges:
        if asked.keys_only and asked.sort_target != rpc_pb2.RangeRequest.VALUE:
            for one in found.kvs:
                one.lease = 0
    return response.SerializeToString()


@contextmanager
def proxy_to(node, *, is_learner=False):
    with grpc.insecure_channel(node, GRPC_OPTIONS) as channel, ThreadPoolExecutor(32) as threads:
        proxy = Proxy(channel, is_learner=is_learner)
        server = grpc.server(threads, [proxy], options=[("grpc.so_reuseport", 0)])
        proxy.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        try:
            yield proxy
        finally:
            server.stop(None).wait()


@pytest.fixture
def proxy(node):
    with proxy_to(node) as proxy:
        yield proxy


@pytest.fixture
def kv(proxy, patient_leaving):
    with raftkv.connect(proxy.address, timeout=WAIT_S) as client:
        yield client


@pytest.fixture(params=["alone", "among other keys"])
def name(request, kv):
    name = uuid.uuid4().hex
    if request.param != "alone":
        kv.put(f"{name}/42", "looks like a member, but has no lease")
        kv.put(f"{name}/soup", "leek")
    return name


def test_a_client_that_waits_for_a_lock_on_etcd_3_7_keeps_its_place(kv, node, proxy, name):
    tokens = []

    def wait():
        with kv.lock(name, timeout=WAIT_S) as lock:
            tokens.append(lock.fencing_token)

    waiting = threading.Thread(target=wait)
    with raftkv.connect(node) as other, other.lock(name, timeout=WAIT_S) as holder:
        waiting.start()
        wait_for(lambda: proxy.calls[paths.WATCH], "a watch of the holder's key")
        assert (tokens, proxy.calls[paths.TXN]) == ([], 1)
    waiting.join(WAIT_S)

    assert tokens[0] > holder.fencing_token


def test_a_held_lock_on_etcd_3_7_is_refused_without_waiting(kv, name):
    with kv.lock(name, timeout=WAIT_S):
        assert not kv.lock(name).acquire(blocking=False)


def test_an_election_on_etcd_3_7_has_its_leader(kv, name):
    with kv.election(name) as election:
        election.campaign("us", timeout=WAIT_S)

        assert kv.election(name).leader().text == "us"


def test_a_semaphore_on_etcd_3_7_gives_out_exactly_its_slots(kv, name):
    semaphore = kv.semaphore(name, 2, timeout=WAIT_S)

    with semaphore, semaphore, pytest.raises(raftkv.DeadlineExceeded):
        kv.semaphore(name, 2, timeout=0.2).__enter__()


def test_the_client_goes_on_to_the_next_endpoint_if_a_learner_of_etcd_refuses(node, monkeypatch):
    monkeypatch.setattr("raftkv.client.transport.pool.STAGGER_S", WAIT_S)
    with proxy_to(node, is_learner=True) as learner, raftkv.connect([learner.address, node], timeout=WAIT_S) as kv:
        kv.put("past a learner", "once")

        assert kv.get("past a learner").version == 1
    assert learner.calls[paths.PUT] == 1


def test_commands_go_on_to_the_next_endpoint_if_a_learner_of_etcd_refuses(node):
    timeouts = Timeouts(call_s=WAIT_S, dial_s=WAIT_S)
    with proxy_to(node, is_learner=True) as learner, Caller([learner.address, node], timeouts) as caller:
        put = caller.call(paths.PUT, key=b"command past a learner")

    assert put.header.revision
    assert learner.calls == {paths.PUT: 1}
