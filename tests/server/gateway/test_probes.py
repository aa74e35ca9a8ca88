"""/health, /livez, /readyz and /version of healthy and unhealthy nodes.

`ours` is an HTTP client of raftkv.
"""

from __future__ import annotations

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.version import CLUSTER_VERSION, __version__
from tests.server.gateway.http import Http
from tests.server.process import Servers
from tests.support import wait_for

pytestmark = pytest.mark.long

READY = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"  # The text of etcd 3.6


def test_a_healthy_node_is_live_and_ready(ours: Http) -> None:
    for path in ("/livez", "/readyz", "/readyz?exclude=linearizable_read&exclude=nonsense", "/readyz/non_learner"):
        answer = ours.get(path)
        assert (answer.status, answer.text, answer.content_type) == (200, "ok\n", "text/plain; charset=utf-8")


def test_verbose_health_probes_list_their_checks(ours: Http) -> None:
    assert ours.get("/readyz?verbose").text == READY
    assert ours.get("/livez?verbose=x").text == "[+]serializable_read ok\nok\n"
    assert ours.get("/readyz?verbose&exclude=linearizable_read&exclude=data_corruption").text == (
        "[+]serializable_read ok\n[+]non_learner ok\nok\n"
    )
    assert ours.get("/readyz/linearizable_read?verbose").text == "[+]linearizable_read ok\nok\n"


@pytest.mark.parametrize("path", ["/livez", "/readyz", "/readyz/non_learner"])
def test_health_probes_accept_only_get(ours: Http, path: str) -> None:
    answer = ours.ask("POST", path, "{}")
    assert (answer.status, answer.headers["allow"]) == (405, "GET")


@pytest.mark.parametrize("path", ["/livez/", "/livez/linearizable_read", "/readyz/nonsense"])
def test_an_unknown_health_check_is_not_found(ours: Http, path: str) -> None:
    assert ours.get(path).status == 404


def test_a_node_without_a_quorum_is_live_but_not_ready(servers: Servers) -> None:
    (port,) = servers.ports(1)
    url = f"http://127.0.0.1:{port}"
    servers.alone_of_three("--listen-client-http-urls", url).ready()
    http = Http(url)

    wait_for(lambda: http.get("/health").status == 503)
    health = http.get("/health")
    assert (health.text, health.content_type) == (
        '{"health":"false","reason":"RAFT NO LEADER"}\n',
        "text/plain; charset=utf-8",
    )
    assert health.headers["x-content-type-options"] == "nosniff"
    assert http.get("/health?serializable=true").json == {"health": "true", "reason": ""}
    assert http.get("/livez").text == "ok\n"
    ready = http.get("/readyz")
    assert ready.status == 503
    assert "[+]serializable_read ok\n[-]linearizable_read failed: etcdserver: " in ready.text
    excluded = http.get("/readyz?exclude=linearizable_read&exclude=data_corruption")
    assert (excluded.status, excluded.text) == (200, "ok\n")
    assert http.get("/version").json == {
        "etcdserver": "3.7.1",
        "etcdcluster": "not_decided",
        "storage": "unknown",
        "raftkvserver": __version__,
        "raftkvcluster": "1",
    }

    refused = http.post("/v3/kv/put", {"key": "YQ=="}, {"Grpc-Timeout": "1S"})
    assert refused.status in (503, 504)
    assert refused.json["code"] in (14, 4)


def test_the_cluster_version_is_reported_without_a_leader() -> None:
    """Patroni ignores a node that does not report it."""
    with LocalCluster.temporary(nodes=3, proxy=False, gateway=True) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        http = Http(cluster.http_url("n1"))
        wait_for(lambda: http.get("/health").status == 200)
        wait_for(lambda: http.get("/version").json["raftkvcluster"] == str(CLUSTER_VERSION))
        for name in ("n2", "n3"):
            cluster.kill(name)
        wait_for(lambda: http.get("/health").status == 503)
        versions = [http.get("/version").json["etcdcluster"]]
        cluster.stop("n1")  # After a kill, the state may lack the last second.
        cluster.start(["n1"])
        versions.append(http.get("/version").json["etcdcluster"])

    assert versions == ["3.7.0", "3.7.0"]
