"""A client stays with its cluster when an endpoint leads to another one, and follows a restored one.

Each endpoint is a TCP relay, and `reroute` changes the servers behind the relays. In a *survey*, the client asks all
its endpoints which cluster they belong to. `raftkv.net.same_cluster` defines *neighbour*. `node` is the address of a
one-node cluster.
"""

import asyncio
import itertools
import time
import uuid
from contextlib import contextmanager

import pytest

import raftkv
from raftkv.client.threads.direct_line import CALLS_BEFORE
from raftkv.client.transport import cluster_check, own_cluster
from raftkv.client.transport.channel import Channel
from raftkv.config import ServerConfig
from raftkv.lab.cluster import LocalCluster
from raftkv.net import same_cluster
from raftkv.offline.restoring import restore
from raftkv.pb import paths
from tests.client.bad_network import no_name_server, relays_to
from tests.client.in_namespace import PASSWORD, USER, add_namespace_user
from tests.server.process import servers_in
from tests.state.auth.signing_in import etcd_for_users
from tests.support import WAIT_S, free_port, wait_for

pytestmark = pytest.mark.long
GONE_S = 0.5
LONG_TIMEOUTS = raftkv.Limits(stall_s=WAIT_S, connect_timeout_s=WAIT_S)


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    with servers_in(tmp_path_factory.mktemp("other")) as servers:
        yield servers.start("--initial-cluster-token", "other").ready().endpoint


def restored_from(endpoint, servers, name):
    """Start a cluster from a snapshot of another one, and return its endpoint."""
    saved, data_dir = servers.directory / f"{name}.db", servers.directory / name
    with raftkv.connect(endpoint, timeout=WAIT_S) as kv:
        kv.snapshot(saved)
    restore(saved, ServerConfig(data_dir=data_dir, initial_advertise_peer_urls=("http://127.0.0.1:2380",)))
    return servers.start(data_dir=data_dir).ready().endpoint


@pytest.fixture(scope="module")
def family(tmp_path_factory):
    """A cluster, two restores of it, and a restore of the first of these."""
    with servers_in(tmp_path_factory.mktemp("family")) as servers:
        found = {"parent": servers.start("--initial-cluster-token", "parent").ready().endpoint}
        for name, parent in (("child", "parent"), ("sibling", "parent"), ("grandchild", "child")):
            found[name] = restored_from(found[parent], servers, name)
        yield found


@pytest.fixture(params=["node", "etcd"])
def own(request):
    return request.getfixturevalue(request.param).removeprefix("http://")


@pytest.fixture
def key(other):
    """A key whose value names the cluster."""
    key = f"shop/where/{uuid.uuid4()}"
    with raftkv.connect(other, timeout=WAIT_S) as kv:
        kv.put(key, "other")
    return key


@pytest.fixture
def short_surveys(monkeypatch):
    monkeypatch.setattr(same_cluster, "GONE_S", GONE_S)


def unused_address():
    return f"127.0.0.1:{free_port()}"


def reroute(network, *servers):
    network.servers[:] = servers
    broken = network.break_connections()
    wait_for(lambda: all(task.done() for task in broken))


@contextmanager
def client_of(own, key, count=3, **login):
    with (
        relays_to([own] * count) as network,
        raftkv.connect(network.endpoints, timeout=WAIT_S, prefer_leader=False, **login) as kv,
    ):
        kv.put(key, "own")
        yield network, kv


def meet_neighbour(network, kv, key, own, other, caplog):
    """The order of the attempts depends on the endpoint that was used last.

    The warning alone proves no neighbour: the next attempt can break the survey before it has seen the own leader.
    """

    def has_met():
        reroute(network, unused_address(), other, own)
        assert kv.get(key).value == b"own"
        return kv._sender.access.cluster.rule.neighbours and "is not used: it belongs to another cluster" in caplog.text

    wait_for(has_met)


def test_calls_watches_and_leases_pass_over_another_cluster_with_one_warning(own, other, key, caplog):
    with client_of(own, key) as (network, kv), kv.lease(60) as lease, kv.watch(key) as events:
        meet_neighbour(network, kv, key, own, other, caplog)
        reroute(network, unused_address(), other, own)

        kv.put(key, "later", lease=lease)

        assert next(events).events[0].value == b"later"
    assert caplog.text.count("is not used") == 1


def test_a_neighbour_is_no_restore(own, other, key, caplog, monkeypatch):
    with client_of(own, key) as (network, kv):
        meet_neighbour(network, kv, key, own, other, caplog)
        monkeypatch.setattr(same_cluster, "GONE_S", GONE_S)
        reroute(network, unused_address(), other, unused_address())

        with pytest.raises(raftkv.RequestError, match="belongs to another cluster"):
            kv.get(key, timeout=3 * GONE_S)

        reroute(network, own, other, unused_address())
        assert kv.get(key).value == b"own"


def test_a_user_who_may_not_read_the_status_of_etcd_stays_with_it(restricted_etcd, other, key, caplog, monkeypatch):
    own = restricted_etcd.removeprefix("http://")
    with client_of(own, key, user=USER, password=PASSWORD.format(name=USER)) as (network, kv):
        meet_neighbour(network, kv, key, own, other, caplog)
        monkeypatch.setattr(same_cluster, "GONE_S", GONE_S)
        reroute(network, unused_address(), other, unused_address())

        with pytest.raises(raftkv.RequestError, match="belongs to another cluster"):
            kv.get(key, timeout=3 * GONE_S)


def test_a_new_connection_is_checked_without_a_login(restricted_etcd, key, monkeypatch):
    """The logins of many clients at all members would overwhelm etcd after a restart."""
    own = restricted_etcd.removeprefix("http://")
    login = {"user": USER, "password": PASSWORD.format(name=USER), "limits": LONG_TIMEOUTS}
    monkeypatch.setattr(cluster_check, "STRANGERS_AFTER_S", WAIT_S)
    with client_of(own, key, count=1, **login) as (network, kv):
        asked, ask = [], Channel.ask
        monkeypatch.setattr(Channel, "ask", lambda one, path, *a, **k: asked.append(path) or ask(one, path, *a, **k))
        reroute(network, own)

        assert kv.get(key).value == b"own"
    assert not {paths.STATUS, paths.MEMBER_LIST} & set(asked)  # etcd answers these only after a login.
    assert paths.AUTHENTICATE not in asked


@pytest.fixture
def two_etcds(restricted_etcd, key, tmp_path):
    """The second has a shorter log. etcd does not respond to a token until its log has reached the index in it."""
    own = restricted_etcd.removeprefix("http://")
    login = {"user": USER, "password": PASSWORD.format(name=USER)}
    with raftkv.connect(own, timeout=WAIT_S, **login) as kv:
        for _ in range(50):
            kv.put(key, "own")
    with etcd_for_users(tmp_path) as younger:
        add_namespace_user(younger)
        yield own, younger, login


def test_a_user_follows_a_restored_etcd_with_a_shorter_log(two_etcds, key):
    own, restored, login = two_etcds
    with client_of(own, key, count=1, **login) as (network, kv):
        reroute(network, restored)

        assert kv.get(key) is None


def test_a_user_finds_a_mistyped_etcd_with_a_shorter_log(two_etcds, key, caplog, monkeypatch):
    own, mistyped, login = two_etcds
    monkeypatch.setattr(cluster_check, "STRANGERS_AFTER_S", 1.0)
    with raftkv.connect([own, mistyped], timeout=WAIT_S, limits=LONG_TIMEOUTS, **login) as kv:
        kv.put(key, "own")

        wait_for(lambda: "is not used" in caplog.text)


def test_a_restore_that_was_a_neighbour_is_followed_once_all_endpoints_lead_to_it(family, key, caplog, monkeypatch):
    own, restored = family["parent"], family["child"]
    with client_of(own, key) as (network, kv):
        meet_neighbour(network, kv, key, own, restored, caplog)
        monkeypatch.setattr(same_cluster, "GONE_S", GONE_S)
        reroute(network, unused_address(), restored, unused_address())
        with pytest.raises(raftkv.RequestError, match="belongs to another cluster"):
            kv.get(key, timeout=3 * GONE_S)

        reroute(network, restored, restored, restored)

        assert kv.get(key) is None


@pytest.mark.parametrize(
    ("own_name", "restored_name", "count", "restored_at"),
    [
        ("parent", "child", 1, 0),
        ("parent", "child", 3, 0),
        ("parent", "grandchild", 3, 2),
        ("child", "sibling", 3, 1),
        ("grandchild", "sibling", 3, 1),
    ],
)
def test_a_restore_at_one_address_is_followed_with_a_warning(
    family, key, caplog, short_surveys, own_name, restored_name, count, restored_at
):
    with client_of(family[own_name], key, count) as (network, kv):
        reroute(
            network, *(family[restored_name] if number == restored_at else unused_address() for number in range(count))
        )

        assert kv.get(key) is None
    assert caplog.text.count("as after a restore") == 1


@pytest.mark.parametrize(
    ("own_name", "other_name", "other_count"), [("other", "child", 3), ("parent", "other", 3), ("child", "parent", 1)]
)
def test_a_cluster_that_is_no_restore_of_the_own_is_never_followed(
    family, other, key, short_surveys, own_name, other_name, other_count
):
    own, stranger = ({"other": other, **family}[name] for name in (own_name, other_name))
    with client_of(own, key) as (network, kv):
        reroute(network, *(stranger if number < other_count else unused_address() for number in range(3)))

        with pytest.raises(raftkv.RequestError, match="belongs to another cluster"):
            kv.get(key, timeout=4 * GONE_S)

        reroute(network, own, own, own)
        assert kv.get(key).value == b"own"


def test_an_emptied_store_is_followed_at_the_only_endpoint(node, other, key):
    with client_of(node, key, 1) as (network, kv):
        reroute(network, other)

        assert kv.get(key).value == b"other"


def test_etcd_is_followed_only_when_all_endpoints_lead_to_it(two_etcds, key, short_surveys):
    """It cannot show that it was restored."""
    own, restored, login = two_etcds
    with client_of(own, key, count=2, **login) as (network, kv):
        reroute(network, restored, unused_address())
        with pytest.raises(raftkv.RequestError, match="belongs to another cluster"):
            kv.get(key, timeout=4 * GONE_S)

        reroute(network, restored, restored)

        assert kv.get(key) is None


def test_a_client_of_etcd_follows_only_a_restored_raftkv_at_all_endpoints(etcd, family, other, key, short_surveys):
    """A snapshot of etcd does not name its cluster."""
    restored = family["child"]
    with client_of(etcd.removeprefix("http://"), key, count=2) as (network, kv):
        for servers in ((other, other), (restored, unused_address())):
            reroute(network, *servers)
            with pytest.raises(raftkv.RequestError, match="belongs to another cluster"):
                kv.get(key, timeout=4 * GONE_S)

        reroute(network, restored, restored)

        assert kv.get(key) is None


def test_a_short_outage_is_no_restore(node, other, key):
    with client_of(node, key, 2) as (network, kv):
        reroute(network, unused_address(), other)
        with pytest.raises(raftkv.RequestError):
            kv.get(key, timeout=0.5)

        network.servers[0] = node

        assert kv.get(key).value == b"own"


def test_a_mistyped_endpoint_is_found_before_an_outage(other, key, tmp_path, caplog, short_surveys, monkeypatch):
    monkeypatch.setattr(cluster_check, "STRANGERS_AFTER_S", 0.2)
    with servers_in(tmp_path) as servers:
        server = servers.start().ready()
        with raftkv.connect([server.endpoint, other], timeout=WAIT_S, limits=LONG_TIMEOUTS) as kv:
            kv.put(key, "own")
            wait_for(lambda: "is not used" in caplog.text)

            server.kill()

            with pytest.raises(raftkv.RequestError, match="belongs to another cluster"):
                kv.get(key, timeout=3 * GONE_S)


@pytest.mark.parametrize(
    ("endpoints", "expected"),
    [
        (["a:1", "https://b:1"], []),
        (["a:1", "b:2", "c:1"], ["b:2", "c:1"]),
        (["proxy:1", "proxy:2"], []),
        (["alias-of-b:1", "c:1"], ["c:1"]),
    ],
)
def test_only_an_endpoint_that_differs_from_listed_ones_is_asked_in_advance(endpoints, expected, monkeypatch):
    monkeypatch.setattr(own_cluster, "answers", lambda: {"alias-of-b": [(0, ("10.0.0.2", 0))]})

    assert own_cluster.strangers(endpoints, ["http://a:1", "https://b:1", "http://10.0.0.2:1", "bad"]) == expected


def test_a_survey_ends_when_its_endpoint_leads_to_the_own_cluster_again(node, other, key, caplog):
    with client_of(node, key, 2) as (network, kv):
        reroute(network, other, unused_address())
        with pytest.raises(raftkv.RequestError):
            kv.get(key, timeout=0.5)

        network.servers[0] = node

        wait_for(lambda: kv.get(key) and "cluster" in caplog.text)
    assert "is not used" in caplog.text
    assert "as after a restore" not in caplog.text


def test_one_backend_of_the_only_endpoint_is_no_restore(node, other, key):
    class Balancer(list):
        def __getitem__(self, _):
            return next(backends)

    backends = itertools.chain([node, other], itertools.repeat(node))
    with relays_to([node]) as network, raftkv.connect(network.endpoints, timeout=WAIT_S, limits=LONG_TIMEOUTS) as kv:
        network.servers = Balancer()
        kv.put(key, "own")
        broken = network.break_connections()
        wait_for(lambda: all(task.done() for task in broken))

        assert kv.get(key).value == b"own"


def test_a_restore_is_followed_only_after_the_last_old_member_has_stopped(key, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(same_cluster, "GONE_S", 1.0)
    with LocalCluster.temporary(nodes=2, proxy=False) as old, servers_in(tmp_path) as servers:
        old.up()
        other = restored_from(old.endpoint("n1"), servers, "restored")
        with client_of(old.endpoint("n1"), key, 2) as (network, kv):
            old.kill("n2")
            wait_for(lambda: not kv.status().leader)
            reroute(network, old.endpoint("n1"), other)
            with pytest.raises(raftkv.RequestError):
                kv.get(key, timeout=3)
            wait_for(lambda: "is not used" in caplog.text)

            old.kill("n1")

            assert kv.get(key) is None


def test_the_direct_line_does_not_use_the_new_owner_of_an_address(node, other, key):
    with client_of(node, key, 1) as (network, kv):
        network.servers[0] = other

        assert {kv.get(key).value for _ in range(3 * CALLS_BEFORE)} == {b"own"}
        assert len(network.accepted_at) > 1


def test_a_snapshot_does_not_come_from_another_cluster(node, other, key, tmp_path):
    with client_of(node, key, 2) as (network, kv):
        reroute(network, other, unused_address())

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
    with relays_to([own]) as network:
        async with raftkv.aio.connect(network.endpoints, timeout=WAIT_S, limits=LONG_TIMEOUTS) as kv:
            await kv.get(key)
            assert set(asked) <= {paths.RANGE}

            await asyncio.to_thread(reroute, network, own)
            await kv.get(key)

    assert len([path for path in asked if path != paths.RANGE]) == 1
