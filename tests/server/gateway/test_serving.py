"""The HTTP ports of a node: starting, errors, and stopping."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from tests.server.gateway.http import Http, b64
from tests.server.process import ServerProcess, Servers, servers_in
from tests.support import wait_for


def started(servers: Servers) -> tuple[ServerProcess, list[Http]]:
    """A node with two gateway ports, set by environment variables, and one for metrics."""
    first, second, metrics = (f"http://127.0.0.1:{port}" for port in servers.ports(3))
    serving = servers.start(
        "--listen-metrics-urls", metrics, environment={"ETCD_LISTEN_CLIENT_HTTP_URLS": f"{first},{second}"}
    ).ready()
    return serving, [Http(url) for url in (first, second, metrics)]


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Servers, ServerProcess, list[Http]]]:
    """A node for several tests."""
    with servers_in(tmp_path_factory.mktemp("serving")) as servers:
        yield servers, *started(servers)


@pytest.mark.long
def test_the_metrics_port_serves_only_metrics_and_probes(
    shared: tuple[Servers, ServerProcess, list[Http]],
) -> None:
    metrics = shared[2][2]

    assert metrics.get("/metrics").status == 200
    wait_for(lambda: metrics.get("/health").json == {"health": "true", "reason": ""})
    for path in ("/livez", "/livez/serializable_read", "/readyz", "/readyz/data_corruption"):
        assert metrics.get(path).text == "ok\n"
    for path in ("/version", "/v3/kv/range", "/"):
        assert (metrics.get(path).status, metrics.get(path).text) == (404, "404 page not found\n")
    assert metrics.post("/v3/kv/range", {}).status == 404


@pytest.mark.long
def test_a_node_serves_http_on_several_urls(shared: tuple[Servers, ServerProcess, list[Http]]) -> None:
    first, second, _ = shared[2]

    first.put_key(b"k", b"v")
    assert second.post("/v3/kv/range", {"key": b64(b"k")}).json["count"] == "1"


@pytest.mark.long
@pytest.mark.parametrize("flag", ["--listen-client-http-urls", "--listen-metrics-urls"])
def test_an_http_port_in_use_stops_the_start_with_one_line(
    shared: tuple[Servers, ServerProcess, list[Http]], flag: str
) -> None:
    servers, _, (first, *_) = shared
    refused = servers.start(flag, first.url, data_dir=servers.directory / f"refused{flag}").refusal()
    assert refused == f"{flag}: cannot listen on {first.url}: Address already in use"


@pytest.mark.long
def test_one_port_for_two_listeners_is_refused(servers: Servers) -> None:
    url = "http://127.0.0.1:7"
    line = servers.run("--listen-client-http-urls", url, "--listen-metrics-urls", url).refusal(code=2)
    assert line.startswith(f"--listen-metrics-urls: {url} is taken by --listen-client-http-urls")


@pytest.mark.long
def test_a_stopping_node_ends_json_streams_with_an_error(servers: Servers) -> None:
    serving, (http, second, metrics) = started(servers)
    body = json.dumps({"create_request": {"key": b64(b"k")}})

    with http.open("POST", "/v3/watch", body) as watch, second.open("GET", "/version") as idle:
        watch.readline()
        idle.read()  # An idle connection does not block the stop.
        assert serving.stop() == 0
        last = json.loads(watch.readline())

    assert last["error"]["message"] == "etcdserver: server stopped"
    assert last["error"]["grpc_code"] == 14
    assert not serving.strange_lines
    for closed in (http, second, metrics):
        with pytest.raises(ConnectionError):
            closed.get("/health")
