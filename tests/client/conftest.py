"""A real etcd where one is installed, a raftkv node, and fake stores for tests of failures."""

from __future__ import annotations

import gc
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack
from typing import Any

import grpc
import pytest
import pytest_asyncio

import raftkv
from raftkv.client.threads.forwarding import finished
from raftkv.client.transport.silence import Silence
from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.net.endpoints import parse_endpoints
from raftkv.pb import store_pb2
from raftkv.version import CLUSTER_VERSION
from tests.client.fakes import GRPC_OPTIONS, FakeStore
from tests.client.in_namespace import add_namespace_user, enter_namespace, runs_in_namespace
from tests.needs import needs
from tests.server.etcd_process import etcd_in
from tests.server.process import servers_in
from tests.state.auth.signing_in import etcd_for_users
from tests.support import WAIT_S
from tests.versions.clusters import wait_for_cluster_version


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if runs_in_namespace(metafunc):
        cases = [pytest.param(False, id=pytest.HIDDEN_PARAM), pytest.param(True, id="shop", marks=pytest.mark.rotated)]
        metafunc.parametrize("is_in_namespace", cases, indirect=True)


@pytest.fixture(autouse=True)
def is_in_namespace(request: pytest.FixtureRequest) -> bool:
    """Whether this is the second run of a test; see `in_namespace.py`."""
    return getattr(request, "param", False)


@pytest.fixture
def etcd(request: pytest.FixtureRequest, needs_etcd: None, is_in_namespace: bool) -> Iterator[str]:
    """The URL of a real etcd of one node, with which the client's behaviour is compared."""
    yield from _store(request, "etcd", is_in_namespace)


@pytest.fixture
def node(request: pytest.FixtureRequest, is_in_namespace: bool) -> Iterator[str]:
    """The address of a raftkv cluster of one node."""
    yield from _store(request, "node", is_in_namespace)


def _store(request: pytest.FixtureRequest, name: str, is_in_namespace: bool) -> Iterator[str]:
    address = request.getfixturevalue(f"restricted_{name}" if is_in_namespace else f"open_{name}")
    with pytest.MonkeyPatch.context() as monkeypatch:  # Some tests undo the patches of the fixture `monkeypatch`.
        if is_in_namespace:
            enter_namespace(monkeypatch, address)
        yield address


@pytest.fixture(scope="session")
def open_etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with etcd_in(tmp_path_factory.mktemp("etcd")) as endpoint:
        yield f"http://{endpoint}"


@pytest.fixture(scope="package")
def open_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        yield servers.start().ready().endpoint


@pytest.fixture(scope="package")
def restricted_etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with etcd_for_users(tmp_path_factory.mktemp("etcd")) as endpoint:
        add_namespace_user(endpoint)
        yield f"http://{endpoint}"


@pytest.fixture(scope="package")
def restricted_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        endpoint = servers.start().ready().endpoint
        wait_for_cluster_version([endpoint], CLUSTER_VERSION)
        add_namespace_user(endpoint)
        yield endpoint


@pytest.fixture(params=["raftkv", pytest.param("etcd", marks=needs("etcd"))])
def endpoint(request: pytest.FixtureRequest) -> str:
    """Runs a test on raftkv and on etcd."""
    address: str = request.getfixturevalue("node" if request.param == "raftkv" else "etcd")
    return address


@pytest.fixture(params=["own", pytest.param("grpcio", marks=pytest.mark.long)])
def transport(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Runs a test on both transports. For grpcio, both functions `connect` turn their endpoints into channels."""
    closing = ExitStack()

    def on_channels(connect: Callable[..., Any], make: Callable[[str], Any]) -> Callable[..., Any]:
        return lambda endpoints, **options: connect(
            channels={address: make(address) for address in parse_endpoints(endpoints)}, **options
        )

    def blocking_channel(address: str) -> grpc.Channel:
        return closing.enter_context(grpc.insecure_channel(address, GRPC_OPTIONS))

    def asyncio_channel(address: str) -> grpc.aio.Channel:
        channel = grpc.aio.insecure_channel(address, GRPC_OPTIONS)
        closing.callback(lambda: finished(channel.close()))
        return channel

    if request.param == "grpcio":
        # Tests expect the first endpoint to be used, and its health check can be slow on a busy host.
        monkeypatch.setattr("raftkv.client.transport.pool.STAGGER_S", 1.0)
        monkeypatch.setattr(raftkv, "connect", on_channels(raftkv.connect, blocking_channel))
        monkeypatch.setattr(raftkv.aio, "connect", on_channels(raftkv.aio.connect, asyncio_channel))
    with closing:
        yield


@pytest.fixture
def kv(endpoint: str) -> Iterator[raftkv.Client]:
    """A client of the endpoint."""
    with raftkv.connect(endpoint) as client:
        yield client


@pytest.fixture
def patient_leaving(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give clients on a busy host more time to tell the servers when they release a lock or close."""
    monkeypatch.setattr("raftkv.client.coordination.contender.CLEANUP_S", WAIT_S)
    monkeypatch.setattr("raftkv.client.transport.engine.LAST_S", WAIT_S)


@pytest.fixture
def long_stall_for_single_endpoint(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tests hold calls at a fake store and count them. On a busy host, a client would take that for silence."""
    monkeypatch.setattr(
        "raftkv.client.transport.pool.Silence", lambda stall_s, count: Silence(stall_s if count > 1 else WAIT_S, count)
    )


@pytest_asyncio.fixture(loop_scope="function")
async def new_store(long_stall_for_single_endpoint: None) -> AsyncIterator[Callable[..., Awaitable[FakeStore]]]:
    """Creates fake stores that end with the test."""
    stores: list[FakeStore] = []
    ports = ExitStack()
    """Reserved until then, because a store may be stopped and another one started on its port."""

    async def make(
        *, port: int = 0, batching: bool = True, sessions: dict[tuple[int, int], store_pb2.Answer] | None = None
    ) -> FakeStore:
        stores.append(FakeStore(batching=batching, sessions=sessions))
        if not port:
            (holder,) = hold_ports(1)
            port = port_of(ports.enter_context(holder))
        return await stores[-1].start(port)

    yield make
    for store in stores:
        await store.stop()
    ports.close()


@pytest_asyncio.fixture(loop_scope="function")
async def store(new_store: Callable[..., Awaitable[FakeStore]]) -> FakeStore:
    """A fake store that supports batches."""
    return await new_store()


@pytest.fixture
def collected():
    """Tracebacks of interrupts keep coroutines that never began. Their warnings must not fail a later test."""
    gc.collect()  # A finalizer of an earlier test's client would swallow an interrupt.
    yield
    gc.collect()
