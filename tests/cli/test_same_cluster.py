"""A long command stays with its cluster. Relays decide where its endpoints lead."""

import logging
from contextlib import closing

import pytest

from raftkv import connect
from raftkv.cli.clients import client_of, lasting_caller_of
from raftkv.cli.etcdctl.lease import renewed
from raftkv.cli.etcdctl.watch_stream import Following
from raftkv.cli.options import Settings
from raftkv.client.transport.own_cluster import OwnCluster, is_about_another_cluster
from raftkv.errors import Unavailable
from raftkv.net import same_cluster
from raftkv.pb import paths, rpc_pb2
from tests.client.bad_network import network_to
from tests.client.test_own_cluster import nowhere, reroute
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    """The endpoints of two clusters, whose key `where` names them."""
    directory = tmp_path_factory.mktemp("clusters")
    with servers_in(directory) as servers:
        started = {
            name: servers.start("--initial-cluster-token", name, data_dir=directory / name) for name in ("own", "other")
        }
        for name, server in started.items():
            with connect(server.ready().endpoint, timeout=WAIT_S) as kv:
                kv.put("where", name)
        yield [server.endpoint for server in started.values()]


def settings_for(network):
    return Settings(endpoints=tuple(network.endpoints), command_timeout=WAIT_S, dial_timeout=WAIT_S)


def test_renewals_pass_over_another_cluster_with_one_warning(clusters, capsys):
    own, other = clusters
    with network_to([own, other, own]) as network, lasting_caller_of(settings_for(network)) as caller:
        lease = caller.call(paths.LEASE_GRANT, TTL=60).ID
        renewed(caller, lease, 0)

        for servers in ([nowhere(), other, own], [own, other, nowhere()]):
            reroute(network, *servers)
            assert renewed(caller, lease, 0).TTL == 60

    assert capsys.readouterr().err.count("is not used: it belongs to another cluster") == 1


def test_a_watch_passes_over_another_cluster(clusters):
    own, other = clusters
    with network_to([own, other, own]) as network, lasting_caller_of(settings_for(network)) as caller:
        start = caller.call(paths.PUT, key=b"watched").header.revision
        watch = Following(caller, rpc_pb2.WatchCreateRequest(key=b"watched", start_revision=start))
        with closing(watch.responses()) as responses:
            next(responses)
            reroute(network, nowhere(), other, own)
            for endpoint, value in ((own, "own"), *[(other, "other")] * start):
                with connect(endpoint, timeout=WAIT_S) as kv:
                    kv.put("watched", value)

            assert next(responses).events[0].kv.value == b"own"


def test_a_restore_is_followed_with_a_warning(clusters, capsys, monkeypatch):
    own, other = clusters
    monkeypatch.setattr(same_cluster, "GONE_S", 0.2)
    with network_to([own, own]) as network, lasting_caller_of(settings_for(network)) as caller:
        caller.call(paths.RANGE, key=b"where")
        reroute(network, nowhere(), other)

        assert caller.call(paths.RANGE, key=b"where").kvs[0].value == b"other"
    assert "as after a restore" in capsys.readouterr().err


def test_a_neighbour_is_followed_only_if_all_endpoints_lead_to_it(monkeypatch):
    cluster = same_cluster.SameCluster(["a:1", "b:1"], print)
    for gone_s in (WAIT_S, 0.0):
        monkeypatch.setattr(same_cluster, "GONE_S", gone_s)
        cluster.require("a:1", 1)

        with pytest.raises(Unavailable, match="b:1 is not used"):
            cluster.require("b:1", 2)

    cluster.require("a:1", 2)


def test_the_warnings_about_other_clusters_are_told_from_others_of_the_same_module(caplog):
    own = OwnCluster()
    own.adopt(1, ())

    own.warn_of("b:1", 2)
    own.adopt(2, ())
    other = logging.makeLogRecord({"name": "raftkv.client", "module": caplog.records[0].module, "msg": "lost a:1"})

    assert [is_about_another_cluster(record) for record in (*caplog.records, other)] == [True, True, False]


def test_a_command_prints_the_warning_of_its_python_client(clusters, capsys):
    own, other = clusters
    with network_to([own, own, own]) as network, client_of(settings_for(network)) as kv:
        kv.get("where")

        def has_warned():
            reroute(network, nowhere(), other, own)
            kv.get("where")
            printed = capsys.readouterr().err
            assert "lost" not in printed
            return "is not used" in printed

        wait_for(has_warned)
