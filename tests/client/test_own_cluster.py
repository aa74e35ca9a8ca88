"""A client stays with its cluster, and follows a restored one. Relays decide where its endpoints lead."""

import asyncio
import time
import uuid
from contextlib import contextmanager

import pytest

import raftkv
from raftkv.client.threads.direct_line import CALLS_BEFORE
from raftkv.client.transport import cluster_check
from raftkv.client.transport.channel import Channel
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths
from tests.client.bad_network import network_to, no_name_server
from tests.server.process import servers_in
from tests.support import WAIT_S, free_port, wait_for

pytestmark = pytest.mark.long
GONE_S = 0.5


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    with servers_in(tmp_path_factory.mktemp("other")) as servers:
        yield servers.start("--initial-cluster-token", "other").ready().endpoint


@pytest.fixture(params=["node", "etcd"])
def own(request):
    return request.getfixturevalue(request.param).removeprefix("http://")


@pytest.fixture
def key(other):
    """A key whose value names the cluster."""
    key = f"where/{uuid.uuid4()}"
    with raftkv.connect(other, timeout=WAIT_S) as kv:
        kv.put(key, "other")
    return key


@pytest.fixture
def short_surveys(monkeypatch):
    monkeypatch.setattr(cluster_check, "GONE_S", GONE_S)


def nowhere():
    return f"127.0.0.1:{free_port()}"


def reroute(network, *servers):
    network.servers[:] = servers
    broken = network.break_connections()
    wait_for(lambda: all(task.done() for task in broken))


@contextmanager
def client_of(own, key, count=3):
    with (
        network_to([own] * count) as network,
        raftkv.connect(network.endpoints, timeout=WAIT_S, prefer_leader=False) as kv,
    ):
        kv.put(key, "own")
        yield network, kv


def meet_neighbour(network, kv, key, own, other, caplog):
    """The order of the attempts depends on the endpoint that was used last."""

    def has_met():
        reroute(network, nowhere(), other, own)
        assert kv.get(key).value == b"own"
        return "is not used: it belongs to another cluster" in caplog.text

    wait_for(has_met)


def test_calls_watches_and_leases_pass_over_another_cluster_with_one_warning(own, other, key, caplog):
    with client_of(own, key) as (network, kv), kv.lease(60) as lease, kv.watch(key) as events:
        meet_neighbour(network, kv, key, own, other, caplog)
        reroute(network, nowhere(), other, own)

        kv.put(key, "later", lease=lease)

        assert next(events).events[0].value == b"later"
    assert caplog.text.count("is not used") == 1


def test_a_neighbour_is_no_restore(own, other, key, caplog, monkeypatch):
    with client_of(own, key) as (network, kv):
        meet_neighbour(network, kv, key, own, other, caplog)
        monkeypatch.setattr(cluster_check, "GONE_S", GONE_S)
        reroute(network, nowhere(), other, nowhere())

        with pytest.raises(raftkv.RequestError, match="belongs to another cluster"):
            kv.get(key, timeout=3 * GONE_S)

        reroute(network, own, other, nowhere())
        assert kv.get(key).value == b"own"


def test_a_neighbour_is_followed_once_all_endpoints_lead_to_it(node, other, key, caplog):
    with client_of(node, key) as (network, kv):
        meet_neighbour(network, kv, key, node, other, caplog)
        reroute(network, other, other, other)

        assert kv.get(key).value == b"other"


@pytest.mark.parametrize(("count", "restored_at"), [(1, 0), (3, 0), (3, 2)])
def test_a_restore_at_one_address_is_followed_with_a_warning(
    node, other, key, caplog, short_surveys, count, restored_at
):
    with client_of(node, key, count) as (network, kv):
        reroute(network, *(other if number == restored_at else nowhere() for number in range(count)))

        assert kv.get(key).value == b"other"
    assert caplog.text.count("as after a restore") == 1


def test_a_short_outage_is_no_restore(node, other, key):
    with client_of(node, key, 2) as (network, kv):
        reroute(network, nowhere(), other)
        with pytest.raises(raftkv.RequestError):
            kv.get(key, timeout=0.5)

        network.servers[0] = node

        assert kv.get(key).value == b"own"


def test_a_restore_is_followed_only_after_the_last_old_member_has_stopped(other, key, monkeypatch):
    monkeypatch.setattr(cluster_check, "GONE_S", 1.0)
    with LocalCluster.temporary(nodes=2, proxy=False) as old:
        old.up()
        with client_of(old.endpoint("n1"), key, 2) as (network, kv):
            old.kill("n2")
            wait_for(lambda: not kv.status().leader)
            reroute(network, old.endpoint("n1"), other)
            with pytest.raises(raftkv.RequestError):
                kv.get(key, timeout=3)

            old.kill("n1")

            assert kv.get(key).value == b"other"


def test_the_direct_line_does_not_use_the_new_owner_of_an_address(node, other, key):
    with client_of(node, key, 1) as (network, kv):
        network.servers[0] = other

        assert {kv.get(key).value for _ in range(3 * CALLS_BEFORE)} == {b"own"}
        assert len(network.accepted_at) > 1


def test_a_snapshot_does_not_come_from_another_cluster(node, other, key, tmp_path):
    with client_of(node, key, 2) as (network, kv):
        reroute(network, other, nowhere())

        with pytest.raises(raftkv.Unavailable, match="belongs to another cluster"):
            kv.snapshot(tmp_path / "snapshot")


def test_a_remembered_address_leads_no_client_to_its_new_owner(node, other, key, monkeypatch):
    monkeypatch.setattr("raftkv.net.lookup.SILENT_S", 0.0)
    with client_of(node, key, 1) as (network, kv):
        with no_name_server(), raftkv.connect(network.endpoints) as new:
            time.sleep(0.5)  # An answer stays valid for as long as its lookup took.
            reroute(network, other)
            for client in (kv, new):
                with pytest.raises(raftkv.RequestError):
                    client.get(key, timeout=0.5)

        assert kv.get(key).value == b"other"


def test_a_cluster_that_rejects_the_login_is_passed_over(etcd, restricted_node, key):
    own = etcd.removeprefix("http://")
    with client_of(own, key) as (network, kv):
        reroute(network, restricted_node, restricted_node, own)
        assert kv.get(key).value == b"own"

        reroute(network, *[restricted_node] * 3)
        with pytest.raises(raftkv.RequestError, match="user name is empty"):
            kv.get(key)


async def test_only_a_later_connection_costs_a_call(own, key, monkeypatch):
    asked, ask = [], Channel.ask
    monkeypatch.setattr(Channel, "ask", lambda one, path, *a, **k: asked.append(path) or ask(one, path, *a, **k))
    with network_to([own]) as network:
        limits = raftkv.Limits(stall_s=WAIT_S, connect_timeout_s=WAIT_S)
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S, limits=limits) as kv:
            await kv.get(key)
            assert set(asked) <= {paths.RANGE}

            await asyncio.to_thread(reroute, network, own)
            await kv.get(key)

    assert len([path for path in asked if path != paths.RANGE]) == 1
