"""The client on a program's grpcio channels. The fixture `transport` runs the tests of its guarantees on them, too.

docs/glossary.md explains *session*. `node` is the address of a one-node cluster. `store` is a `FakeStore`, a gRPC
server in this process, whose calls wait while its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
import io
import pickle
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import grpc
import pytest

import raftkv
from raftkv import Outcome
from raftkv.version import CLUSTER_VERSION
from tests.client.fakes import GRPC_OPTIONS, FakeStore
from tests.support import MAY_FORK, WAIT_S, eventually, wait_for
from tests.versions.clusters import wait_for_cluster_version

NewStore = Callable[..., Awaitable[FakeStore]]


class Recorder(grpc.UnaryUnaryClientInterceptor, grpc.StreamStreamClientInterceptor):
    """Records the methods that are called."""

    def __init__(self) -> None:
        self.methods: set[str] = set()

    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        self.methods.add(details.method.rpartition("/")[2])
        return continuation(details, request)

    intercept_stream_stream = intercept_unary_unary


@pytest.fixture
def channel(node: str) -> Iterator[grpc.Channel]:
    with grpc.insecure_channel(node.removeprefix("http://"), GRPC_OPTIONS) as channel:
        yield channel


@pytest.mark.long
def test_an_interceptor_sees_every_call(node: str, channel: grpc.Channel) -> None:
    wait_for_cluster_version([node], CLUSTER_VERSION)
    recorder = Recorder()

    with raftkv.connect(channels=grpc.intercept_channel(channel, recorder)) as kv:
        kv.get("grpcio/seen")  # The connection for watches is then a later one, whose cluster is checked.
        with kv.watch("grpcio/seen") as events:
            revision = kv.put("grpcio/seen", "1").revision
            assert events.next(timeout=WAIT_S).revision == revision
        assert kv.status("channel 1").revision >= revision
        assert kv.snapshot(io.BytesIO()) > 0

    assert recorder.methods == {"Check", "Identify", "OpenSession", "Batches", "Watch", "Status", "Snapshot"}


async def test_the_metadata_of_an_asyncio_interceptor_reaches_the_server(new_store: NewStore) -> None:
    class Bearer(grpc.aio.UnaryUnaryClientInterceptor):
        async def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
            return await continuation(details._replace(metadata=grpc.aio.Metadata(("authorization", "me"))), request)

    async def look(request: Any, context: Any) -> None:
        seen.update(context.invocation_metadata())

    seen: dict[str, str] = {}
    store = await new_store(sessions={})
    store.on_open = look
    async with (
        grpc.aio.insecure_channel(store.address, GRPC_OPTIONS, interceptors=[Bearer()]) as channel,
        raftkv.aio.connect(channels=channel) as kv,
    ):
        await kv.put("k", "v")

    assert seen["authorization"] == "me"


@pytest.mark.long
async def test_an_exception_of_an_interceptor_leaves_the_outcome_of_a_write_unknown(new_store: NewStore) -> None:
    class FailsAfterPut(grpc.UnaryUnaryClientInterceptor):
        def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
            response = continuation(details, request)
            if details.method.endswith("/Put"):
                raise ZeroDivisionError
            return response

    store = await new_store(batching=False)
    with grpc.insecure_channel(store.address, GRPC_OPTIONS) as channel:
        async with raftkv.aio.connect(channels=grpc.intercept_channel(channel, FailsAfterPut())) as kv:
            with pytest.raises(raftkv.Unavailable, match="raised ZeroDivisionError") as caught:
                await kv.put("k", "v")

    assert (caught.value.outcome, store.applied) == (Outcome.UNKNOWN, [b"k"])


@pytest.mark.long
async def test_a_write_without_a_session_moves_on_if_its_channel_has_no_connection(new_store: NewStore) -> None:
    """This is how an idle client of etcd finds out that its member has stopped."""
    stores = [await new_store(batching=False) for _ in range(2)]
    channels = [grpc.aio.insecure_channel(store.address, GRPC_OPTIONS) for store in stores]
    async with channels[0], channels[1], raftkv.aio.connect(channels=channels) as kv:
        await kv.put("before", "v")
        used = 0 if stores[0].applied else 1
        await stores[used].stop()
        await eventually(lambda: channels[used].get_state(True) is grpc.ChannelConnectivity.TRANSIENT_FAILURE)

        await kv.put("after", "v")

    assert stores[1 - used].applied == [b"after"]


@pytest.mark.long
def test_closing_the_client_ends_its_threads_but_not_the_channel(channel: grpc.Channel) -> None:
    before = set(threading.enumerate())
    with raftkv.connect(channels=channel) as kv, kv.lock("grpcio/lock"):
        kv.put("grpcio/kept", "1")

    wait_for(lambda: set(threading.enumerate()) <= before, "end of the threads")
    with raftkv.connect(channels=channel) as kv:
        assert kv.require("grpcio/kept").text == "1"


@pytest.mark.long
async def test_closing_a_channel_fails_its_calls_without_cancelling_their_callers(store: FakeStore) -> None:
    channel = grpc.aio.insecure_channel(store.address, GRPC_OPTIONS)
    store.may_proceed.clear()
    async with raftkv.aio.connect(channels=channel) as kv:
        write = asyncio.create_task(kv.put("k", "v"))
        await eventually(lambda: store.batches == [1])

        await channel.close()

        with pytest.raises(raftkv.Unavailable, match="the grpcio channel was closed") as caught:
            await write
    assert caught.value.outcome is Outcome.UNKNOWN


@pytest.mark.long
async def test_bad_channels_are_refused(channel: grpc.Channel, store: FakeStore) -> None:
    async with grpc.aio.insecure_channel(store.address, GRPC_OPTIONS) as of_asyncio:
        cases: list[tuple[dict[str, Any], str]] = [
            ({"channels": []}, "channels is empty"),
            ({"channels": store.address}, "channel 1 is of type str; allowed: a grpcio channel"),
            ({"channels": {1: channel}}, "the name of a channel must be a string"),
            ({"channels": [channel, of_asyncio]}, "channel 2 belongs to an event loop"),
            ({"channels": channel, "endpoints": store.address}, "endpoints cannot be combined with channels"),
            ({"channels": channel, "ca_cert": "ca.crt"}, "ca_cert cannot be combined with channels"),
        ]
        for arguments, text in cases:
            with pytest.raises(raftkv.ConfigError, match=text):
                raftkv.connect(**arguments)


def test_channels_without_grpcio_say_how_to_install_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "raftkv.client.transport.grpcio_channel", raising=False)
    monkeypatch.setitem(sys.modules, "grpc", None)

    with pytest.raises(raftkv.ConfigError, match=r"channels needs grpcio: .*pip install"):
        raftkv.connect(channels=[])


@pytest.mark.long
def test_a_client_on_channels_reaches_no_other_endpoint(channel: grpc.Channel, node: str) -> None:
    with raftkv.connect(channels={"m1": channel}) as kv, pytest.raises(raftkv.ConfigError, match="allowed: 'm1'"):
        kv.status(node)


@pytest.mark.long
def test_a_client_on_channels_cannot_be_pickled(channel: grpc.Channel) -> None:
    with raftkv.connect(channels=channel) as kv, pytest.raises(TypeError, match="connect again in the other process"):
        pickle.dumps(kv)


FORKING = """
import os, sys, grpc, raftkv

kv = raftkv.connect(channels=grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]))
kv.put("grpcio/grpcio", "before")
if not os.fork():
    try:
        kv.increment("grpcio/counter")
    except raftkv.Cancelled as error:
        print(error, flush=True)
    os._exit(0)
os.wait()
print(kv.require("grpcio/grpcio").text)  # The client is still open at the exit.
"""


@pytest.mark.long
def test_after_a_fork_only_the_parent_can_use_the_channels(node: str) -> None:
    command = [sys.executable, *MAY_FORK, "-c", FORKING, node.removeprefix("http://")]

    done = subprocess.run(command, timeout=60, capture_output=True, text=True, check=True)

    assert "grpcio channels do not survive a fork" in done.stdout
    assert done.stdout.endswith("before\n")
