"""A connection that hangs does not keep a client from dialing again, and a slow one still gets its time.

`node` is the address of a one-node cluster. `store` is a `FakeStore`, a gRPC server in this process, whose calls wait
while its event `may_proceed` is cleared. `relays_to` puts TCP relays with adjustable faults before servers.
"""

import asyncio
import itertools
import signal
import socket
import time
from contextlib import AsyncExitStack

import pytest

import raftkv
from raftkv.client.scheduling.attempts import REPORT_S
from raftkv.client.transport.access import Access
from raftkv.client.transport.channel import Channel
from raftkv.client.transport.endpoint import Endpoint
from tests.certificate_files import Authority
from tests.client.bad_network import relays_to
from tests.client.balancer import load_balancer
from tests.server.process import servers_in
from tests.support import WAIT_S, eventually


@pytest.fixture
def long_stall_for_single_endpoint():
    """Overrides the fixture of conftest.py that lengthens the timeouts, because these tests use the real ones."""


@pytest.fixture
def long_attempts(monkeypatch):
    """The first connection of an attempt outlasts the test."""
    monkeypatch.setattr(Endpoint, "limit_s", lambda *_: 10 * WAIT_S)


def waits_in_an_outage(endpoint, least_s, **options):
    waits = []
    for _ in range(8):
        limit_s = endpoint.limit_s(least_s)
        waits += endpoint.waits_s(limit_s, **options)
        endpoint.timed_out(limit_s)
    return waits


@pytest.mark.parametrize("least_s", [1, 2, 30])
@pytest.mark.parametrize("is_only", [True, False])
def test_a_client_dials_again_before_other_workers_repeat_its_jobs(is_only, least_s):
    waits = waits_in_an_outage(Endpoint("a:1", is_only=is_only), least_s)

    assert min(waits) >= 1
    assert max(waits) <= REPORT_S - 0.5


def test_a_client_with_one_address_dials_five_times_within_the_default_timeout():
    waits = waits_in_an_outage(Endpoint("a:1", is_only=True), 2, stall_s=0.5)

    assert waits[0] == 0.5
    assert min(waits[1:]) >= 1
    assert sum(waits[:4]) <= 4.1


def test_a_client_does_not_hurry_on_a_link_that_is_known_to_be_slow():
    endpoint = Endpoint("a:1", is_only=True)
    endpoint.connected(0.6, 0)

    assert min(waits_in_an_outage(endpoint, 2, stall_s=0.5)) >= 1


@pytest.mark.long
async def test_a_first_call_succeeds_although_a_balancer_chooses_a_hanging_member_twice(store, long_attempts):
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        members = itertools.chain([f"127.0.0.1:{hanging.getsockname()[1]}"] * 2, itertools.repeat(store.address))
        async with load_balancer(lambda: next(members)) as address, raftkv.aio.connect(address, timeout=WAIT_S) as kv:
            assert await kv.get("k") is None


@pytest.mark.long
@pytest.mark.parametrize("trouble", ["ignored", "preface-only"])
async def test_a_call_ends_when_a_proxy_has_a_server_again(store, long_attempts, monkeypatch, trouble):
    monkeypatch.setattr("raftkv.client.transport.endpoint.REDIAL_S", 0.2)
    with relays_to([store.address]) as network:
        network.new_connections = trouble
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S) as kv:
            get = asyncio.ensure_future(kv.get("k"))
            await eventually(lambda: len(network.accepted_at) >= 7)
            await eventually(lambda: network.ignored_count <= 4)
            network.new_connections = "served"

            assert await get is None
            await eventually(lambda: network.ignored_count <= 1)  # A preface-only connection stays until its call ends.


@pytest.mark.long
async def test_a_client_dials_the_new_address_of_a_name(store, long_attempts, monkeypatch):
    new = ("127.0.0.1", int(store.address.rpartition(":")[2]))
    with socket.create_server(("127.0.0.2", new[1])) as hanging:
        monkeypatch.setattr("raftkv.net.lookup._names", {})
        found = itertools.chain([hanging.getsockname()], itertools.repeat(new))
        monkeypatch.setattr("raftkv.net.lookup.addresses_of", lambda *_: [(socket.AF_INET, next(found))])

        async with raftkv.aio.connect(f"localhost:{new[1]}", timeout=WAIT_S) as kv:
            assert await kv.get("k") is None


@pytest.mark.long
@pytest.mark.parametrize("later_ones", ["ignored", "refused"])
async def test_a_slow_first_connection_outlasts_later_ones(store, long_attempts, monkeypatch, later_ones):
    monkeypatch.setattr("raftkv.client.transport.endpoint.REDIAL_S", 0.1)
    with relays_to([store.address]) as network:
        network.round_trip_s = 0.6
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S) as kv:
            get = asyncio.ensure_future(kv.get("k"))
            await eventually(lambda: network.accepted_at)
            network.new_connections = later_ones

            assert await get is None


@pytest.mark.long
async def test_a_client_does_not_dial_again_because_its_own_event_loop_was_blocked(node, long_attempts, monkeypatch):
    monkeypatch.setattr("raftkv.client.transport.endpoint.REDIAL_S", WAIT_S)
    dials = []

    async def dial(*_):
        dials.append(None)
        time.sleep(0.7)  # noqa: ASYNC251 - as by the handshakes of many clients in this process
        for _ in range(8):
            await asyncio.sleep(0)
        return channel

    channel = await Channel.connect(node, None)
    monkeypatch.setattr(Access, "dial", dial)
    async with raftkv.aio.connect(node, timeout=WAIT_S) as kv:
        await kv.get("k")

    assert len(dials) == 1


@pytest.mark.long
async def test_a_client_stops_dialing_when_its_connection_answers_again(store, long_attempts):
    with relays_to([store.address]) as network:
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S) as kv:
            await kv.get("k")
            network.new_connections = "ignored"
            store.may_proceed.clear()
            get = asyncio.ensure_future(kv.get("k"))
            await eventually(lambda: network.ignored_count)

            store.may_proceed.set()
            await get

            await eventually(lambda: not network.ignored_count)


@pytest.mark.long
@pytest.mark.parametrize("count", [15, pytest.param(150, marks=pytest.mark.before_release)])
async def test_clients_with_tls_keep_their_leases_through_pauses_with_few_connections(tmp_path, monkeypatch, count):
    authority = Authority(tmp_path / "certificates")
    certificate, key = authority.issue("node", hosts=["127.0.0.1"])
    dials, dial = [], Access.dial
    monkeypatch.setattr(Access, "dial", lambda access, *where: dials.append(id(access)) or dial(access, *where))
    async with AsyncExitStack() as stack:
        servers = stack.enter_context(servers_in(tmp_path))
        url = f"https://127.0.0.1:{servers.ports(1)[0]}"
        flags = "--listen-client-urls", url, "--cert-file", str(certificate), "--key-file", str(key)
        node = servers.start(*flags).ready()
        options = {"ca_cert": authority.file, "timeout": WAIT_S}
        clients = [await stack.enter_async_context(raftkv.aio.connect(url, **options)) for _ in range(count)]
        leases = [await stack.enter_async_context(kv.lease(15)) for kv in clients]

        for pause_s in (1.5, 3.5):
            dials.clear()
            node.process.send_signal(signal.SIGSTOP)
            asyncio.get_running_loop().call_later(pause_s, node.process.send_signal, signal.SIGCONT)
            await asyncio.gather(*(kv.get("k") for kv in clients))

            assert len(dials) <= 4 * count
            assert not any(lease.lost.is_set() for lease in leases)
