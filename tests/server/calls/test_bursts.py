"""A thousand simultaneous calls of any RPC: the node survives, stays within its memory, and answers other clients.

`small` and `large` are nodes with few and with many keys. A drill (`raftkv drill`) injects faults into a running
cluster.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import pytest
from google.protobuf.message import Message

from raftkv.net.grpc_messages import framed
from raftkv.net.http2 import frames, hpack
from raftkv.pb import election_pb2, health_pb2, lock_pb2, rpc_pb2, store_pb2
from raftkv.pb.services import methods
from raftkv.server.calls.long_reads import UNREAD_BYTES_MAX
from tests.rigs.gauges import heap_bytes
from tests.server.bursts import burst, first_status
from tests.server.grpc_api import Api, Failed
from tests.server.process import ServerProcess, servers_in
from tests.support import wait_for

pytestmark = pytest.mark.long

CALLS: Final = 1_000
CALLER_TIMEOUT_S: Final = 0.5
"""Timeout of a caller. Requests that wait too long are given up."""
MEMORY_BYTES_MAX: Final = 2 << 30
"""Limit for a node. The callers of a large store may together request eight times as much, and more."""
OTHERS_S: Final = 30.0
"""Time within which other clients are answered, during a burst and after it."""
REFUSED_S: Final = 4.0
"""Time after which the node refuses a long read without a deadline that is still waiting for its turn."""
VALUE: Final = bytes(1_000)

Range, Put, Txn, Op = rpc_pb2.RangeRequest, rpc_pb2.PutRequest, rpc_pb2.TxnRequest, rpc_pb2.RequestOp
EVERYTHING: Final = {"key": b"\0", "range_end": b"\0"}
READ: Final = Op(request_range=Range(**EVERYTHING))
COUNT: Final = Op(request_range=Range(**EVERYTHING, count_only=True))
WRITE: Final = Op(request_put=Put(key=b"written", value=VALUE, prev_kv=True))

REQUESTS: Final[dict[str, list[Message]]] = {
    "KV/Range": [READ.request_range, Range(key=b"key0")],
    "KV/RangeStream": [READ.request_range],
    "KV/Put": [WRITE.request_put],
    "KV/DeleteRange": [rpc_pb2.DeleteRangeRequest(key=b"key1", range_end=b"key2", prev_kv=True)],
    "KV/Txn": [Txn(success=[READ]), Txn(success=[COUNT] * 30), Txn(success=[WRITE, READ])],
    "Watch/Watch": [
        rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(**EVERYTHING, start_revision=1, prev_kv=True))
    ],
    "Lease/LeaseGrant": [rpc_pb2.LeaseGrantRequest(TTL=60)],
    "Cluster/MemberAdd": [rpc_pb2.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True)],
    "Lock/Lock": [lock_pb2.LockRequest(name=b"lock")],
    "Election/Campaign": [election_pb2.CampaignRequest(name=b"election", value=VALUE)],
    "Store/WaitForJobs": [store_pb2.WaitForJobsRequest(prefix=b"queue/", wait_ms=wait_ms) for wait_ms in (0, 60_000)],
    "Store/WaitForTurn": [store_pb2.WaitForTurnRequest(prefix=b"lock/", lease=1, create_revision=2**40, slots=1)],
    "Store/Batches": [
        store_pb2.NumberedRequest(
            number=1,
            batch=store_pb2.BatchRequest(
                commands=[store_pb2.Command(range=READ.request_range)] * 3
            ).SerializeToString(),
        )
    ],
}
"""Expensive requests. All other methods get an empty one."""

WAITING: Final = ("/Lock", "/Campaign", "/Observe", "/WaitForTurn")
"""Methods whose first response waits for another client."""
REFUSALS: Final = {"RESOURCE_EXHAUSTED"}
TIMEOUTS: Final = {"DEADLINE_EXCEEDED", "UNAVAILABLE"}
"""As in etcd, a write that times out at the node is UNAVAILABLE."""

READERS: Final = ("/etcdserverpb.KV", "/etcdserverpb.Watch", "/etcdserverpb.Maintenance", "/raftkv.store.Store")
"""Services whose work grows with the store."""
ELSEWHERE: Final = ("raftkv.peer.Peer", "raftkv.drill.Drill")

SERVED: Final = {service: list(of_service) for service, of_service in methods().items() if service not in ELSEWHERE} | {
    "grpc.health.v1.Health": ["Check", "Watch"]
}
PATHS: Final = [f"/{service}/{name}" for service, names in SERVED.items() for name in names]


@contextmanager
def node_with(keys: int, directory: Path) -> Iterator[ServerProcess]:
    """A cluster of one node. It collects no garbage, so memory in a reference cycle stays in every run."""
    (directory / "sitecustomize.py").write_text("import gc; gc.disable()")
    with servers_in(directory) as servers:
        node = servers.start(environment={"PYTHONPATH": f"{directory}:{Path(__file__).parents[3]}"}).ready()
        api = Api(node.endpoint)
        puts = [store_pb2.Command(put=Put(key=b"key%d" % number, value=VALUE)) for number in range(keys)]
        for first in range(0, keys, 1_000):
            assert not isinstance(api.batch(store_pb2.BatchRequest(commands=puts[first : first + 1_000])), Failed)
        api.close()
        yield node


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    with node_with(10, tmp_path_factory.mktemp("small")) as node:
        yield node


@pytest.fixture(scope="module")
def large(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    with node_with(16_000, tmp_path_factory.mktemp("large")) as node:
        yield node


async def burst_at(node: ServerProcess, path: str) -> None:
    requests = REQUESTS.get(path.rpartition(".")[2], [health_pb2.HealthCheckRequest()])

    def ask_patiently() -> str:
        return "OK" if path.endswith(WAITING) else first_status(node.endpoint, path, requests[0], OTHERS_S)

    def ask_meanwhile() -> None:
        assert_answers_others(node)
        assert ask_patiently() in usual | REFUSALS

    usual = {ask_patiently(), ask_patiently()}  # Some requests succeed only once.
    assert not usual & TIMEOUTS

    found = await burst(
        node.endpoint,
        node.process.pid,
        path,
        requests,
        count=CALLS,
        timeout_s=CALLER_TIMEOUT_S,
        meanwhile=ask_meanwhile,
    )

    assert set(found.answers) <= usual | REFUSALS | TIMEOUTS, found.answers
    assert found.peak_bytes < MEMORY_BYTES_MAX
    assert_answers_others(node)


def assert_answers_others(node: ServerProcess) -> None:
    api = Api(node.endpoint)
    assert not isinstance(api.put(b"other", b"v", timeout_s=OTHERS_S), Failed)
    assert api.get(b"other", timeout_s=OTHERS_S).kvs[0].value == b"v"
    api.close()
    assert not node.strange_lines


@pytest.mark.rotated
@pytest.mark.parametrize("path", PATHS)
async def test_a_node_answers_during_a_thousand_simultaneous_calls(small: ServerProcess, path: str) -> None:
    """Requests whose callers have given up must not be executed: other clients would wait for minutes."""
    await burst_at(small, path)


@pytest.mark.rotated
@pytest.mark.parametrize("path", [path for path in PATHS if path.startswith(READERS)])
async def test_a_node_answers_during_a_thousand_simultaneous_calls_for_large_data(
    large: ServerProcess, path: str
) -> None:
    await burst_at(large, path)


@pytest.mark.rotated
@pytest.mark.parametrize(("path", "requests"), [("/etcdserverpb.KV/Range", 1), ("/raftkv.store.Store/Batches", 10)])
def test_responses_to_a_client_that_does_not_read_are_limited(large: ServerProcess, path: str, requests: int) -> None:
    """Without a limit on responses that wait to be sent, one such client made a node use 16 GB."""
    headers = [
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", path.encode()),
        (b"content-type", b"application/grpc"),
    ]
    (request,) = REQUESTS[path.rpartition(".")[2]][:1]
    body = framed(request.SerializeToString()) * requests
    with ExitStack() as stack:

        def ask(times: int) -> None:
            silent = stack.enter_context(socket.create_connection(("127.0.0.1", large.client_port)))
            silent.sendall(frames.PREFACE + frames.settings({}))
            for number in range(1, 2 * times, 2):
                silent.sendall(
                    frames.frame(frames.HEADERS, frames.END_HEADERS, number, hpack.encode(headers))
                    + frames.frame(frames.DATA, frames.END_STREAM, number, body)
                )

        def is_full() -> bool:
            """On a busy host most of the calls are refused, and the server soon reads no more from this client."""
            ask(1)
            time.sleep(0.2)
            return heap_bytes(large.process.pid) > UNREAD_BYTES_MAX

        ask(CALLS)
        wait_for(is_full, "the limit of unread responses")
        time.sleep(REFUSED_S)

        assert_answers_others(large)
        assert heap_bytes(large.process.pid) < MEMORY_BYTES_MAX
    wait_for(lambda: heap_bytes(large.process.pid) < UNREAD_BYTES_MAX / 2)  # The memory returns to the system.
