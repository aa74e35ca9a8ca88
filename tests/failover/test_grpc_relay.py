"""Members that reach each other only through stock grpcio, which parses every message with the generated classes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import grpc
import pytest
from google.protobuf.message import DecodeError, Message

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import peer_pb2
from raftkv.pb.services import Method, methods
from tests.support import PROGRAM_S, free_port
from tests.versions.clusters import assert_same_data, wait_for_log

pytestmark = pytest.mark.long

ENTRIES = 700
"""Enough for a snapshot: the log is compacted in steps of 256 entries."""
CHANNEL_OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
"""With its own pool, a new channel connects at once, and does not inherit the backoff of an earlier one."""


class Relay:
    """Forwards calls of the peer service. Only what the generated classes have parsed reaches the other side."""

    def __init__(self) -> None:
        self.fields: set[str] = set()
        """The fields that were seen, such as `Frame.packed`."""
        self.unparsed: list[bytes] = []

    @contextmanager
    def serving(self, port: int, target_url: str) -> Iterator[None]:
        handlers = {
            name: grpc.stream_stream_rpc_method_handler(  # On the wire, a unary call is a stream of one message.
                partial(self._forward, method, target_url.removeprefix("http://")),
                request_deserializer=self._parser(method.request_type),
                response_serializer=method.response_type.SerializeToString,
            )
            for name, method in methods()["raftkv.peer.Peer"].items()
        }
        with ThreadPoolExecutor(32) as threads:
            server = grpc.server(threads, [grpc.method_handlers_generic_handler("raftkv.peer.Peer", handlers)])
            server.add_insecure_port(f"127.0.0.1:{port}")
            server.start()
            try:
                yield
            finally:
                server.stop(None).wait()

    def _forward(
        self, method: Method, target: str, requests: Iterator[Message], context: grpc.ServicerContext
    ) -> Iterator[Message]:
        with grpc.insecure_channel(target, CHANNEL_OPTIONS) as channel:
            call = channel.stream_stream(
                method.path,
                request_serializer=method.request_type.SerializeToString,
                response_deserializer=self._parser(method.response_type),
            )(requests)
            if not context.add_callback(call.cancel):  # The caller has gone already.
                return
            try:
                yield from call
            except grpc.RpcError:
                context.abort(call.code(), call.details())

    def _parser(self, kind: type[Message]) -> Callable[[bytes], Message]:
        def parse(data: bytes) -> Message:
            try:
                message = kind.FromString(data)
            except DecodeError:
                self.unparsed.append(data)
                raise
            message.DiscardUnknownFields()
            for part in (message, *(message.messages if isinstance(message, peer_pb2.Frame) else ())):
                self.fields.update(f"{part.DESCRIPTOR.name}.{field.name}" for field, _ in part.ListFields())
            return message

        return parse


@contextmanager
def relayed_cluster(directory: Path, relay: Relay, *flags: str) -> Iterator[LocalCluster]:
    ports = {name: free_port() for name in ("n1", "n2", "n3")}
    dials = [f"--peer-dial={name}=127.0.0.1:{port}" for name, port in ports.items()]
    with ExitStack() as stack:
        cluster = LocalCluster.create(directory, proxy=False, flags=[*dials, *flags], with_reaper=True)
        stack.enter_context(cluster)
        for name, port in ports.items():
            stack.enter_context(relay.serving(port, cluster.peer_url(name)))
        cluster.up()
        yield cluster


def test_a_failover_and_a_snapshot_pass_through_a_grpcio_relay_that_parses_every_message(tmp_path: Path) -> None:
    relay = Relay()
    with relayed_cluster(tmp_path / "cluster", relay, "--snapshot-count", "1") as cluster:
        old_leader = cluster.wait_for_leader()
        survivors = [endpoint for name, endpoint in cluster.endpoints.items() if name != old_leader]

        cluster.kill(old_leader)
        with raftkv.connect(survivors, timeout=PROGRAM_S) as kv:
            for number in range(ENTRIES):
                kv.put(f"key/{number}", bytes(number))
            for endpoint in survivors:
                kv.maintenance.defragment(endpoint)  # Commits the state, after which the log is compacted.
        cluster.restart(old_leader)

        wait_for_log(cluster, old_leader, "installing a snapshot")
        assert_same_data(cluster)
    assert relay.unparsed == []
    assert relay.fields >= {"Frame.packed", "Frame.claim", "Message.vote_request", "SnapshotChunk.sha256"}
