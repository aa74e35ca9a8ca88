"""A client keeps its connection until it is broken or another one has answered, and paces its attempts.

`node` is the address of a one-node cluster. `store` is a `FakeStore`, a gRPC server in this process, whose calls wait
while its event `may_proceed` is cleared. `relays_to` puts TCP relays with adjustable faults before servers.
"""

import itertools
import socket
import time
from contextlib import nullcontext, suppress

import pytest

import raftkv
from raftkv import Limits
from raftkv.client.transport.endpoint import Endpoint
from raftkv.errors import Code
from tests.client.bad_network import no_name_server, relays_to
from tests.client.fakes import failure
from tests.support import WAIT_S, eventually

SHORT_STALL_OPTIONS = {"timeout": WAIT_S, "limits": Limits(stall_s=0.05)}


@pytest.fixture
def long_stall_for_single_endpoint():
    """These tests use the real limits."""


@pytest.mark.long
@pytest.mark.parametrize("trouble", ["no name server", "refused", "ignored", "preface-only"])
async def test_calls_and_watches_keep_a_silent_connection_while_no_other_answers(store, caplog, monkeypatch, trouble):
    for name in ("watches.watch_pool.QUIET_S", "watches.watch_pool.LIFE_S", "transport.channel.ASK_AFTER_S"):
        monkeypatch.setattr(f"raftkv.client.{name}", 0.05)
    monkeypatch.setattr("raftkv.client.transport.channel.SIGN_S", 0.05)
    with relays_to([store.address]) as network:
        async with raftkv.aio.connect(network.endpoints, **SHORT_STALL_OPTIONS) as kv, kv.watch("k"):
            with no_name_server() if trouble == "no name server" else nullcontext():
                network.new_connections = "refused" if trouble == "no name server" else trouble
                await kv.put("first", "")
                await eventually(lambda: store.watching == 1)
                caplog.clear()

                network.round_trip_s = 0.5
                await kv.put("slow", "")
                network.round_trip_s = 0
                await kv.put("later", "")

    assert store.applied == [b"first", b"slow", b"later"]
    assert "lost" not in caplog.text


@pytest.mark.long
async def test_a_server_that_rejects_a_call_is_kept_while_no_other_answers(store):
    refusals = [failure(Code.UNAVAILABLE, "etcdserver: no leader", not_applied=True)] * 3
    with relays_to([store.address]) as network:
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S) as kv:
            await kv.get("k")
            network.new_connections = "refused"
            store.on_command = lambda _: refusals.pop() if refusals else None

            await kv.put("k", "v")

    assert store.applied == [b"k"]


@pytest.mark.long
async def test_calls_and_watches_take_turns_to_connect_to_a_silent_endpoint(store, monkeypatch):
    monkeypatch.setattr("raftkv.client.watches.watch_pool.QUIET_S", 0.05)
    monkeypatch.setattr(Endpoint, "limit_s", lambda *_: WAIT_S)
    with relays_to([store.address]) as network:
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S) as kv, kv.watch("k"):
            network.new_connections = "ignored"
            store.may_proceed.clear()
            with pytest.raises(raftkv.DeadlineExceeded):
                await kv.get("k", timeout=1.5)

            await eventually(lambda: network.ignored_count)
            assert network.ignored_count == 1


@pytest.mark.long
async def test_refused_attempts_become_rarer(store):
    with relays_to([store.address]) as network:
        network.new_connections = "refused"
        async with raftkv.aio.connect(network.endpoints) as kv:
            began = time.monotonic()
            while len(network.accepted_at) < 8:
                with suppress(raftkv.Unreachable):
                    await kv.get("k", timeout=0.1)

    assert time.monotonic() - began > 0.8 * (0.02 + 0.04 + 0.08 + 0.16 + 0.32 + 0.5)


def test_each_timeout_doubles_the_next_time_limit_with_jitter():
    endpoint, limits = Endpoint("a:1"), []
    for _ in range(6):
        limits.append(endpoint.limit_s(1))
        endpoint.timed_out(limits[-1])

    assert all(later >= min(2 * earlier, 8) for earlier, later in itertools.pairwise(limits))
    assert max(limits) <= 8 * 1.2
    assert len(set(limits)) == 6


@pytest.mark.long
async def test_a_client_connects_although_that_takes_longer_than_its_first_time_limit(store):
    with relays_to([store.address]) as network:
        network.round_trip_s = 0.2
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S, limits=Limits(connect_timeout_s=0.1)) as kv:
            assert await kv.get("k") is None


@pytest.mark.long
async def test_a_steady_slow_link_causes_no_new_connections(store, monkeypatch):
    monkeypatch.setattr("raftkv.client.transport.silence.SLOW_MEMORY_S", 0)
    monkeypatch.setattr(Endpoint, "waits_s", lambda *_, **__: [WAIT_S])  # Count attempts, not their dials.
    with relays_to([store.address]) as network:
        network.round_trip_s = 1.1
        limits = Limits(stall_s=1, connect_timeout_s=WAIT_S)
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S, limits=limits) as kv:
            await kv.get("k")
            await kv.get("k")

    assert len(network.accepted_at) == 1


@pytest.mark.long
async def test_a_frame_that_takes_long_to_arrive_is_no_silence(node):
    with relays_to([node]) as network:
        limits = Limits(stall_s=1.5, connect_timeout_s=WAIT_S)
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S, limits=limits) as kv:
            await kv.put("one large frame", bytes(250_000))
            network.bytes_per_s, network.byte_count = 100_000, 0

            await kv.get("one large frame")

    assert network.byte_count < 260_000


@pytest.mark.long
async def test_a_client_tries_the_other_addresses_of_a_name_if_the_first_one_hangs(store, monkeypatch):
    port = int(store.address.rpartition(":")[2])
    with socket.create_server(("127.0.0.2", port)) as hanging:
        found = [hanging.getsockname(), ("127.0.0.1", port)]
        monkeypatch.setattr("raftkv.net.lookup._names", {})
        monkeypatch.setattr("raftkv.net.lookup.addresses_of", lambda *_: [(socket.AF_INET, one) for one in found])
        limits = Limits(connect_timeout_s=0.3)

        async with raftkv.aio.connect(f"localhost:{found[0][1]}", timeout=WAIT_S, limits=limits) as kv:
            assert await kv.get("k") is None


@pytest.mark.long
async def test_a_renewal_counts_although_its_response_arrives_after_the_next_attempt_has_begun(node, monkeypatch):
    monkeypatch.setattr("raftkv.client.coordination.lease_validity.LeaseValidity.renew_in", lambda *_: 0.1)
    monkeypatch.setattr("raftkv.client.coordination.leasing.attempt_s", lambda _: 0.1)
    with relays_to([node]) as network:
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S) as kv, kv.lease(600) as lease:
            network.round_trip_s, slow_since = 0.3, time.monotonic()

            await eventually(lambda: time.monotonic() + lease.remaining() > slow_since + 600.1)
